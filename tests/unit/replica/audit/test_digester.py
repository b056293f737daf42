"""Digests keep to their share of the time, and still meet at common boundaries."""

from itertools import pairwise

import pytest

from replog.replica.application import Application, Failures
from replog.replica.application.code_change import OwnCode
from replog.replica.audit.digester import Digester, boundary
from tests.unit.replica.harness import Register


def digested_at(cost, seconds=600, speed=1):
    """The cluster times of the digests, if each takes `cost` and entries arrive every 10 ms."""
    now = 0.0

    class Slow(Register):
        def state_digest(self):
            nonlocal now
            now += cost
            return b"digest"

    digester, times = Digester(Application(Slow(), Failures("", float, logs=False), lambda: now, OwnCode())), []
    for time in range(10, seconds * 1000, 10):
        now = max(now, time / 1000 / speed)
        level, sweep = boundary(time - 10, time)
        if level >= 0 and digester.is_due(level):
            digester.begin(1, sweep, lambda _, time=time: times.append(time))
    return times


@pytest.mark.parametrize("cost", [0.0001, 0.004, 0.03, 0.16, 1])
def test_digests_take_at_most_their_share(cost):
    times = digested_at(cost)
    assert (len(times) - 1) * cost <= 0.02 * 600
    assert max(after - before for before, after in pairwise(times)) <= max(260, 100_000 * cost)


def test_a_faster_node_digests_wherever_a_slower_one_does():
    assert set(digested_at(0.1)[1:]) < set(digested_at(0.01))


def test_a_node_that_catches_up_does_not_digest_at_every_boundary():
    assert len(digested_at(0.004, speed=600)) < 40
