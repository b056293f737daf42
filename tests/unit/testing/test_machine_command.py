"""The suite for state machines from the command line, and from a program of a user."""

from __future__ import annotations

import json
import subprocess
import sys
from io import StringIO
from pathlib import Path

import pytest

from replog.testing.command import main
from tests import ROOT
from tests.machinery import command as machinery
from tests.unit.testing.machines import COMMANDS, QUERIES

pytestmark = pytest.mark.long

HERE = "tests.unit.testing.machines"


@pytest.mark.slow
def test_the_command_line_puts_a_state_machine_through_everything(tmp_path: Path) -> None:
    (tmp_path / "commands").write_bytes(b"\n".join(COMMANDS) + b"\n\n")
    (tmp_path / "queries").write_bytes(b"\n".join(QUERIES[:-1]))
    out = StringIO()

    code = main(
        [
            "machine",
            f"{HERE}:Teams",
            str(tmp_path / "commands"),
            "--queries",
            str(tmp_path / "queries"),
            "--seeds",
            "1",
        ],
        out,
    )

    assert (code, out.getvalue().splitlines()[0]) == (0, f"{HERE}:Teams: all rules hold")


def test_the_command_line_names_the_rule_that_is_broken(tmp_path: Path) -> None:
    (tmp_path / "commands").write_text("\n".join(command.hex() for command in COMMANDS))
    out = StringIO()

    code = main(["machine", f"{HERE}:ChangesBeforeItRaises", str(tmp_path / "commands"), "--hex"], out)

    assert code == 1
    assert f"{HERE}:ChangesBeforeItRaises breaks a rule: error: command" in out.getvalue()


@pytest.mark.slow
@pytest.mark.parametrize(("name", "code"), [("Teams", 0), ("Hashes", 1)])
def test_the_command_line_compares_processes_alone_with_generated_commands(name: str, code: int) -> None:
    out = StringIO()

    assert main(["determinism", f"{HERE}:{name}", f"{HERE}:draw"], out) == code

    words = "a different result" if code else "equal results, digests and snapshots in 4 processes after 200 commands"
    assert words in out.getvalue()


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (("machine", "no.such:Class", f"{HERE}:draw"), "no.such:Class cannot be imported"),
        (("machine", f"{HERE}:Teams", "/no/such/file"), "No such file"),
        (("machine", f"{HERE}:Teams", f"{HERE}:QUERIES"), "is a list, not a function that generates a command"),
        (
            ("machine", f"{HERE}:Teams", f"{ROOT}/README.md", "--hex"),
            "README.md, line 1: '# replog' is not hexadecimal",
        ),
    ],
)
def test_a_mistake_on_the_command_line_is_one_line_and_exit_code_2(
    arguments: tuple[str, ...], words: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(arguments, StringIO()) == 2

    said = capsys.readouterr().err
    assert words in said
    assert len(said.splitlines()) == 1


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (("run", "--seed", "1", "--seeds", "0"), "--seeds: found '0', allowed: a whole number of at least 1"),
        (("sweep", "--seeds", "0"), "--seeds: found '0'"),
        (("sweep", "--minutes", "0"), "--minutes: found '0', allowed: a number above 0"),
        (("sweep", "--seeds", "1", "--processes", "0"), "--processes: found '0'"),
        (("run", "--seed", "1", "--fault-seconds", "nan"), "--fault-seconds: found 'nan'"),
        (("machine", f"{HERE}:Teams", "commands", "--seeds", "many"), "--seeds: found 'many'"),
    ],
)
def test_a_check_of_nothing_does_not_pass(
    arguments: tuple[str, ...], words: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit) as ended:
        (main if arguments[0] == "machine" else machinery.main)(arguments, StringIO())

    assert ended.value.code == 2
    assert words in capsys.readouterr().err


def test_a_file_without_commands_is_refused_for_programs_too(tmp_path: Path) -> None:
    (tmp_path / "none").write_text("\n")
    out = StringIO()

    assert main(["determinism", f"{HERE}:Teams", str(tmp_path / "none")], StringIO()) == 2
    assert main(["machine", f"{HERE}:Teams", str(tmp_path / "none"), "--json"], out) == 2

    found = json.loads(out.getvalue())
    assert (found["verdict"], found["machine"]) == ("refused", f"{HERE}:Teams")
    assert "there are no commands" in found["reason"]


@pytest.mark.slow
def test_a_program_may_check_a_class_of_its_own(tmp_path: Path) -> None:
    program = tmp_path / "mine.py"
    program.write_text(
        "from replog.testing import check_state_machine\n"
        f"from {HERE} import Hashes, Teams, COMMANDS\n"
        "class Mine(Teams): pass\n"
        "if __name__ == '__main__':\n"
        "    print('I print')\n"
        "    print(check_state_machine(Mine, COMMANDS, seeds=0).describe())\n"
    )

    done = subprocess.run(
        [sys.executable, str(program)], capture_output=True, text=True, timeout=50, env={"PYTHONPATH": str(ROOT)}
    )

    assert done.returncode == 0, done.stderr
    assert "Mine: all rules hold" in done.stdout
