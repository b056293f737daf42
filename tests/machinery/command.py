"""Run the cluster simulator: one seed, a sweep of many seeds, or the mutants.

Exit codes: 0 success; 1 a property is violated, or a mutant survives; 2 invalid arguments.
"""

from __future__ import annotations

import argparse
import json
import signal
import sys
from argparse import ArgumentTypeError
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, nullcontext
from pathlib import Path
from typing import Any, Final, TextIO

from replog.testing.command import EXIT_UNUSABLE, whole
from replog.testing.histories.history import Operation, dump
from replog.testing.simulator.profiles import ALL_PROFILES
from replog.testing.simulator.run import run
from replog.testing.simulator.simulator import Plan
from tests.machinery.mutants import ALL, Mutant, detect, planted
from tests.machinery.shrink import shrink
from tests.machinery.sweep import Sweep, SweepTotals, sweep

_REPORTED_RUNS: Final = 200
"""A sweep prints its progress at this interval."""


class _UsageError(Exception):
    pass


def main(arguments: Sequence[str], out: TextIO | None = None) -> int:
    """Run one command and return its exit code."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.machinery", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    _add_simulation_commands(parser.add_subparsers(dest="command", metavar="COMMAND", required=True))
    chosen = parser.parse_args(arguments)
    try:
        code: int = chosen.run(chosen, out if out is not None else sys.stdout)
    except BrokenPipeError:
        raise
    except (_UsageError, OSError) as error:
        print(f"tests.machinery {chosen.command}: {error}", file=sys.stderr)
        return EXIT_UNUSABLE
    return code


def _add_simulation_commands(commands: Any) -> None:
    _add_run(commands.add_parser("run", help="simulate a cluster from a seed and check all properties"))
    _add_sweep(commands.add_parser("sweep", help="run a seed sweep over the fault profiles and print its coverage"))
    listing = commands.add_parser("mutants", help="list the mutants (injected bugs) and the runs that detect them")
    listing.add_argument("names", nargs="*", help="mutant names (default: all)")
    listing.add_argument(
        "--check", action="store_true", help="check that each is detected; exit code 1 if one survives"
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


def _mutant(name: str) -> Mutant:
    for mutant in ALL:
        if mutant.name == name:
            return mutant
    raise _UsageError(f"no mutant {name!r}; see tests.machinery mutants")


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


def positive(text: str) -> float:
    """For argparse: a finite number above 0."""
    try:
        found = float(text)
    except ValueError:
        found = 0.0
    if not 0 < found < float("inf"):
        raise ArgumentTypeError(f"found {text!r}, allowed: a number above 0")
    return found


class Stopped(BaseException):
    """A signal told this process to stop."""

    def __init__(self, number: int) -> None:
        self.exit_code = 128 + number
        super().__init__(signal.Signals(number).name)


@contextmanager
def stopped_by_signals() -> Iterator[None]:
    """In this block SIGTERM and SIGINT raise `Stopped`. Works only in the main thread."""

    def stop(number: int, _: object) -> None:
        for one in before:
            signal.signal(one, signal.SIG_IGN)  # a second one must not disturb the cleanup
        raise Stopped(number)

    before = {number: signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGINT)}
    for number in before:
        signal.signal(number, stop)
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)
