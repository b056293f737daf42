"""The programs in docs/state-machines.md and docs/reference/testing.md run as written."""

from __future__ import annotations

import re
import subprocess
import sys
from io import StringIO
from pathlib import Path

import pytest

from replog.testing.command import main
from tests import ROOT


def programs(page: str) -> list[str]:
    return re.findall(r"```python\n(.*?)```", (ROOT / "docs" / page).read_text(encoding="utf-8"), re.DOTALL)


@pytest.mark.long
def test_the_state_machine_of_the_page_keeps_all_rules(tmp_path: Path) -> None:
    machine, *_ = programs("state-machines.md")
    (tmp_path / "tickets.py").write_text(machine)
    (tmp_path / "commands.txt").write_text("sell ann\nsell bob\nreturn bob\nreturn nobody\n")
    out = StringIO()

    code = main(["machine", f"{tmp_path}/tickets.py:Tickets", f"{tmp_path}/commands.txt", "--seeds", "0"], out)

    assert (code, "all rules hold" in out.getvalue()) == (0, True), out.getvalue()


def test_the_history_of_the_page_is_refuted(tmp_path: Path) -> None:
    program = next(program for program in programs("reference/testing.md") if "check(history)" in program)

    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, cwd=ROOT, timeout=50)

    assert "no order explains the response that client b got" in done.stdout, done.stderr
