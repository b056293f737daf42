"""Run sequences of faults in virtual time, and check that a cluster serves one history."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Iterator
from functools import partial

from tests.simulation.sequences.oracle import EXCEPTIONS
from tests.simulation.sequences.search import Tally, enumerate_sequences, replay, sample
from tests.simulation.sequences.steps import ALL_KINDS, FAMILIES, Sequence

say = partial(print, flush=True)


def _sizes(text: str) -> list[int]:
    return [int(each) for each in text.split(",")]


def _shard(text: str) -> tuple[int, int]:
    number, count = map(int, text.split("/"))
    if not 1 <= number <= count:
        raise ValueError(text)
    return number - 1, count


def _parser() -> argparse.ArgumentParser:
    families = {name: " ".join(family.enumerated) for name, family in FAMILIES.items()}
    tables = {"steps": ALL_KINDS, "families (their samples add variants)": families, "exceptions": EXCEPTIONS}
    epilog = "\n\n".join(
        "\n".join([f"{title}:", *(f"  {name:30} {text}" for name, text in table.items())])
        for title, table in tables.items()
    )
    parser = argparse.ArgumentParser(
        "python -m tests.simulation.sequences",
        description=__doc__,
        epilog=epilog,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("--family", choices=FAMILIES, default="disks", help="the steps to combine (default disks)")
    add("--depth", type=int, default=4, help="enumerate sequences of up to this many steps (default 4)")
    add("--sizes", type=_sizes, help="initial cluster sizes (default 1,2,3, and 5 for samples too)")
    add("--nodes-max", type=int, metavar="N", help="enumerate only the steps of at most N nodes")
    add("--merge", action="store_true", help="continue one of the sequences whose states look alike; may miss defects")
    add("--shard", type=_shard, default=(0, 1), metavar="I/N", help="run part I of N, counted from 1")
    add("--sample", type=int, default=1000, metavar="N", help="random sequences for each size (default 1000)")
    add("--length", type=int, default=7, help="the number of steps of a sample (default 7)")
    add("--seed", type=int, default=0, help="the timing of the enumeration, and the first seed of the samples")
    add("--replay", type=Sequence.parse, metavar="SEQUENCE", help="show one sequence, such as '3: crash n1, wipe n2'")
    return parser


def _tallies(options: argparse.Namespace) -> Iterator[Tally]:
    family = FAMILIES[options.family]
    for size in options.sizes or (1, 2, 3):
        yield from enumerate_sequences(
            size,
            options.depth,
            family=family,
            nodes_max=options.nodes_max,
            seed=options.seed,
            shard=options.shard,
            merge=options.merge,
            report=say,
        )
    seeds = range(options.seed, options.seed + options.sample)[options.shard[0] :: options.shard[1]]
    for size in (options.sizes or (1, 2, 3, 5)) if seeds else ():
        yield sample(size, options.length, seeds, family, say)


def main(arguments: list[str] | None = None) -> int:
    options = _parser().parse_args(arguments)
    if options.replay is not None:
        outcome = replay(options.replay, say)
        say(f"exceptions: {', '.join(sorted(outcome.exceptions)) or 'none'}")
        say(outcome.violation or ("no violation" if outcome.has_effect else "the last step has no effect"))
        return int(bool(outcome.violation))
    sequences = violations = 0
    for tally in _tallies(options):
        say(tally)
        sequences += tally.sequences
        violations += len(tally.violations)
    say(f"total: {sequences} sequences, {violations} violations")
    return int(bool(violations))


if __name__ == "__main__":
    sys.exit(main())
