"""A stall counts only as far as a majority has confirmed it, however late the reports arrive."""

import math
from random import Random

import pytest

from replog.client.stall_proofs import RemoteClock, StallProofs
from replog.rpc import client_pb2 as pb


def add(proofs, node, second, *, since=None, outgoing="", delay=0, **fields):
    """Add a report that was made at `second`, from a node whose clock equals the local one."""
    report = pb.ClockReport(**{"node": node, "history": "h", "term": 2, "now_ms": second * 1000, **fields})
    if since is not None:
        report.stall.CopyFrom(pb.ClockStall(since_ms=since * 1000, slack_ms=500, voters=[*"abc"]))
        report.stall.voters_outgoing[:] = [*outgoing]
    clock = RemoteClock()
    clock.observe(report.now_ms, after=second, before=second + delay)
    proofs.add(report, clock)
    return proofs.seconds_since(0)


def test_a_stall_counts_up_to_its_confirmation_and_without_its_slack():
    proofs = StallProofs("h")
    assert add(proofs, "a", 9, since=1) == 0
    assert 3.3 < add(proofs, "b", 5, delay=100) < 3.5
    assert 7.3 < add(proofs, "c", 20) < 7.5
    assert 1.4 < proofs.seconds_since(7) < 1.5


@pytest.mark.parametrize(
    ("node", "fields"), [("a", {}), ("learner", {}), ("b", {"term": 3}), ("b", {"term": 0}), ("b", {"history": "x"})]
)
def test_only_another_voter_of_the_same_term_and_history_confirms(node, fields):
    proofs = StallProofs("h")
    add(proofs, "a", 9, since=1)
    assert add(proofs, node, 9, **fields) == 0


def test_joint_consensus_needs_both_majorities():
    proofs = StallProofs("h")
    add(proofs, "a", 9, since=1, outgoing="ade")
    assert add(proofs, "b", 9) == 0
    assert add(proofs, "d", 9) > 7


def test_stalls_that_overlap_count_once():
    proofs = StallProofs("h")
    add(proofs, "b", 20)
    add(proofs, "a", 9, since=1)
    assert 8.5 < add(proofs, "a", 11, since=2) < 9


@pytest.mark.parametrize("rate", [0.981, 1, 1.019])
def test_the_bounds_on_a_remote_clock_hold_under_drift_and_delays(rate):
    random, clock = Random(1), RemoteClock()
    for second in range(200):
        after = second - random.expovariate(1) if second % 30 == 0 else -math.inf
        clock.observe(int((second + 77) * rate * 1000), after=after, before=second + random.expovariate(1))
        moment = random.uniform(0, second)
        remote_ms = int((moment + 77) * rate * 1000)
        assert moment - 15 < clock.earliest(remote_ms) <= moment <= clock.latest(remote_ms) < moment + 15
