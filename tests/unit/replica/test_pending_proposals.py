"""Proposals that wait for their result."""

from __future__ import annotations

from replog.replica.effects import Reply, Resolve
from replog.replica.pending import Interrupted, PendingProposals
from replog.types import Numbers


def test_results_go_to_those_who_wait_for_their_index() -> None:
    pending = PendingProposals()
    pending.add(4, Numbers(), [([b""] * 3, ["a", "b", "c"], None)])

    replies = list(pending.applied(5, [b"5", b"6", b"7"]))

    assert replies == [Reply(["a", "b", "c"], [b"5", b"6", b"7"])]
    assert not pending


def test_a_run_may_be_applied_in_parts() -> None:
    pending = PendingProposals()
    pending.add(0, Numbers(), [([b""] * 3, ["a", "b", "c"], None)])

    first = list(pending.applied(1, [b"1"]))
    rest = list(pending.applied(2, [b"2", b"3"]))

    assert first == [Reply(["a"], [b"1"])]
    assert rest == [Reply(["b", "c"], [b"2", b"3"])]


def test_a_group_is_answered_once_and_whole() -> None:
    pending = PendingProposals()
    pending.add(0, Numbers(), [([b""] * 3, "group", None)])

    assert list(pending.applied(1, [b"1", b"2"])) == []
    assert list(pending.applied(3, [b"3"])) == [Resolve(["group"], [b"1", b"2", b"3"])]


def test_one_batch_of_results_serves_many_runs_and_skips_what_nobody_waits_for() -> None:
    pending = PendingProposals()
    pending.add(1, Numbers(), [([b""] * 1, ["b"], None)])
    pending.add(3, Numbers(), [([b""] * 2, "group", None)])

    replies = list(pending.applied(1, [b"1", b"2", b"3", b"4", b"5", b"6"]))

    assert replies == [Reply(["b"], [b"2"]), Resolve(["group"], [b"4", b"5"])]


def test_who_is_interrupted_learns_the_numbers_of_what_he_has_proposed() -> None:
    pending = PendingProposals()
    pending.add(0, Numbers(7, 10), [([b""] * 3, ["a", "b", "c"], None)])
    pending.add(3, Numbers(8, 1), [([b""] * 2, "group", None)])
    answered = list(pending.applied(1, [b"1", b"2", b"3", b"4"][:1]))

    alone, together = pending.interrupt("a storm")

    assert answered == [Reply(["a"], [b"1"])]
    assert (alone.waiters, together.waiters) == (["b", "c"], ["group"])
    assert isinstance(alone.error, Interrupted)
    assert isinstance(together.error, Interrupted)
    assert [alone.error.numbers_of(waiter) for waiter in alone.waiters] == [Numbers(7, 11), Numbers(7, 12)]
    assert together.error.numbers_of("group") == Numbers(8, 1)
    assert not pending
