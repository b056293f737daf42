"""What clients do with their sessions costs the cluster a bounded amount, and harms nobody else."""

from __future__ import annotations

import io
import random
from collections.abc import Sequence

import pytest

from replog.errors import Busy, MalformedMessage, OutcomeUnknown, SessionExpired, Unavailable
from replog.replica.pending import Interrupted
from replog.replica.sessions.format import SessionChange, SessionOperation
from replog.replica.sessions.table import CLIENT_SESSION_MIN, SESSION_MS_MAX, Limits, Sessions
from replog.types import Numbers, Origin, Refusal
from tests.unit.replica.harness import LocalCluster

CLIENT = CLIENT_SESSION_MIN + 7


def opened(limits: Limits, *names: int) -> Sessions:
    sessions = Sessions(limits)
    sessions.change([SessionChange(SessionOperation.OPEN, name) for name in names])
    return sessions


def add(sessions: Sessions, name: int, number: int, *results: bytes) -> None:
    sessions.applied((Origin(1, 0, name, 1 - number),), 1, results, sum(map(len, results)))


def known(sessions: Sessions, name: int, numbers: Sequence[int]) -> list[object]:
    """The results that are kept, and for each of the others its error."""
    found = [sessions.first_result(name, number) for number in numbers]
    return [type(result.error) if isinstance(result, Refusal) else result for result in found]


def propose(cluster: LocalCluster, node: str, numbers: Numbers | None, *commands: bytes) -> object:
    """The results at `node`, or the error."""
    waiter = object()
    cluster[node].inputs.groups.append((list(commands), waiter, numbers))
    cluster.stabilize()
    return cluster[node].answers.get(waiter) or cluster[node].failures.get(waiter) or waiter


# --- Memory


def test_a_client_that_never_settles_loses_its_oldest_results() -> None:
    sessions = opened(Limits(results=3), CLIENT)

    add(sessions, CLIENT, 1, b"1", b"2")
    add(sessions, CLIENT, 3, b"3", b"4", b"5")

    assert known(sessions, CLIENT, range(1, 7)) == [OutcomeUnknown, OutcomeUnknown, b"3", b"4", b"5", None]
    assert sessions.result_count == 3


def test_many_clients_together_keep_no_more_than_the_limit_of_all() -> None:
    sessions = opened(Limits(all_result_bytes=100), *range(CLIENT, CLIENT + 4))
    for name in range(CLIENT, CLIENT + 4):
        add(sessions, name, 1, bytes(30))

    sessions.advance(1)

    kept = [known(sessions, name, [1])[0] for name in range(CLIENT, CLIENT + 4)]
    assert kept == [OutcomeUnknown, OutcomeUnknown, OutcomeUnknown, bytes(30)], "the last one was used last"


def test_numbers_with_many_gaps_take_no_more_than_the_limit() -> None:
    sessions = opened(Limits(gaps=4), CLIENT)
    add(sessions, CLIENT, 1_000, b"x")

    for number in range(2, 200, 2):
        if sessions.first_result(CLIENT, number) is None:
            sessions.late(CLIENT, number, b"late")

    _, held = next(iter(sessions.freeze().sessions.items()))
    assert len(held.missing) == 4


def test_however_commands_are_cut_into_batches_the_same_is_kept() -> None:
    """Each node cuts them by its own speed."""
    limits = Limits(results=7, result_bytes=40, gaps=2)
    for seed in range(30):
        chance = random.Random(seed)
        runs = [(chance.randint(1, 60), chance.randint(1, 9)) for _ in range(12)]
        tables = []
        for _ in range(2):
            sessions = opened(limits, CLIENT)
            for number, count in runs:
                apply_cut(sessions, number, count, chance)
            tables.append([known(sessions, CLIENT, range(1, 80)), sessions.result_count])
        assert tables[0] == tables[1]


def apply_cut(sessions: Sessions, number: int, count: int, chance: random.Random) -> None:
    origins = (Origin(1, 0, CLIENT, 1 - number),)
    index = 1
    while index <= count:
        upto = sessions.new_upto(origins, index, min(count, index + chance.randint(0, 5)))
        results = [b"%d" % (number + at - 1) * 4 for at in range(index, upto + 1)]
        if results:
            sessions.applied(origins, index, results, sum(map(len, results)))
        elif sessions.first_result(CLIENT, number + index - 1) is None:
            sessions.late(CLIENT, number + index - 1, b"%d" % (number + index - 1) * 4)
        index = max(upto, index) + 1


def test_what_a_snapshot_holds_does_not_change_while_it_is_written() -> None:
    sessions = opened(Limits(), CLIENT, CLIENT + 1)
    add(sessions, CLIENT, 1, b"1", b"2")
    frozen, expected = sessions.freeze(), io.BytesIO()
    frozen.write(expected)

    add(sessions, CLIENT, 3, b"3")
    sessions.change(
        [SessionChange(SessionOperation.ACKNOWLEDGE, CLIENT, 1), SessionChange(SessionOperation.OPEN, CLIENT + 2)]
    )
    sessions.advance(SESSION_MS_MAX)

    written = io.BytesIO()
    frozen.write(written)
    assert written.getvalue() == expected.getvalue()


# --- The log


