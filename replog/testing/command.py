"""Check a state machine or a history.

Exit codes: 0 success; 1 a rule is violated; 2 invalid arguments or input; 3 undecided; 4 replog
itself violated a guarantee to the state machine.
"""

from __future__ import annotations

import argparse
import json
import sys
from argparse import ArgumentTypeError
from collections.abc import Callable, Sequence
from pathlib import Path
from random import Random
from typing import Any, Final, TextIO

from replog.testing.histories import CheckResult, HistoryMalformed, KeyResult, Operation, Verdict
from replog.testing.histories.formats import parse
from replog.testing.histories.history import operation_to_json
from replog.testing.histories.linearizability import CONFIGURATIONS_MAX, check
from replog.testing.histories.models import MODELS, Model, RegisterModel
from replog.testing.histories.store_model import StoreModel, complete
from replog.testing.histories.timeline import to_html
from replog.testing.machines.determinism import ZONES, compare_processes
from replog.testing.machines.hooks import StateMachineFault
from replog.testing.machines.loading import NotAStateMachine, load
from replog.testing.machines.suite import COMMANDS_GENERATED, Commands, ReplogFault, check_state_machine

EXIT_UNUSABLE: Final = 2
EXIT_REPLOG: Final = 4


class _UsageError(Exception):
    pass


def main(arguments: Sequence[str], out: TextIO | None = None) -> int:
    """Run one command and return its exit code."""
    out = out if out is not None else sys.stdout
    chosen = _parser().parse_args(arguments)
    try:
        code: int = chosen.run(chosen, out)
    except BrokenPipeError:
        raise
    except (_UsageError, HistoryMalformed, NotAStateMachine, OSError) as error:
        print(f"replog.testing {chosen.command}: {error}", file=sys.stderr)  # noqa: T201 - a command line prints
        return EXIT_UNUSABLE
    return code


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m replog.testing", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    commands = parser.add_subparsers(dest="command", metavar="COMMAND", required=True)
    _add_check(commands)
    machine = commands.add_parser(
        "machine", help="check a state machine against replog's rules (docs/state-machines.md)"
    )
    _takes_machine(machine)
    machine.add_argument("--queries", metavar="FILE", help="file with one query per line, for StateMachine.query")
    machine.add_argument(
        "--seeds", type=whole(0), default=10, help="number of simulated clusters; 0 skips them (default %(default)s)"
    )
    machine.add_argument("--seed", type=int, default=1, help="seed of all random choices (default %(default)s)")
    machine.add_argument("--no-malformed", action="store_true", help="do not apply malformed commands")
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
            malformed=not chosen.no_malformed,
            compare_snapshots=not chosen.any_snapshot_bytes,
        )
    except StateMachineFault as fault:
        text = f"{chosen.machine} breaks a rule: {fault}"
        return _write_verdict(chosen, out, 1, "breaks a rule", text, rule=fault.rule, reason=str(fault))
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
    generated = [commands(Random(number)) for number in range(COMMANDS_GENERATED)] if callable(commands) else commands
    if not generated:
        raise NotAStateMachine(f"{chosen.commands} contains no command: there is nothing to compare")
    difference = compare_processes(chosen.machine, generated)
    same = f"equal results, digests and snapshots in {len(ZONES)} processes after {len(generated)} commands"
    out.write(f"{chosen.machine}: {difference or same}\n")
    return 1 if difference is not None else 0


def _commands(chosen: argparse.Namespace) -> Commands:
    """The commands in a file, or the generator function that the argument names."""
    name: str = chosen.commands
    if ":" in name and not Path(name).exists():
        return load(name, "a function that generates a command")
    return _lines(name, as_hex=chosen.hex)


def _lines(path: str, *, as_hex: bool) -> list[bytes]:
    """Each line as a command or query: UTF-8, or hexadecimal. Empty lines are left out."""
    found: list[bytes] = []
    for number, line in enumerate(_read_text(path).splitlines(), 1):
        if not line.strip():
            continue
        try:
            found.append(bytes.fromhex(line) if as_hex else line.encode())
        except ValueError:
            raise NotAStateMachine(f"{path}, line {number}: {line[:60]!r} is not hexadecimal") from None
    return found


# --- check

EXIT: Final = {Verdict.LINEARIZABLE: 0, Verdict.NOT_LINEARIZABLE: 1, Verdict.UNDECIDED: 3}


def _add_check(commands: Any) -> None:
    check = commands.add_parser(
        "check",
        help="check whether a history is linearizable",
        epilog="exit code: 0 linearizable, 1 not linearizable, 2 invalid or empty history, 3 undecided",
    )
    check.add_argument(
        "file",
        help="JSON lines (see replog.testing.histories.history), Jepsen's EDN or JSON events, jepsen.util lines; -"
        " for standard input",
    )
    check.add_argument("--html", metavar="OUT", help="write a diagram of the failed keys to this HTML file")
    check.add_argument("--json", action="store_true", help="print the verdict and its reason as one JSON object")
    check.add_argument(
        "--model",
        choices=["auto", *MODELS, StoreModel.name],
        default="auto",
        help="auto: register, or register-empty if gets return '' and never null; store if there are watches"
        " (see replog.testing.histories.store_model)",
    )
    check.add_argument("--initial", metavar="VALUE", help="initial value of each key, as JSON (default: absent)")
    check.add_argument(
        "--configurations-max",
        type=whole(1),
        default=CONFIGURATIONS_MAX,
        help="search budget per key; exceeding it gives the verdict undecided (default %(default)s)",
    )
    check.set_defaults(run=_check)


