"""Check a state machine or a history, or run the cluster simulator.

Exit codes: 0 success; 1 a rule is violated; 2 invalid arguments or input; 3 undecided; 4 replog
itself violated a guarantee to the state machine.
"""

from __future__ import annotations

import argparse
import json
import sys
from argparse import ArgumentTypeError
from collections.abc import Callable, Sequence
from contextlib import closing, nullcontext
from pathlib import Path
from random import Random
from typing import Any, Final, TextIO

from replog.deprecated import testing as old_names
from replog.testing.histories import CheckResult, HistoryMalformed, KeyResult, Operation, Verdict
from replog.testing.histories.formats import parse
from replog.testing.histories.history import dump, operation_to_json
from replog.testing.histories.linearizability import CONFIGURATIONS_MAX, check
from replog.testing.histories.models import MODELS, Model, RegisterModel
from replog.testing.histories.store_model import StoreModel, complete
from replog.testing.histories.timeline import to_html
from replog.testing.machines.determinism import ZONES, compare_processes
from replog.testing.machines.hooks import StateMachineFault
from replog.testing.machines.loading import NotAStateMachine, load
from replog.testing.machines.suite import COMMANDS_GENERATED, Commands, ReplogFault, check_state_machine
from replog.testing.mutants import ALL, Mutant, detect, planted
from replog.testing.shrink import shrink
from replog.testing.simulator.profiles import ALL_PROFILES
from replog.testing.simulator.run import run
from replog.testing.simulator.simulator import Plan
from replog.testing.sweep import Sweep, SweepTotals, sweep
from replog.testing.workers import Stopped, stopped_by_signals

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
    _add_simulation_commands(commands)
    machine = commands.add_parser(
        "machine", help="check a state machine against replog's rules (docs/state-machines.md)"
    )
    _takes_machine(machine)
    machine.add_argument("--queries", metavar="FILE", help="file with one query per line, for StateMachine.query")
    machine.add_argument(
        "--seeds", type=whole(0), default=10, help="number of simulated clusters; 0 skips them (default %(default)s)"
    )
    machine.add_argument("--seed", type=int, default=1, help="seed of all random choices (default %(default)s)")
    machine.add_argument("--no-malformed", "--no-rubbish", action="store_true", help="do not apply malformed commands")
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


# --- run, sweep and mutants

_REPORTED_RUNS: Final = 200
"""A sweep prints its progress at this interval."""


def _add_simulation_commands(commands: Any) -> None:
    _add_run(commands.add_parser("run", help="simulate a cluster from a seed and check all properties"))
    _add_sweep(commands.add_parser("sweep", help="run a seed sweep over the fault profiles and print its coverage"))
    _add_sweep(commands.add_parser("hunt"))  # the former name; without `help` it is not described
    listing = commands.add_parser("mutants", help="list the mutants (injected bugs) and the runs that detect them")
    listing.add_argument("names", nargs="*", help="mutant names (default: all)")
    listing.add_argument(
        "--check", "--judge", action="store_true", help="check that each is detected; exit code 1 if one survives"
    )
    listing.set_defaults(run=_mutants)


def _add_run(once: argparse.ArgumentParser) -> None:
    once.add_argument("--seed", type=int, required=True, help="any integer; determines the whole run")
    once.add_argument("--seeds", type=whole(1), default=1, help="number of seeds, starting at --seed (default 1)")
    once.add_argument("--profile", choices=sorted(ALL_PROFILES), default="swarm", help="fault profile (default swarm)")
    _add_fault_seconds(once, 8.0)
    once.add_argument("--trace", action="store_true", help="print events as they happen")
    once.add_argument("--mutant", help="inject this bug (see the mutants command)")
    once.add_argument("--shrink", action="store_true", help="reduce a failure to a minimal run")
    once.add_argument("--history", metavar="OUT", help="write the history of the (last) run as JSON lines")
    once.set_defaults(run=_run)


def _add_sweep(many: argparse.ArgumentParser) -> None:
    many.add_argument("--first-seed", type=int, default=1, help="first seed (default %(default)s)")
    many.add_argument("--seeds", type=whole(1), help="seeds per profile (default: no limit)")
    many.add_argument("--minutes", type=positive, help="wall-clock limit (default: no limit)")
    many.add_argument(
        "--profile", action="append", choices=sorted(ALL_PROFILES), help="fault profile; may be repeated (default: all)"
    )
    _add_fault_seconds(many, 6.0)
    many.add_argument("--processes", type=whole(1), default=1, help="number of worker processes (default %(default)s)")
    many.add_argument("--mutant", help="inject this bug, to find seeds that detect it")
    many.add_argument("--json", metavar="OUT", help="also write the totals to this file, periodically and at the end")
    many.set_defaults(run=_sweep)


