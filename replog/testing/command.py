"""Check a state machine or a history, or run the cluster simulator.

Exit codes: 0 success; 1 a rule is violated; 2 invalid arguments or input; 3 undecided; 4 replog
itself violated a guarantee to the state machine.
"""

from __future__ import annotations

import argparse
import json
import sys
from collections.abc import Sequence
from pathlib import Path
from random import Random
from typing import Final, TextIO

from replog.testing.arguments import whole
from replog.testing.check_command import EXIT_UNUSABLE, add_check, read_text
from replog.testing.histories.history import HistoryMalformed
from replog.testing.machines.determinism import ZONES, NotAStateMachine, compare_processes, load
from replog.testing.machines.hooks import StateMachineFault
from replog.testing.machines.suite import COMMANDS_DRAWN, Commands, ReplogFault, check_state_machine
from replog.testing.simulation_command import add_commands

EXIT_REPLOG: Final = 4


def main(arguments: Sequence[str], out: TextIO | None = None) -> int:
    """Run one command and return its exit code."""
    out = out if out is not None else sys.stdout
    chosen = _parser().parse_args(arguments)
    try:
        code = chosen.run(chosen, out)
    except BrokenPipeError:
        raise
    except (HistoryMalformed, NotAStateMachine, OSError) as error:
        print(f"replog.testing {chosen.command}: {error}", file=sys.stderr)  # noqa: T201 - a command line prints
        return EXIT_UNUSABLE
    assert isinstance(code, int)
    return code


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m replog.testing", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    commands = parser.add_subparsers(dest="command", metavar="COMMAND", required=True)
    add_check(commands)
    add_commands(commands)
    machine = commands.add_parser(
        "machine", help="check a state machine against replog's rules (docs/state-machines.md)"
    )
    _takes_machine(machine)
    machine.add_argument("--queries", metavar="FILE", help="file with one query per line, for StateMachine.query")
    machine.add_argument(
        "--seeds", type=whole(0), default=10, help="number of simulated clusters; 0 skips them (default %(default)s)"
    )
    machine.add_argument("--seed", type=int, default=1, help="seed of all random choices (default %(default)s)")
    machine.add_argument("--no-rubbish", action="store_true", help="do not apply malformed commands")
    machine.add_argument(
        "--any-snapshot-bytes", action="store_true", help="allow equal states to serialize differently"
    )
    machine.add_argument("--json", action="store_true", help="print the verdict and its reason as one JSON object")
    machine.set_defaults(run=_machine)
    alone = commands.add_parser(
        "determinism", help="only check that separate processes get the same results from the commands"
    )
    _takes_machine(alone)
    alone.set_defaults(run=_determinism)
    return parser


def _takes_machine(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "machine", help="module:Class (or path/to/file.py:Class) of a StateMachine that takes no constructor arguments"
    )
    parser.add_argument(
        "commands",
        help="file with one command per line, or module:function that generates a command from a random.Random",
    )
    parser.add_argument("--hex", action="store_true", help="the lines of the files are hexadecimal")


def _machine(chosen: argparse.Namespace, out: TextIO) -> int:
    try:
        report = check_state_machine(
            chosen.machine,
            _commands(chosen),
            queries=_lines(chosen.queries, as_hex=chosen.hex) if chosen.queries else (),
            seeds=chosen.seeds,
            seed=chosen.seed,
            rubbish=not chosen.no_rubbish,
            compare_snapshots=not chosen.any_snapshot_bytes,
        )
    except StateMachineFault as fault:
        return _write_verdict(
            chosen,
            out,
            1,
            "breaks a rule",
            f"{chosen.machine} breaks a rule: {fault}",
            rule=fault.rule,
            reason=str(fault),
        )
    except (NotAStateMachine, HistoryMalformed, OSError) as error:
        if chosen.json:
            _write_verdict(chosen, out, EXIT_UNUSABLE, "refused", "", reason=str(error))
        raise
    except ReplogFault as fault:
        return _write_verdict(chosen, out, EXIT_REPLOG, "fault of replog", str(fault), reason=str(fault))
    return _write_verdict(chosen, out, 0, "all rules hold", report.describe(), notes=report.notes)


def _write_verdict(chosen: argparse.Namespace, out: TextIO, code: int, verdict: str, text: str, **more: object) -> int:
    """Write the verdict as text or JSON, and return `code`."""
    out.write((json.dumps({"machine": chosen.machine, "verdict": verdict, **more}) if chosen.json else text) + "\n")
    return code


def _determinism(chosen: argparse.Namespace, out: TextIO) -> int:
    commands = _commands(chosen)
    drawn = [commands(Random(number)) for number in range(COMMANDS_DRAWN)] if callable(commands) else commands
    if not drawn:
        raise NotAStateMachine(f"{chosen.commands} contains no command: there is nothing to compare")
    difference = compare_processes(chosen.machine, drawn)
    same = f"equal results, digests and snapshots in {len(ZONES)} processes after {len(drawn)} commands"
    out.write(f"{chosen.machine}: {difference.text if difference is not None else same}\n")
    return 1 if difference is not None else 0


def _commands(chosen: argparse.Namespace) -> Commands:
    """The commands in a file, or the generator function that the argument names."""
    name: str = chosen.commands
    if ":" in name and not Path(name).exists():
        draw = load(name)
        if not callable(draw):
            raise NotAStateMachine(f"{name} is a {type(draw).__name__}, not a function that generates a command")
        made: Commands = draw
        return made
    return _lines(name, as_hex=chosen.hex)


def _lines(path: str, *, as_hex: bool) -> list[bytes]:
    """Each line as a command or query: UTF-8, or hexadecimal. Empty lines are left out."""
    found: list[bytes] = []
    for number, line in enumerate(read_text(path).splitlines(), 1):
        if not line.strip():
            continue
        try:
            found.append(bytes.fromhex(line) if as_hex else line.encode())
        except ValueError:
            raise NotAStateMachine(f"{path}, line {number}: {line[:60]!r} is not hexadecimal") from None
    return found
