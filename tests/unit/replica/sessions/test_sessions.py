"""Every command is applied once, however often it arrives, and the cluster's time passes evenly."""

from __future__ import annotations

import io
import random
from collections.abc import Sequence

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from replog.errors import Busy, MalformedMessage, OutcomeUnknown, SessionExpired
from replog.replica.sessions.format import SessionChange, SessionOperation
from replog.replica.sessions.table import CLIENT_SESSION_MIN, SESSION_MS_MAX, Limits, Sessions
from replog.types import Entry, Numbers, Origin, Refusal, Term, Time
from tests.unit.replica.harness import LocalCluster, Register

CLIENT = CLIENT_SESSION_MIN + 7


def propose(cluster: LocalCluster, node: str, numbers: Numbers, *commands: bytes) -> Sequence[object]:
    """What the commands gave at `node`."""
    waiter = object()
    cluster[node].inputs.groups.append((list(commands), waiter, numbers))
    cluster.stabilize()
    answer = cluster[node].answers[waiter]
    assert isinstance(answer, list)
    return answer


def commands_of(cluster: LocalCluster) -> list[list[bytes]]:
    cluster.tick(2)
    return [list(node.machine.commands) for node in cluster.nodes.values()]


def test_a_command_that_arrives_again_is_applied_once_and_has_its_first_result() -> None:
    cluster = LocalCluster()
    cluster.elect()
    first = propose(cluster, "n1", Numbers(CLIENT, 1, opens=True), b"a", b"b")

    again = propose(cluster, "n1", Numbers(CLIENT, 1, opens=True), b"a", b"b")
    overlapping = propose(cluster, "n1", Numbers(CLIENT, 2), b"b", b"c")

    assert again == first
    assert overlapping[0] == first[1]
    assert commands_of(cluster) == [[b"a", b"b", b"c"]] * 3


def test_groups_of_clients_that_come_together_keep_their_numbers() -> None:
    cluster = LocalCluster()
    cluster.elect()
    other = CLIENT + 1
    asked = [
        ("a", Numbers(CLIENT, 1, opens=True), [b"a1", b"a2"]),
        ("a again", Numbers(CLIENT, 1, opens=True), [b"a1", b"a2"]),
        ("b", Numbers(CLIENT, 3, opens=True), [b"a3"]),
        ("other", Numbers(other, 4, opens=True), [b"o4"]),
        ("own", None, [b"n"]),
        ("c", Numbers(CLIENT, 5, opens=True), [b"a5"]),
        ("late", Numbers(CLIENT, 4, opens=True), [b"a4"]),
        ("d", Numbers(CLIENT, 5, opens=True), [b"a5", b"a6"]),
    ]

    cluster["n1"].inputs.groups += [(commands, waiter, numbers) for waiter, numbers, commands in asked]
    cluster.stabilize()

    answers = cluster["n1"].answers
    assert answers["a again"] == answers["a"]
    for waiter, _, commands in asked:
        results = answers[waiter]
        assert isinstance(results, list)
        assert [result.partition(b":")[2] for result in results] == commands
    assert commands_of(cluster) == [[b"a1", b"a2", b"a3", b"o4", b"n", b"a5", b"a4", b"a6"]] * 3


def test_another_leader_knows_what_was_applied() -> None:
    cluster = LocalCluster()
    cluster.elect()
    first = propose(cluster, "n1", Numbers(CLIENT, 1, opens=True), b"a")
    cluster.tick(2)

    cluster.passes = lambda message: "n1" not in (message.source, message.target)
    cluster.elect("n2")

    assert propose(cluster, "n2", Numbers(CLIENT, 1), b"a") == first


def test_a_snapshot_and_a_restart_forget_nobody() -> None:
    cluster = LocalCluster(1)
    node = cluster.elect()
    first = propose(cluster, "n1", Numbers(CLIENT, 1, opens=True), b"a", b"fail")
    node.inputs.snapshot_requests.append("snapshot")
    cluster.stabilize()
    propose(cluster, "n1", Numbers(CLIENT, 3), b"c")

    node.start()
    cluster.elect()

    again = propose(cluster, "n1", Numbers(CLIENT, 1), b"a", b"fail", b"c", b"d")
    assert again[0] == first[0]
    assert repr(again[1]) == repr(first[1])
    assert node.machine.commands == [b"a", b"c", b"d"]


def test_a_number_that_was_overtaken_is_still_applied() -> None:
    cluster = LocalCluster()
    cluster.elect()
    propose(cluster, "n1", Numbers(CLIENT, 5, opens=True), b"five")

    propose(cluster, "n1", Numbers(CLIENT, 2), b"two", b"three")
    propose(cluster, "n1", Numbers(CLIENT, 1), b"one", b"two", b"three", b"four", b"five", b"six")

    assert commands_of(cluster) == [[b"five", b"two", b"three", b"one", b"four", b"six"]] * 3