def _add_fault_seconds(parser: argparse.ArgumentParser, default: float) -> None:
    parser.add_argument(
        "--fault-seconds", type=positive, default=default, help="virtual seconds of faults (default %(default)s)"
    )
    parser.add_argument("--storm-seconds", dest="fault_seconds", type=positive, help=argparse.SUPPRESS)  # former name


def _mutant(name: str) -> Mutant:
    for mutant in ALL:
        if mutant.name == old_names.MUTANTS.get(name, name):
            return mutant
    raise _UsageError(f"no mutant {name!r}; see replog.testing mutants")


def _run(chosen: argparse.Namespace, out: TextIO) -> int:
    options = (f" --mutant {chosen.mutant!r}" if chosen.mutant else "") + " --shrink" * chosen.shrink
    failed = 0
    with planted(_mutant(chosen.mutant)) if chosen.mutant is not None else nullcontext():
        for seed in range(chosen.seed, chosen.seed + chosen.seeds):
            history: list[Operation] = []
            plan = Plan(seed=seed, profile=chosen.profile, fault_seconds=chosen.fault_seconds)
            report = run(plan, on_trace=(lambda line: print(line, file=out)) if chosen.trace else None, history=history)
            if chosen.shrink and report.broken is not None:
                shrunk = shrink(report, run)
                report = shrunk.report
                out.write(f"shrunk in {shrunk.runs} runs: {', '.join(shrunk.steps) or 'nothing could be removed'}\n")
            out.write(report.describe(options) + "\n")
            if chosen.seeds == 1:
                out.writelines(line + "\n" for line in report.coverage.lines())
            failed += report.broken is not None
            if chosen.history:
                keyed = [one for one in history if one.kind not in ("poison", "hold")]
                Path(chosen.history).write_text("".join(dump(keyed)), encoding="utf-8")
    return 1 if failed else 0


def _sweep(chosen: argparse.Namespace, out: TextIO) -> int:
    if chosen.seeds is None and chosen.minutes is None:
        raise _UsageError("a limit is required: pass --seeds or --minutes")
    plan = Sweep(
        profiles=tuple(chosen.profile or ALL_PROFILES),
        first_seed=chosen.first_seed,
        fault_seconds=chosen.fault_seconds,
        seeds_max=chosen.seeds,
        seconds_max=chosen.minutes * 60 if chosen.minutes is not None else None,
        processes=chosen.processes,
        mutant=_mutant(chosen.mutant) if chosen.mutant is not None else None,
    )
    totals, stopped = SweepTotals(), None
    try:
        with stopped_by_signals(), closing(sweep(plan)) as results:
            for report, cpu_seconds in results:
                totals.add(report, cpu_seconds)
                if report.broken is not None:
                    out.write(report.describe(f" --mutant {chosen.mutant!r}" if chosen.mutant else "") + "\n")
                if totals.runs % _REPORTED_RUNS == 0:
                    print(totals.lines()[0], file=out, flush=True)
                    _write_json(chosen.json, totals)
    except Stopped as signalled:
        stopped = signalled
        out.write(f"stopped by {stopped}; totals so far:\n")
    _write_json(chosen.json, totals)
    out.writelines(line + "\n" for line in totals.lines())
    out.writelines(f"FAILED {one.profile} {one.seed} {one.fault_seconds:g} {name}\n" for one, name in totals.failures)
    if totals.failures:
        return 1
    return stopped.exit_code if stopped is not None else 0


def _write_json(path: str | None, totals: SweepTotals) -> None:
    if path is not None:
        Path(path).write_text(json.dumps(totals.as_json(), indent=1) + "\n", encoding="utf-8")


def _mutants(chosen: argparse.Namespace, out: TextIO) -> int:
    mutants = [*map(_mutant, chosen.names)] or ALL
    survivors = 0
    for mutant in mutants:
        if chosen.check:
            verdict = detect(mutant)
            survivors += not verdict.is_killed
            out.write(verdict.describe() + "\n")
        else:
            runs = "; ".join(f"{kill.describe()}: {' or '.join(kill.breaks)}" for kill in mutant.kills)
            out.write(f"{mutant.name}: {mutant.breaks} [{runs}]\n")
    if chosen.check:
        out.write(f"{len(mutants) - survivors} of {len(mutants)} mutants detected\n")
    return 1 if survivors else 0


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


def positive(text: str) -> float:
    """For argparse: a finite number above 0."""
    try:
        found = float(text)
    except ValueError:
        found = 0.0
    if not 0 < found < float("inf"):
        raise ArgumentTypeError(f"found {text!r}, allowed: a number above 0")
    return found
