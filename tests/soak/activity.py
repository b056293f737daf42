"""Whether a service has kept its pace, on a machine whose own speed may change during a run."""

import json
import time
from statistics import mean

from cluster.bench.processes import Stolen

_DOCUMENT = json.dumps([{"key": f"key/{number}", "value": [number] * 4} for number in range(1000)])


class Speedometer:
    """Times a fixed computation, which a busy host slows down as much as the nodes."""

    def __init__(self):
        self._stolen = Stolen()

    def read(self):
        """Return the computations per second that one core allows now, whichever process has it."""
        start = time.thread_time()
        for record in json.loads(_DOCUMENT):
            record["key"] = record["key"].upper().encode()
        seconds = time.thread_time() - start
        stolen, self._stolen = self._stolen.share(), Stolen()
        return (1 - stolen) / seconds


def mean_by_third(speeds):
    size = len(speeds) // 3
    return [mean(third) for third in (speeds[:size], speeds[size:-size], speeds[-size:])]


def has_slowed_down(rounds, speeds):
    """Tell whether the rounds have halved in the last third, relative to the machine's speed."""
    _, middle, last = (count / speed for count, speed in zip(rounds, speeds, strict=True))
    return last <= middle / 2