def test_nothing_is_applied_for_a_session_that_is_not_known() -> None:
    cluster = LocalCluster()
    cluster.elect()

    (refusal,) = propose(cluster, "n1", Numbers(CLIENT, 1), b"a")

    assert isinstance(refusal, Refusal)
    assert isinstance(refusal.error, SessionExpired)
    assert commands_of(cluster) == [[], [], []]


@pytest.mark.parametrize("own", [False, True])
def test_the_log_is_told_which_results_may_be_forgotten(own: bool) -> None:
    cluster = LocalCluster(digest_entries=4096)
    for each in cluster.nodes.values():
        each.replica.application.sessions.limits = Limits(unrecorded_results=8_192)
    cluster.elect()
    batch = [b"%d" % number for number in range(3_000)]

    for round_ in range(7):
        if own:
            cluster.propose("n1", *batch)
        else:
            first = 3_000 * round_ + 1
            propose(cluster, "n1", Numbers(CLIENT, first, opens=not round_, settled=first - 1), *batch)
        cluster.tick()

    cluster.tick(5)
    assert all(node.replica.application.sessions.result_count < 8_000 for node in cluster.nodes.values())


@pytest.mark.long
@pytest.mark.parametrize("own", [True, False], ids=["proposed on the leader", "by a client"])
def test_results_of_lone_commands_do_not_pile_up(own: bool) -> None:
    """Each is a list of its own. Tens of thousands would stop all nodes at the same moment."""
    cluster = LocalCluster(1)
    sessions = cluster.elect().replica.application.sessions

    for number in range(1, 3_001):
        if own:
            cluster.propose("n1", b"x")
        else:
            propose(cluster, "n1", Numbers(CLIENT, number, opens=number == 1, settled=number - 1), b"x")
        if not number % 100:
            cluster.tick()
    cluster.tick(50)

    assert sessions.result_count < 1_000
    assert cluster["n1"].replica.core.last_index <= 3_005, "the log is told once, and not with each tick"


class Timed(Register):
    """Notes the time of each command, and wants to be woken."""

    def __init__(self) -> None:
        super().__init__()
        self.times: list[Time] = []
        self.alarm: Time | None = None

    def apply(self, entry: Entry) -> bytes:
        self.times.append(entry.time)
        self.alarm = entry.time + 1_000
        return super().apply(entry)

    def advance(self, time: Time) -> None:
        if self.alarm is not None and time >= self.alarm:
            self.commands.append(b"woken")
            self.alarm = None

    def wakes_at(self) -> Time | None:
        return self.alarm


class Told(Register):
    def begin_term(self, term: Term) -> None:
        self.commands.append(b"term %d" % term)


def test_every_state_machine_hears_of_a_new_leader_before_its_first_command() -> None:
    cluster = LocalCluster(machine=Told)
    cluster.elect()
    cluster.propose("n1", b"a")
    cluster.passes = lambda message: "n1" not in (message.source, message.target)
    cluster.elect("n2")
    cluster.propose("n2", b"b")
    cluster.passes = lambda _: True
    cluster.tick(30)

    assert commands_of(cluster) == [[b"term 1", b"a", b"term 2", b"b"]] * 3


def test_the_clusters_time_is_the_leaders_monotonic_time_and_goes_on_under_the_next_leader() -> None:
    cluster = LocalCluster(machine=Timed)
    assert cluster.elect().replica.cluster_time == 0
    cluster.tick()
    cluster.propose("n1", b"a")
    cluster.tick(10)
    cluster.propose("n1", b"b")
    cluster.tick(2)
    cluster.passes = lambda message: "n1" not in (message.source, message.target)
    cluster.elect("n2")
    cluster.propose("n2", b"c")

    machine = cluster["n2"].machine

    assert isinstance(machine, Timed)
    first, second, third = machine.times
    assert second - first == 10 * 20
    assert third - second == 2 * 20, "the time with a leader counts, and the election does not"


def test_a_state_machine_is_woken_on_every_node_although_nobody_writes() -> None:
    cluster = LocalCluster(machine=Timed)
    cluster.elect()
    cluster.propose("n1", b"a")

    cluster.tick(45)
    asleep = commands_of(cluster)
    cluster.tick(10)

    assert asleep == [[b"a"]] * 3
    assert commands_of(cluster) == [[b"a", b"woken"]] * 3


def test_a_session_ends_when_it_was_idle_for_long_and_not_earlier() -> None:
    sessions = Sessions()
    sessions.change([SessionChange(SessionOperation.OPEN, CLIENT), SessionChange(SessionOperation.OPEN, CLIENT + 1)])
    sessions.advance(SESSION_MS_MAX - 1)
    sessions.applied((Origin(1, SESSION_MS_MAX - 1, CLIENT, 0),), 1, [b"x"], 1)

    sessions.advance(SESSION_MS_MAX)

    assert CLIENT in sessions
    assert CLIENT + 1 not in sessions


