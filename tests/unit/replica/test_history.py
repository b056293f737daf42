"""Who follows the log gets each command that was applied, once, and is told what is gone."""

from __future__ import annotations

import io
import struct

import pytest
from hypothesis import given
from hypothesis import strategies as st

from replog.errors import HistoryCompacted
from replog.raft.messages import Heartbeat
from replog.replica.applied_commands import PAGE_BYTES_MAX, PAGE_COMMANDS_MAX
from replog.replica.sessions import ranges
from replog.replica.sessions.ranges import Ranges
from replog.replica.sessions.table import CLIENT_SESSION_MIN, Sessions
from replog.types import Index, Numbers
from tests.unit.replica.harness import LocalCluster, LocalNode

CLIENT = CLIENT_SESSION_MIN + 7


def follow(node: LocalNode, since: Index = 0) -> list[bytes]:
    """All commands behind `since`, by as many pages as it takes."""
    commands: list[bytes] = []
    while since < node.replica.applied_index:
        page = node.replica.state.history.read(since)
        assert page.upto > since
        assert sum(len(each.payload) for each in page.commands[:-1]) <= PAGE_BYTES_MAX
        assert len(page.commands) <= PAGE_COMMANDS_MAX
        commands += [each.payload for each in page.commands]
        since = page.upto
    return commands


def propose(cluster: LocalCluster, numbers: Numbers, *commands: bytes) -> None:
    cluster["n1"].inputs.groups.append((list(commands), object(), numbers))
    cluster.stabilize()


def test_a_command_that_came_twice_is_there_once_and_one_that_raised_is_not() -> None:
    cluster = LocalCluster()
    cluster.elect()
    propose(cluster, Numbers(CLIENT, 1, opens=True), b"a", b"fail", b"b")
    propose(cluster, Numbers(CLIENT, 2), b"fail", b"b", b"c", b"fail")
    propose(cluster, Numbers(CLIENT + 1, 1), b"of nobody")
    cluster.tick(2)

    for node in cluster.nodes.values():
        assert follow(node) == node.machine.commands == [b"a", b"b", b"c"]


def test_after_a_restart_it_is_still_known_what_had_no_effect() -> None:
    cluster = LocalCluster(1)
    node = cluster.elect()
    propose(cluster, Numbers(CLIENT, 1, opens=True), b"a", b"fail")
    propose(cluster, Numbers(CLIENT, 1), b"a", b"b")
    node.inputs.snapshot_requests.append("snapshot")
    cluster.stabilize()
    propose(cluster, Numbers(CLIENT, 3), b"b", b"c")

    node.start()
    cluster.elect()

    assert follow(node) == [b"a", b"b", b"c"]


def test_a_snapshot_of_a_node_that_notes_nothing_ends_the_history_there() -> None:
    """In a cluster that is being upgraded, nodes of the first version write snapshots too."""
    sessions = Sessions()
    sessions.without_effect.add(3)
    noted, passed_on, first_version = io.BytesIO(), io.BytesIO(), io.BytesIO()
    sessions.freeze(5).write(noted)
    passed_on.write(noted.getvalue())  # it knows the indexes as a session of that name, and keeps it for a while
    first_version.write(struct.pack("<4sHHQQQQI", b"RSES", 1, *[0] * 6))

    def complete_from(body: io.BytesIO, index: Index) -> Index:
        body.seek(0)
        found = Sessions()
        found.restore(body, index)
        assert len(found) == 0
        assert (3 in found.without_effect) == (found.without_effect.complete_from < 3)
        return found.without_effect.complete_from

    assert [complete_from(noted, 5), complete_from(passed_on, 9), complete_from(first_version, 9)] == [0, 9, 9]


@pytest.mark.parametrize("cache_bytes", [1, 64 * 1024 * 1024])
def test_pages_are_bounded_and_leave_nothing_out_from_memory_and_from_the_disk(cache_bytes: int) -> None:
    cluster = LocalCluster(1, cache_bytes=cache_bytes)
    node = cluster.elect()
    small, large = [b"%d" % number for number in range(3_000)], [bytes(PAGE_BYTES_MAX // 3)] * 10
    cluster.propose("n1", *small)
    cluster.propose("n1", *large)

    assert follow(node) == small + large
    assert (node.replica.state.history.recent(0) is None) == (cache_bytes == 1)


def test_history_that_a_snapshot_has_replaced_is_refused_with_where_to_go_on() -> None:
    cluster = LocalCluster(1, trailing_entries=0)
    node = cluster.elect()
    for command in (b"a", b"b", b"c", b"d"):
        cluster.propose("n1", command)
        node.inputs.snapshot_requests.append("snapshot")
        cluster.stabilize()

    with pytest.raises(HistoryCompacted, match="read_with_index") as refused:
        node.replica.state.history.read(0)

    assert follow(node, refused.value.oldest) == [b"d"]


@given(st.sets(st.integers(1, 200)))
def test_ranges_are_the_set_of_what_was_added(indexes: set[int]) -> None:
    found = Ranges()
    for index in sorted(indexes):
        found.add(index)

    assert {index for index in range(202) if index in found} == indexes


def test_ranges_forget_only_what_the_log_has_compacted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ranges, "RANGES_MAX", 10)
    found = Ranges()
    for index in range(2, 200, 2):
        found.add(index)

    assert found.complete_from == 0

    found.forget_upto(185)

    assert len(found.pairs()) <= 10
    assert all((index in found) == (index % 2 == 0) for index in range(found.complete_from + 1, 199))
    assert found.complete_from == 184


def test_entries_stay_in_memory_while_a_follower_lacks_them_and_not_longer() -> None:
    cluster = LocalCluster()
    cluster.elect()
    history, since = cluster["n1"].replica.state.history, cluster["n1"].replica.applied_index
    cluster.passes = lambda message: message.target != "n3"
    for _ in range(8):
        propose(cluster, Numbers(), bytes(256 * 1024))
    cluster.tick(2)
    assert history.recent(since) is not None

    cluster.passes = lambda _: True
    cluster.tick(12)

    assert history.recent(since) is None
    assert len(follow(cluster["n1"])) == 8


@pytest.mark.parametrize(("count", "ticks"), [(1, 1), (300, 2)])
def test_followers_learn_of_a_large_commit_one_tick_later_than_of_a_small_one(count: int, ticks: int) -> None:
    cluster = LocalCluster()
    cluster.elect()
    cluster.tick(5)  # a new leader has entries of its own to write
    cluster.passes = lambda message: not isinstance(message, Heartbeat)  # here each tick has one
    propose(cluster, Numbers(), *[b"a"] * count)
    for _ in range(ticks):
        assert not cluster["n2"].machine.commands
        cluster.tick()
    assert len(cluster["n2"].machine.commands) == count
