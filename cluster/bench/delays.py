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
import sys
import tempfile
from functools import partial
from pathlib import Path

from cluster.bench.compare import SERIES, compare, machine, report
from cluster.bench.peers import PEERS


def build_library(directory: str) -> str:
    library = f"{directory}/delays.so"
    source = Path(__file__).with_suffix(".c")
    subprocess.run(["cc", "-O2", "-shared", "-fPIC", "-pthread", "-o", library, source], check=True)
    return library


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=1.5)
    parser.add_argument("--without", action="store_true", help="run the same comparison without the delays")
    options = parser.parse_args()
    openraft = [peer for peer in PEERS if peer.name == "openraft"]
    with tempfile.TemporaryDirectory(prefix="replog-delays-") as directory:
        environment, say = machine(directory), partial(print, file=sys.stderr)
        if not options.without:
            os.environ["LD_PRELOAD"] = build_library(directory)
        run = compare(
            rounds=options.rounds, seconds=options.seconds, peers=None, say=say, series=SERIES[:1], libraries=openraft
        )
        print(report(asyncio.run(run), environment))


if __name__ == "__main__":
    main()
