"""The program `replog` in its first moments."""

import re
import subprocess
import sys
from collections.abc import Iterator

import typer

from replog.cli.main import make_app
from tests import ROOT

INTERRUPTED_AT_AN_IMPORT = """
import os, signal, sys
import replog_program

signal.signal(signal.SIGINT, signal.default_int_handler)  # who runs tests in the background ignores it

class CtrlC:
    def find_spec(self, name, path=None, target=None):
        if name == "replog":
            os.kill(os.getpid(), signal.SIGINT)

sys.meta_path.insert(0, CtrlC())
replog_program.main()
"""


def test_ctrl_c_while_the_program_imports_ends_it_silently() -> None:
    done = subprocess.run(
        [sys.executable, "-c", INTERRUPTED_AT_AN_IMPORT, "kv", "get", "a"], cwd=ROOT, capture_output=True, text=True
    )

    assert (done.returncode, done.stdout, done.stderr) == (130, "", "")


def options(command: object, name: str = "") -> Iterator[tuple[str, set[str]]]:
    """Each command by its words, with its options."""
    for word, below in getattr(command, "commands", {}).items():
        yield from options(below, f"{name} {word}".strip())
    if not hasattr(command, "commands"):
        yield name, {option for each in getattr(command, "params", ()) for option in each.opts}


def test_every_command_that_ends_by_itself_has_json_for_programs() -> None:
    without = {name for name, has in options(typer.main.get_command(make_app())) if "--json" not in has}

    # The output of `replog compose` is that of Compose and of the commands in its containers.
    assert {name for name in without if not name.startswith("compose ")} == {"serve", "up", "kv lock"}


def test_no_list_of_commands_cuts_a_summary_short() -> None:
    groups = [typer.main.get_command(make_app())]
    for group in groups:
        text = group.get_help(typer.Context(group, terminal_width=60))
        assert "..." not in text.partition("Show this message and exit.")[2]
        groups += [each for each in group.commands.values() if hasattr(each, "commands")]


def test_the_help_lists_each_command_once_under_its_task() -> None:
    program = typer.main.get_command(make_app())

    text = program.get_help(typer.Context(program, terminal_width=200))

    lists = dict(re.findall(r"(?m)^(\w.*):\n((?:  \w.*\n)+)", text))
    tasks = {task: [line.split()[0] for line in lines.splitlines()] for task, lines in lists.items()}
    assert sorted(name for names in tasks.values() for name in names) == sorted(program.commands)
    assert tasks["Back up and restore"] == ["backup", "snapshot"]
    assert all(command.short_help in text for command in program.commands.values())
