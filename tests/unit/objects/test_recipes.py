"""The states behind locks, queues and barriers, tried without a cluster: time is `advance`."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

import replog
from replog.objects import Counter, Dict, Queue, Set, named
from replog.objects.recipes.barriers import Barriers
from replog.objects.recipes.locks import LOCKS_NAME, Locks
from replog.testing import check_state_machine
from tests.support.sweeps import fresh_seeds
from tests.unit.objects.samples import Accounts, Payment, alone, apply, encoded


def test_a_lock_goes_to_those_who_came_first_and_each_gets_a_larger_token() -> None:
    locks = Locks()

    tokens = [locks.enter("report", owner, 1000, 1, owner) for owner in ("ann", "bob", "carl")]
    assert tokens == [1, 0, 0]
    assert locks.contenders("report") == ["ann", "bob", "carl"]

    locks.leave("report", "ann")
    assert (locks.token("report", "bob"), locks.lease_holders("report")) == (2, ["bob"])


def test_a_holder_that_does_not_renew_loses_the_lock_to_the_next_one() -> None:
    locks = Locks()
    locks.enter("report", "ann", 1000)
    locks.enter("report", "bob", 3000)

    locks.advance(999)
    assert locks.token("report", "ann") == 1
    locks.advance(1000)

    assert locks.token("report", "bob") == 2
    assert not locks.renew("report", "ann", 1000), "who has lost it does not get a place again by renewing"
    assert locks.wakes_at() == 3000


def test_places_that_restores_have_voided_cannot_be_renewed_and_expire() -> None:
    locks = Locks()
    locks.enter("report", "ann", 1000)
    locks.enter("report", "bob", 2000)
    for _ in range(2):
        locks._replog_void_holds()

    assert not locks.enter("report", "carl", 3000)
    assert not locks.leave("report", "ann")
    assert not locks.renew("report", "bob", 2000)
    assert not locks.token("report", "carl")
    locks.advance(2000)
    assert locks.renew("report", "carl", 3000)


def test_a_lock_is_refused_with_another_limit_than_others_use() -> None:
    locks = Locks()
    locks.enter("downloads", "ann", 1000, 3)

    with pytest.raises(ValueError, match="found the limit 2, allowed: 3, as others use it"):
        locks.enter("downloads", "bob", 1000, 2)


STEPS = st.lists(
    st.tuples(st.sampled_from(["enter", "renew", "leave", "advance"]), st.sampled_from("abcde"), st.integers(1, 40)),
    max_size=60,
)


@pytest.mark.long
@given(limit=st.integers(1, 3), steps=STEPS)
def test_no_more_than_the_limit_hold_a_lock_and_none_after_its_time(limit: int, steps: list[Any]) -> None:
    locks, ends = Locks(), dict[str, int]()

    for what, owner, amount in steps:
        match what:
            case "enter":
                locks.enter("x", owner, amount, limit)
                ends[owner] = locks.time + amount
            case "renew":
                holds = bool(locks.token("x", owner))
                assert locks.renew("x", owner, amount) == holds
                if holds:
                    ends[owner] = locks.time + amount
            case "leave":
                assert locks.leave("x", owner) == (ends.pop(owner, None) is not None)
            case "advance":
                locks.advance(locks.time + amount)
                ends = {each: end for each, end in ends.items() if end > locks.time}

        places = locks.queues["x"].places if locks.queues else {}
        assert {each: place.until for each, place in places.items()} == ends
        tokens = [place.token for place in places.values()]
        assert tokens.count(0) == max(0, len(tokens) - limit)
        held = [token for token in tokens if token]
        assert held == sorted(set(held)), "who got it later has a larger token"
        assert locks.wakes_at() == min(ends.values(), default=None)


def test_a_lock_that_is_taken_often_needs_no_more_memory() -> None:
    locks = Locks()
    locks.enter("held", "ann", 10)

    for number in range(5_000):
        locks.enter("report", str(number), 100_000)
        locks.leave("report", str(number))

    assert len(locks.expiries.heap) <= 1_025


def test_a_job_that_nobody_confirms_is_given_out_again() -> None:
    queue = Queue[str]()
    queue.put("later")
    queue.put("first", priority=1)

    job = queue.get(1000)
    assert job is not None
    assert (job.item, job.attempt) == ("first", 1)
    queue.advance(1000)
    again = queue.get(1000)

    assert again is not None
    assert (again.item, again.attempt) == ("first", 2)
    assert not queue.consume(job.number, 1), "the first worker is too late"
    assert queue.consume(job.number, 2)
    assert queue.qsize() == 1


def test_a_job_that_fails_rests_for_longer_each_time_and_is_set_aside_in_the_end() -> None:
    queue, rests = Queue[str](), list[int]()
    queue.put("poison")

    while (job := queue.get(1000)) is not None:
        assert queue.release(job.number, job.attempt, failed=True)
        assert not queue.consume(job.number, job.attempt), "its worker has given it back"
        rests.append((queue.wakes_at() or queue.time) - queue.time)
        queue.advance(queue.time + rests[-1] - 1)
        assert not queue.has_job()
        queue.advance(queue.time + 1)

    assert rests == [*(1000 * 2**failure for failure in range(12)), *[3_600_000] * 7, 0]
    assert [(job.item, job.attempt) for job in queue.failed()] == [("poison", 20)]
    assert queue.retry(1)
    again = queue.get(1000)
    assert again is not None
    assert (again.attempt, again.failures) == (21, 0)
    assert not queue.discard(1), "it is not set aside any more"


def test_a_job_that_ends_its_workers_is_set_aside_too() -> None:
    queue = Queue[str]()
    queue.put("poison")

    for _ in range(20):
        assert queue.get(1000)
        queue.advance(queue.time + 1000)

    assert (queue.qsize(), queue.get(), queue.wakes_at()) == (0, None, None)
    assert queue.discard(1)
    assert not queue.failed()


@pytest.mark.long
@given(
    st.lists(
        st.tuples(
            st.sampled_from(["put", "get", "consume", "release", "fail", "extend", "advance"]), st.integers(1, 2000)
        )
    )
)
def test_each_job_is_with_one_worker_at_a_time_until_it_is_done(steps: list[tuple[str, int]]) -> None:
    queue, held, done = Queue[int](), dict[tuple[int, int], int](), set[int]()
    rests = dict[int, int]()

    for what, amount in steps:
        key = next(iter(held), (99, 1))
        match what:
            case "put":
                queue.put(amount)
            case "get":
                job = queue.get(amount)
                if job is not None:
                    assert job.number not in {number for number, _ in held} | done | rests.keys()
                    held[job.number, job.attempt] = queue.time + amount
            case "consume":
                assert queue.consume(*key) == (key in held)
                if held.pop(key, None) is not None:
                    done.add(key[0])
            case "release":
                assert queue.release(*key) == (held.pop(key, None) is not None)
            case "fail":
                failures = queue.jobs[key[0]].failures if key in held else 0
                assert queue.release(*key, failed=True) == (key in held)
                if held.pop(key, None) is not None and key[0] in queue.jobs:
                    rests[key[0]] = queue.time + 1000 * 2**failures
            case "extend":
                if queue.extend(*key, amount):
                    held[key] = queue.time + amount
            case "advance":
                queue.advance(queue.time + amount)
                held = {each: end for each, end in held.items() if end > queue.time}
                rests = {each: end for each, end in rests.items() if end > queue.time}
        assert queue.wakes_at() == min([*held.values(), *rests.values()], default=None)
        assert queue.qsize() == queue.last_number - len(done) - len(queue.failed())
        assert queue.qsize() == len(queue.ready) + len(held) + len(rests)


def test_a_double_barrier_opens_when_all_are_there_and_the_next_round_waits_for_the_last() -> None:
    barriers = Barriers()

    assert barriers.enter("import", "ann", 2, 1000) == 0
    assert barriers.enter("import", "bob", 2, 1000) == 1
    barriers.leave("import", "ann")
    assert not barriers.is_over("import", 1)
    assert barriers.enter("import", "carl", 2, 1000) == 0
    assert not barriers.has_begun("import", "carl")
    barriers.advance(1000)

    assert barriers.is_over("import", 1), "bob has died"
    assert barriers.has_begun("import", "carl"), "there is room for the next round"


def test_a_counter_refuses_what_it_cannot_keep() -> None:
    counter = Counter(2**63 - 2)

    assert counter.inc() == 2**63 - 1
    with pytest.raises(OverflowError, match="a counter goes from"):
        counter.inc()
    assert counter.get() == 2**63 - 1


def test_dicts_and_sets_in_a_node_keep_the_order_of_arrival() -> None:
    prices, names = Dict[str, int](), Set[str]()
    machine = alone([prices, names])

    for item in ("tea", "milk", "ale"):
        apply(machine, prices.set, item, len(item))
        apply(machine, names.add, item)

    assert apply(machine, names.pop) == "tea"
    assert apply(machine, prices.setdefault, "tea", 9) == 3
    assert apply(machine, names.remove, "wine").kind == "KeyError"
    assert (list(names), prices.keys(), "tea" in prices, prices["ale"]) == (
        ["milk", "ale"],
        ["tea", "milk", "ale"],
        True,
        3,
    )


def all_of_them() -> list[replog.Replicated]:
    return [Accounts(), Counter(), Dict[str, int](), Set[str](), Queue[str]()]


def check(seed: int = 1, **options: Any) -> None:
    """Give all kinds of objects to `check_state_machine`."""
    accounts, counter, numbers, names, queue = Accounts(), Counter(), Dict[str, int](), Set[str](), Queue[str]()
    locks = named(LOCKS_NAME, Locks())
    commands = [
        encoded(accounts.pay, "ann", Payment(3, tags={"food", "fun", "car"})),
        encoded(accounts.move, "ann", "bob", amount=2),
        encoded(accounts.move, "ann", "bob", amount=2),
        encoded(counter.add, 5),
        encoded(numbers.set, "a", 1),
        encoded(numbers.pop, "a"),
        encoded(names.add, "a"),
        encoded(names.pop),
        encoded(queue.put, "job"),
        encoded(queue.get, 10),
        encoded(queue.consume, 1, 1),
        *(encoded(locks.enter, "report", owner, ttl_ms) for owner, ttl_ms in (("ann", 40), ("bob", 300), ("carl", 5))),
        encoded(locks.renew, "report", "ann", 40),
        encoded(locks.leave, "report", "bob"),
    ]

    report = check_state_machine(
        all_of_them,
        commands,
        queries=[encoded(accounts.tags), encoded(counter.get)],
        seed=seed,
        compare_snapshots=False,  # the order of a set may differ
        **options,
    )

    assert report.raising


@pytest.mark.long
def test_the_rules_of_state_machines_hold_for_replicated_objects() -> None:
    check(seeds=0, processes=False)


@pytest.mark.long
@pytest.mark.timeout(3600)
def test_the_rules_hold_in_processes_and_simulated_clusters_too() -> None:
    for seed in fresh_seeds():
        check(seed, seeds=5)
