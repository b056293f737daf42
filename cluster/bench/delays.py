"""Compares replog with openraft at 1 ms per network round trip and 1 ms per fsync.

::

    python -m cluster.bench.delays [--rounds N] [--seconds S]

Both get the same library preloaded (`delays.c`). It needs Linux, a C compiler and cargo.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import subprocess
import tempfile
from pathlib import Path

from cluster.bench.compare import SERIES, compare, report
from cluster.bench.machine import machine
from cluster.bench.peers import OPENRAFT
from cluster.bench.rows import Comparison
from cluster.bench.tables import progress
from replog.errors import OperatorError

_SYNC_MS = _ROUND_TRIP_MS = 1


def build_library(directory: str) -> str:
    library = f"{directory}/delays.so"
    source = Path(__file__).with_suffix(".c")
    times = f"-DSYNC_NS={_SYNC_MS * 10**6}", f"-DROUND_TRIP_NS={_ROUND_TRIP_MS * 10**6}"
    subprocess.run(["cc", "-O2", "-shared", "-fPIC", "-pthread", *times, "-o", library, source], check=True)
    return library


def preload(directory: str) -> None:
    """Apply the delays to every process that this one starts from now on."""
    os.environ["LD_PRELOAD"] = build_library(directory)


def check_applied(found: Comparison) -> None:
    """Raise `OperatorError` if a system committed faster than a round trip and a sync."""
    for (system, _), rows in found.rows.items():
        if (latency := min(each["p50_ms"] for each in rows)) < _ROUND_TRIP_MS + _SYNC_MS:
            raise OperatorError(f"{system} bypassed the delays: its median latency was {latency:.2f} ms")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=1.5)
    parser.add_argument("--without", action="store_true", help="run the same comparison without the delays")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="replog-delays-") as directory:
        environment = machine(directory)
        if not options.without:
            preload(directory)
        run = compare(
            rounds=options.rounds,
            seconds=options.seconds,
            peers=None,
            say=progress,
            series=SERIES[:1],
            libraries=[OPENRAFT],
        )
        print(report(asyncio.run(run), environment))


if __name__ == "__main__":
    main()
