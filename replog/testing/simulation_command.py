"""The simulator's commands: ``run`` (one seed), ``sweep`` (many seeds) and ``mutants``."""

from __future__ import annotations

import argparse
import json
import sys
from contextlib import nullcontext
from typing import Any, Final, TextIO

from replog.testing.arguments import positive, whole
from replog.testing.histories.history import Operation, dump
from replog.testing.mutants import ALL, Mutant, judge, planted
from replog.testing.shrink import shrink
from replog.testing.simulator.run import run
from replog.testing.simulator.simulator import Plan
from replog.testing.simulator.world.faults import ALL_PROFILES
from replog.testing.sweep import Outcome, Sweep, Totals, sweep
from replog.testing.workers import Stopped, stopped_by_signals

EXIT_UNUSABLE: Final = 2
_REPORTED_RUNS: Final = 200
"""A sweep prints its progress at this interval."""


def add_commands(commands: Any) -> None:
    """Add the three commands to the subparsers of ``python -m replog.testing``."""
    _add_run(commands.add_parser("run", help="simulate a cluster from a seed and check all properties"))
    _add_sweep(commands.add_parser("sweep", help="run a seed sweep over the fault profiles and print its coverage"))
    _add_sweep(commands.add_parser("hunt"))  # the former name; without `help` it is not described
    listing = commands.add_parser("mutants", help="list the mutants (injected bugs) and the runs that detect them")
    listing.add_argument("names", nargs="*", help="mutant names (default: all)")
    listing.add_argument(
        "--judge", action="store_true", help="check that each mutant is detected; exit code 1 if one survives"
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


def _mutant(name: str | None) -> Mutant | None:
    """The mutant with this name. Raises KeyError if there is none."""
    if name is None:
        return None
    found = next((one for one in ALL if one.name == name), None)
    if found is None:
        raise KeyError(name)
    return found


def _unusable(chosen: argparse.Namespace, text: str) -> int:
    print(f"replog.testing {chosen.command}: {text}", file=sys.stderr)  # noqa: T201 - a command line prints
    return EXIT_UNUSABLE


def _run(chosen: argparse.Namespace, out: TextIO) -> int:
    try:
        mutant = _mutant(chosen.mutant)
    except KeyError:
        return _unusable(chosen, f"no mutant {chosen.mutant!r}; see replog.testing mutants")
    options = (f" --mutant {chosen.mutant!r}" if chosen.mutant else "") + " --shrink" * chosen.shrink
    failed = 0
    with planted(mutant) if mutant is not None else nullcontext():
        for seed in range(chosen.seed, chosen.seed + chosen.seeds):
            history: list[Operation] = []
            plan = Plan(seed=seed, profile=chosen.profile, storm_seconds=chosen.fault_seconds)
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
                with open(chosen.history, "w", encoding="utf-8") as target:
                    target.writelines(
                        dump(one for one in history if one.kind not in ("poison", "hold"))
                    )  # these concern no key
    return 1 if failed else 0


def _sweep(chosen: argparse.Namespace, out: TextIO) -> int:
    if chosen.seeds is None and chosen.minutes is None:
        return _unusable(chosen, "a limit is required: pass --seeds or --minutes")
    try:
        _mutant(chosen.mutant)
    except KeyError:
        return _unusable(chosen, f"no mutant {chosen.mutant!r}; see replog.testing mutants")
    plan = Sweep(
        profiles=tuple(chosen.profile or ALL_PROFILES),
        first_seed=chosen.first_seed,
        storm_seconds=chosen.fault_seconds,
        seeds_max=chosen.seeds,
        seconds_max=chosen.minutes * 60 if chosen.minutes is not None else None,
        processes=chosen.processes,
        mutant=chosen.mutant,
    )

    totals, stopped = Totals(), None

    def report(outcome: Outcome, so_far: Totals) -> None:
        nonlocal totals
        totals = so_far
        if outcome.broken:
            out.write(outcome.text + "\n")
        if totals.runs % _REPORTED_RUNS == 0:
            out.write(totals.lines()[0] + "\n")
            out.flush()
            _write_json(chosen.json, totals)

    try:
        with stopped_by_signals():
            sweep(plan, on_outcome=report)
    except Stopped as signalled:
        stopped = signalled
        out.write(f"stopped by {stopped}; totals so far:\n")
    _write_json(chosen.json, totals)
    out.writelines(line + "\n" for line in totals.lines())
    out.writelines(
        f"FAILED {one.profile} {one.seed} {chosen.fault_seconds:g} {one.broken}\n" for one in totals.failures
    )
    if totals.failures:
        return 1
    return stopped.exit_code if stopped is not None else 0


def _write_json(path: str | None, totals: Totals) -> None:
    if path is not None:
        with open(path, "w", encoding="utf-8") as target:
            json.dump(totals.as_json(), target, indent=1)
            target.write("\n")


def _mutants(chosen: argparse.Namespace, out: TextIO) -> int:
    try:
        mutants = [one for name in chosen.names if (one := _mutant(name)) is not None] or list(ALL)
    except KeyError as unknown:
        return _unusable(chosen, f"no mutant {unknown}; see replog.testing mutants")
    living = 0
    for mutant in mutants:
        if chosen.judge:
            verdict = judge(mutant)
            living += not verdict.is_killed
            out.write(verdict.describe() + "\n")
        else:
            runs = "; ".join(f"{kill.describe()}: {' or '.join(kill.breaks)}" for kill in mutant.kills)
            out.write(f"{mutant.name}: {mutant.breaks} [{runs}]\n")
    if chosen.judge:
        out.write(f"{len(mutants) - living} of {len(mutants)} mutants detected\n")
    return 1 if living else 0