def _check(chosen: argparse.Namespace, out: TextIO) -> int:
    try:
        history = parse(_read_text(chosen.file))
        history, model = _model(chosen, history)
        result = check(history, model, configurations_max=chosen.configurations_max)
    except (HistoryMalformed, OSError) as error:
        if chosen.json:
            out.write(json.dumps({"file": chosen.file, "verdict": "refused", "reason": str(error)}) + "\n")
        raise _UsageError(error if chosen.file in str(error) else f"{chosen.file}: {error}") from None
    report = _as_json(chosen, history, result, model)
    out.write((json.dumps(report) if chosen.json else _as_text(report)) + "\n")
    if chosen.html:
        Path(chosen.html).write_text(to_html(result, chosen.file), encoding="utf-8", errors="backslashreplace")
    return EXIT[result.verdict]


def _as_text(report: dict[str, Any]) -> str:
    size = f"{report['operations']} operations, {report['keys']} key{'s' * (report['keys'] != 1)}"
    lines = [*(key["reason"] for key in report["failed"]), *report["notes"]]
    lines.append(f"{report['file']}: {report['verdict']} ({size}, model {report['model']})")
    if report["keys_left_out"]:
        lines.append(f"{report['keys_left_out']} keys were not fully searched: one failed key refutes the history")
    if report["picture"]:
        lines.append(f"picture: {report['picture']}")
    return "\n".join(lines)


def _as_json(chosen: argparse.Namespace, history: list[Operation], result: CheckResult, model: Model) -> dict[str, Any]:
    return {
        "file": chosen.file,
        "verdict": result.verdict.value,
        "operations": len(history),
        "keys": len(result.keys) + len(result.left_out),
        "keys_left_out": len(result.left_out),
        "model": model.name,
        "failed": [
            {
                "key": key.key,
                "verdict": key.verdict.value,
                "reason": _reason(key),
                "operation": operation_to_json(key.operations[key.blocked]) if key.blocked is not None else None,
                "configurations": key.configurations,
            }
            for key in result.failed
        ],
        "notes": _hints(chosen, history, result, model),
        "picture": chosen.html,
    }


def _reason(key: KeyResult) -> str:
    if key.blocked is not None:
        return key.explain()
    return f"key {key.key!r}: undecided after {key.configurations} configurations; --configurations-max allows more"


def _hints(chosen: argparse.Namespace, history: Sequence[Operation], result: CheckResult, model: Model) -> list[str]:
    if chosen.initial is None and any(key.states == (model.show(model.initial()),) for key in result.failed):
        return ["if keys have a value before the history begins, pass it with --initial"]
    completed = [operation for operation in history if operation.outcome == "ok"]
    if result.verdict is Verdict.LINEARIZABLE and all(model.is_pure(operation) for operation in completed):
        return ["note: no completed operation changed anything, so this verdict says little"]
    return []


def _read_text(path: str) -> str:
    """The text of a file, or of the standard input for ``-``."""
    try:
        return sys.stdin.read() if path == "-" else Path(path).read_text(encoding="utf-8")
    except UnicodeDecodeError as error:
        raise HistoryMalformed(f"{path}: not UTF-8 text ({error})") from None


def _json(text: str) -> Any:
    try:
        return json.loads(text)
    except ValueError:
        raise HistoryMalformed(f"--initial: {text!r} is not JSON (a string needs its own quotes)") from None


def _model(chosen: argparse.Namespace, history: list[Operation]) -> tuple[list[Operation], Model]:
    """The model that the options select, and the history as that model needs it."""
    name = chosen.model
    if chosen.initial is not None:
        return history, RegisterModel(missing=_json(chosen.initial))
    if name == StoreModel.name or (name == "auto" and any(each.kind == "watch" for each in history)):
        history = complete(history)
        return history, StoreModel(history)
    if name == "auto":
        reads = [each.result for each in history if each.kind == "get" and each.outcome == "ok"]
        name = "register-empty" if "" in reads and None not in reads else "register"
    return history, MODELS[name]


# --- Argument types. They reject 0 where it would let a check pass without checking anything.


def whole(least: int) -> Callable[[str], int]:
    """For argparse: a whole number of at least `least`."""

    def parse(text: str) -> int:
        try:
            found = int(text)
        except ValueError:
            found = least - 1
        if found < least:
            raise ArgumentTypeError(f"found {text!r}, allowed: a whole number of at least {least}")
        return found

    return parse
