"""replog on the system calls of macOS, as far as Linux can show it (see `as_macos`)."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from tests import ROOT

pytestmark = pytest.mark.long

AS_MACOS = Path(__file__).with_name("as_macos.py")


def run(refused: str, program: Path, *arguments: object) -> tuple[subprocess.CompletedProcess[str], dict[str, int]]:
    command = [sys.executable, str(AS_MACOS), refused, str(program), *map(str, arguments)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=120, check=False)
    return done, json.loads(next(line for line in done.stderr.splitlines() if line.startswith("{")))


@pytest.mark.slow
@pytest.mark.parametrize("program", ["tests/unit/macos/import_all_and_log.py", "examples/counter.py"])
def test_a_log_and_a_node_work_and_sync_to_the_platter(program: str, tmp_path: Path) -> None:
    done, calls = run("", ROOT / program, tmp_path / "data")

    assert done.returncode == 0, done.stderr
    assert calls["full sync"] > 20
    assert calls["preallocate"]
    assert calls["fsync"] == calls["full sync"], "nothing is left to a sync that stops at the disk's own memory"


@pytest.mark.slow
def test_a_file_system_that_refuses_the_calls_of_macos_gets_the_next_best(tmp_path: Path) -> None:
    done, calls = run("sync,preallocate", ROOT / "examples" / "hello_log.py", tmp_path)

    assert done.returncode == 0, done.stderr
    assert calls["fsync"] == calls["full sync"] > 5
    segments = list(tmp_path.glob("**/*.wal"))
    assert segments
    for segment in segments:
        assert segment.stat().st_blocks * 512 >= segment.stat().st_size > 1 << 20, (
            "a full disk would be noticed at an append"
        )


@pytest.mark.slow
def test_a_full_disk_is_noticed_when_the_blocks_are_reserved(tmp_path: Path) -> None:
    done, _ = run("full", ROOT / "examples" / "wal_only.py", tmp_path)

    assert done.returncode != 0
    assert "DiskFull" in done.stderr