def test_results_go_when_their_client_has_them() -> None:
    sessions = Sessions()
    sessions.change([SessionChange(SessionOperation.OPEN, CLIENT)])
    origin = (Origin(1, 0, CLIENT, 0),)
    sessions.applied(origin, 1, [b"1", b"2"], 2)
    sessions.applied(origin, 3, [b"3"], 1)

    sessions.change([SessionChange(SessionOperation.ACKNOWLEDGE, CLIENT, 2)])

    gone = sessions.first_result(CLIENT, 1)
    assert isinstance(gone, Refusal)
    assert isinstance(gone.error, OutcomeUnknown)
    assert sessions.first_result(CLIENT, 3) == b"3"
    assert sessions.result_count == 1


@pytest.mark.long
@settings(max_examples=60)
@given(seed=st.integers(0, 2**32))
def test_each_number_is_applied_at_most_once_in_any_order_of_arrival(seed: int) -> None:
    """Against a plain set, with snapshots in between."""
    chance = random.Random(seed)
    sessions, applied = Sessions(), set[tuple[int, int]]()
    names = [CLIENT + number for number in range(3)]
    sessions.change([SessionChange(SessionOperation.OPEN, name) for name in names])
    index = 1
    for _ in range(60):
        runs = []
        start = index
        for _ in range(chance.randint(1, 4)):
            runs.append(Origin(index, 0, chance.choice(names), index - chance.randint(1, 40)))
            index += chance.randint(1, 6)
        while start < index:
            upto = sessions.new_upto(runs, start, index - 1)
            last = max(start, upto)
            numbers = []
            for at in range(start, last + 1):
                origin = next(run for run in reversed(runs) if run.first_index <= at)
                numbers.append((origin.session, at - origin.shift))
            if upto >= start:
                assert not applied & set(numbers)
                assert len(set(numbers)) == len(numbers)
                sessions.applied(runs, start, [b"%d %d" % each for each in numbers], 0)
                applied |= set(numbers)
            else:
                known = sessions.first_result(*numbers[0])
                assert (known is None) == (numbers[0] not in applied)
                if known is None:
                    sessions.late(numbers[0][0], numbers[0][1], b"%d %d" % numbers[0])
                    applied.add(numbers[0])
                else:
                    assert known == b"%d %d" % numbers[0]
            start = last + 1
        if not chance.randrange(5):
            body = io.BytesIO()
            sessions.freeze().write(body)
            body.seek(0)
            sessions = Sessions()
            sessions.restore(body)


def test_what_is_kept_does_not_depend_on_how_the_commands_were_cut_into_batches() -> None:
    whole, cut = Sessions(), Sessions()
    for sessions, batches in ((whole, [[b"1", b"2", b"3"]]), (cut, [[b"1"], [b"2", b"3"]])):
        sessions.change([SessionChange(SessionOperation.OPEN, CLIENT)])
        first = 1
        for batch in batches:
            sessions.applied((Origin(1, 0, CLIENT, 0),), first, batch, len(batch))
            first += len(batch)
        sessions.change([SessionChange(SessionOperation.ACKNOWLEDGE, CLIENT, 2)])

    assert whole.result_count == cut.result_count == 1
    assert whole.first_result(CLIENT, 3) == cut.first_result(CLIENT, 3) == b"3"


def test_sessions_that_end_early_in_a_snapshot_are_refused() -> None:
    sessions = Sessions()
    sessions.change([SessionChange(SessionOperation.OPEN, CLIENT)])
    body = io.BytesIO()
    sessions.freeze().write(body)

    with pytest.raises(MalformedMessage, match="is truncated"):
        Sessions().restore(io.BytesIO(body.getvalue()[:-1]))


def test_a_leader_whose_wake_up_was_lost_wakes_the_state_machine_in_its_next_term() -> None:
    cluster = LocalCluster(machine=Timed)
    cluster.elect()
    cluster.propose("n1", b"a")
    cluster.tick(46)
    cluster.passes = lambda message: "n1" not in (message.source, message.target)
    cluster.propose("n1", *[b"lost"] * 100)
    cluster.tick(8, only=["n1"])
    cluster.elect("n2")
    cluster.passes = lambda _: True
    cluster.tick(3)
    cluster["n2"].inputs.requests.append((lambda: cluster["n2"].replica.core.transfer_leadership("n1"), "transfer"))
    cluster.tick(3)
    cluster.elect("n1")

    cluster.tick(60)

    assert commands_of(cluster) == [[b"a", b"woken"]] * 3


def test_a_leader_refuses_a_command_whose_predecessor_is_missing() -> None:
    cluster, waiter = LocalCluster(), object()
    leader = cluster.elect()

    leader.inputs.groups.append(([b"second"], waiter, Numbers(CLIENT, 2, opens=True, is_ordered=True, after=1)))
    cluster.stabilize()

    assert isinstance(leader.failures[waiter], Busy)
    assert propose(cluster, "n1", Numbers(CLIENT, 1, opens=True, is_ordered=True), b"first")
    assert commands_of(cluster) == [[b"first"]] * 3