def test_an_idle_cluster_writes_nothing_for_results_that_nobody_fetches() -> None:
    cluster = LocalCluster(1)
    node = cluster.elect()
    propose(cluster, "n1", Numbers(CLIENT, 1, opens=True), *[b""] * 9_000)
    cluster.tick(3)
    before = node.replica.core.last_index

    cluster.tick(50)

    assert node.replica.core.last_index == before


def test_results_are_kept_until_a_caller_on_this_node_has_them() -> None:
    """It may have to ask for them again, at the next leader."""
    cluster = LocalCluster()
    node = cluster.elect()
    node.replica.application.sessions.limits = Limits(unrecorded_results=0)
    propose(cluster, "n1", None, b"a")
    cluster.passes = lambda message: False
    waiting = propose(cluster, "n1", None, b"b")
    cluster.tick(2, only=["n1"])
    cluster.passes = lambda message: True
    # The disk stalls: the caller is sent away, and this node goes on to lead.
    (fail,) = node.replica.fail_pending()
    assert isinstance(fail.error, Interrupted)
    cluster.tick(5)
    propose(cluster, "n1", None, b"c")
    cluster.tick(5)

    again = propose(cluster, "n1", fail.error.numbers_of(waiting), b"b")

    assert isinstance(again, list)
    assert again[0].endswith(b":b")
    assert node.machine.commands == [b"a", b"b", b"c"]


# --- Sessions


def test_a_session_that_has_ended_is_not_opened_by_a_request_that_comes_late() -> None:
    cluster = LocalCluster(1)
    node = cluster.elect()
    node.replica.application.sessions.limits = Limits(idle_ms=1_000)
    first = Numbers(CLIENT, 1, opens=True, drawn=node.replica.cluster_time)
    propose(cluster, "n1", first, b"a")
    cluster.tick(60)

    again = propose(cluster, "n1", first, b"a")
    once_more = propose(cluster, "n1", first, b"a")

    assert isinstance(again, list)
    assert isinstance(again[0].error, SessionExpired)
    assert isinstance(once_more, SessionExpired), "now the leader knows it without the log"
    assert once_more.time == node.replica.cluster_time
    assert node.machine.commands == [b"a"]
    assert propose(cluster, "n1", Numbers(CLIENT + 1, 1, opens=True, drawn=once_more.time), b"b") == [b"8:b"]


def test_a_client_that_names_a_time_to_come_has_to_wait_for_it() -> None:
    """When its session ends, nobody may open one that was drawn before."""
    cluster = LocalCluster()
    cluster.elect()

    error = propose(cluster, "n1", Numbers(CLIENT, 1, opens=True, drawn=2**62), b"a")

    assert isinstance(error, Unavailable)
    assert propose(cluster, "n1", Numbers(CLIENT + 1, 1, opens=True), b"b") == [b"4:b"]


def test_with_too_many_sessions_in_use_new_clients_have_to_wait() -> None:
    sessions = opened(Limits(sessions=2, idle_ms_min=100), CLIENT, CLIENT + 1)

    refusal = sessions.refusal(CLIENT + 2, 0, 99)

    assert isinstance(refusal, Busy)
    assert "client sessions is 2, the limit is 2" in str(refusal)
    assert sessions.refusal(CLIENT + 2, 0, 100) is None, "the oldest one is idle by then"


def test_what_a_leader_took_that_never_committed_anything_is_applied_by_the_next_one() -> None:
    cluster = LocalCluster()
    old = cluster.elect()
    cluster.passes = lambda message: "n1" not in (message.source, message.target)
    old.replica.core.step_down()
    cluster.elect("n2")
    cluster.propose("n2", b"a")
    lost = Numbers(cluster["n2"].replica.core.term - 1, 1)

    assert isinstance(propose(cluster, "n2", lost, b"b"), list)

    assert cluster["n2"].machine.commands == [b"a", b"b"]


def test_nobody_takes_numbers_of_the_leaders_own_session() -> None:
    cluster = LocalCluster(1)
    node = cluster.elect()
    propose(cluster, "n1", None, b"a")

    refusal = propose(cluster, "n1", Numbers(node.replica.core.term, 2), b"stolen")

    assert isinstance(refusal, MalformedMessage)
    propose(cluster, "n1", None, b"b")
    assert node.machine.commands == [b"a", b"b"]


@pytest.mark.parametrize("name", [5, CLIENT_SESSION_MIN - 1])
def test_clients_open_no_session_with_the_name_of_a_term(name: int) -> None:
    sessions = opened(Limits(), name)

    assert name not in sessions


def test_a_session_that_was_drawn_ahead_of_time_does_not_begin_twice() -> None:
    """A leader that was cut off may have named a time to come."""
    sessions = Sessions(Limits(idle_ms=100, idle_ms_min=50))
    sessions.change([SessionChange(SessionOperation.OPEN, CLIENT, 40)])
    add(sessions, CLIENT, 1, b"once")
    sessions.advance(100)

    sessions.change([SessionChange(SessionOperation.OPEN, CLIENT, 40)])

    assert CLIENT not in sessions
    assert isinstance(sessions.refusal(CLIENT, 40, 100), SessionExpired)
    assert isinstance(sessions.refusal(CLIENT + 1, 151, 100), Unavailable), "when it ends, it would keep others away"
    assert sessions.refusal(CLIENT + 1, 151, 101) is None
