"""A leader and two followers take batches in this process, for a tool that counts instructions.

::

    export PYTHONHASHSEED=0
    count="valgrind --tool=cachegrind --cache-sim=no --cachegrind-out-file=/dev/null"
    for rounds in 5 25; do for sessions in with without; do
        $count python -m tests.performance.sessions $rounds $sessions
    done; done

What 25 rounds take more than 5 belongs to the batches. Such counts repeat, unlike times.
"""

from __future__ import annotations

import sys
from contextlib import nullcontext
from unittest.mock import patch

from cluster.bench.counter import CommandCounter
from cluster.bench.run import without_sessions
from replog.replica.inputs import Inputs
from tests.performance import paths

BATCHES, BATCH = 64, 100


def main(rounds: int, *, sessions: bool) -> None:
    """Take `rounds` times 64 batches of 100 commands. They cost the application next to nothing."""
    batches = [paths.puts(BATCH) for _ in range(BATCHES)]
    with (
        nullcontext() if sessions else without_sessions(),
        patch.multiple("replog.replica.application.commands", _TURN_SECONDS=3600.0, _CALL_SECONDS=3600.0),
    ):
        group = paths.Group(CommandCounter)
        for _ in range(rounds):
            inputs = Inputs(groups=[(list(batch), object(), None) for batch in batches], now_ticks=group.now_ticks)
            group.step(paths.LEADER, inputs)
            group.tick()


if __name__ == "__main__":
    main(int(sys.argv[1]), sessions=sys.argv[2] == "with")
