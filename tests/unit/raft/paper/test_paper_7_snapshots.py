"""The Raft paper's section 7, a test a sentence: snapshots."""

from __future__ import annotations

import pytest

from replog.raft.events import SnapshotInstalled
from replog.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    Heartbeat,
    InstallSnapshot,
)
from replog.types import INDEX_MAX, SnapshotMeta
from tests.machinery.cores.cluster import members
from tests.unit.raft.support import (
    TIMEOUT,
    accept,
    answer,
    append,
    cluster_of,
    drain,
    elected,
    heartbeat,
    leader,
    log_terms,
    make,
    one,
    only,
    reject,
    stabilize,
    tick,
    tick_all,
    turn,
    vote_request,
)


def meta(index: int, term: int, voters: tuple[str, ...] = ("1", "2", "3")) -> SnapshotMeta:
    return SnapshotMeta(index=index, term=term, membership=members(voters))


def install(index: int, term: int, *, message_term: int = 3) -> InstallSnapshot:
    return InstallSnapshot(source="2", target="1", term=message_term, meta=meta(index, term))


def test_each_server_compacts_its_log_by_itself_and_keeps_the_last_term() -> None:
    """7: "each server takes snapshots independently, covering just the committed entries in its
    log"; "the last included index [...] and the last included term [...] are preserved to support
    the AppendEntries consistency check for the first log entry following the snapshot".
    """
    core = make(log=[1, 1, 2, 2])
    core.receive(heartbeat("2", "1", 2, commit=3))
    turn(core)

    core.compacted(4, meta(3, 2))

    core.check()
    assert (core.first_index, core.last_index, log_terms(core)) == (4, 4, [2])
    core.receive(append("2", "1", 2, (3, 2), [2, 2], commit=5))
    drain(core)
    assert core.committed_index == 5


def test_a_leader_sends_a_snapshot_when_it_has_discarded_the_next_entry() -> None:
    """7: "the leader must occasionally send snapshots to followers that lag behind.

    This happens when the leader has already discarded the next log entry that it needs to send to a
    follower."
    """
    core = leader(make(log=[2, 2], snapshot=meta(10, 1), term=2))

    core.receive(reject(core, "2", 12, hint=(3, 1), last=3))
    ready = turn(core)

    (sent,) = ready.snapshots_to_send
    assert (sent.target, sent.meta.index, sent.meta.term) == ("2", 10, 1)
    assert {peer.node: peer.state for peer in core.status().peers}["2"] == "snapshot"
    assert core.retain_index == 11


def test_a_follower_with_other_history_discards_its_whole_log_for_a_snapshot() -> None:
    """7: "Usually the snapshot will contain new information not already in the recipient's log.

    In this case, the follower discards its entire log; it is all superseded by the snapshot and may
    possibly have uncommitted entries that conflict with the snapshot."
    """
    core = make(log=[1, 1, 1, 1, 1])

    core.receive(install(4, 2))
    ready = turn(core)

    assert ready.snapshot == meta(4, 2)
    assert (core.first_index, core.last_index, core.committed_index, core.applied_index) == (5, 4, 4, 4)
    assert core.term_at(4) == 2
    assert one(SnapshotInstalled, ready.events) == SnapshotInstalled(index=4, term=2)
    assert one(AppendEntriesReply, ready.messages_after_sync).match_index == 4


def test_a_follower_keeps_what_follows_a_snapshot_of_a_prefix_of_its_log() -> None:
    """7: "If instead the follower receives a snapshot that describes a prefix of its log (due to
    retransmission or by mistake), then log entries covered by the snapshot are deleted but entries
    following the snapshot are still valid and must be retained." (Deleting is for its own
    compaction.)
    """
    core = make(log=[1, 1, 2, 2, 2])

    core.receive(install(3, 2))
    ready = turn(core)

    assert ready.snapshot is None
    assert log_terms(core) == [1, 1, 2, 2, 2]
    assert core.committed_index == 3
    assert one(AppendEntriesReply, ready.messages_after_sync).match_index == 3


def test_an_old_snapshot_changes_nothing() -> None:
    """7: a snapshot behind the commit index is a repeated message."""
    core = make(log=[1, 1, 1])
    core.receive(heartbeat("2", "1", 3, commit=3))
    turn(core)

    core.receive(install(2, 1))
    ready = turn(core)

    assert not ready.must_sync
    assert one(AppendEntriesReply, ready.messages_after_sync).match_index == 3


def test_a_follower_is_replicated_to_again_after_its_snapshot() -> None:
    """7: the follower is behind, gets the snapshot, and then the entries after it."""
    cluster = cluster_of("1", "2", "3")
    node = elected(cluster)
    cluster.nodes["3"].crash()
    for number in range(10):
        node.propose([f"a{number}"])
    stabilize(cluster)
    node.compact(node.core.applied_index, node.core.applied_index + 1)
    node.propose(["after"])
    cluster.nodes["3"].restart()

    tick_all(cluster, 6)

    assert cluster.nodes["3"].state == [*(f"a{number}" for number in range(10)), "after"]
    assert cluster.nodes["3"].disk.first_index > 1
    assert {peer.state for peer in node.core.status().peers} == {"replicate"}


@pytest.mark.parametrize("how", ["accepted", "failed", "sent and silent"])
def test_a_snapshot_ends_in_one_of_three_ways(how: str) -> None:
    """7: the answer, a failure at the replica, or silence after the sending; in no case does the
    follower stay behind for ever.
    """
    core = leader(make(log=[2, 2], snapshot=meta(10, 1), term=2))
    core.receive(reject(core, "2", 12, hint=(3, 1), last=3))
    drain(core)

    if how == "accepted":
        core.receive(accept(core, "2", 10))
    elif how == "failed":
        core.snapshot_failed("2")
    else:
        core.snapshot_sent("2", 10)
    state = {peer.node: (peer.state, peer.next_index) for peer in core.status().peers}["2"]
    messages = [message for message in drain(core) if message.target == "2"]
    tick(core, 2)
    for beat in only(Heartbeat, drain(core)):
        core.receive(answer(beat))
    later = [message for message in drain(core) if message.target == "2"]

    if how == "accepted":
        assert state == ("replicate", 11)
        assert one(AppendEntries, messages).prev_index == 10
    elif how == "failed":
        assert state == ("probe", 1)
        assert messages == []
        assert one(InstallSnapshot, later).meta.index == 10
    else:
        assert state == ("probe", 11)
        assert messages == []
        assert one(AppendEntries, later).prev_index == 10


def test_a_follower_whose_log_ends_at_the_snapshot_does_not_stay_in_probe() -> None:
    """The known bug: the snapshot is what the follower has already, its answer brings no news, and
    nobody leaves the state.
    """
    core = leader(make(log=[2, 2], snapshot=meta(10, 1), term=2))
    core.receive(reject(core, "2", 12, hint=(3, 1), last=3))
    drain(core)
    core.receive(accept(core, "2", 10))
    core.peer_lost("2")
    drain(core)

    core.receive(accept(core, "2", 10))

    assert {peer.node: peer.state for peer in core.status().peers}["2"] == "replicate"


def test_no_snapshot_goes_to_a_silent_follower() -> None:
    """7: a snapshot is big; it waits until somebody is there to take it."""
    core = leader(make(log=[2, 2], snapshot=meta(10, 1), term=2, check_quorum=False), commit=True)
    core.propose(count=2, size_bytes=2, frames="x")
    drain(core)
    core.receive(accept(core, "3", 15))
    tick(core, 2 * TIMEOUT)
    drain(core)
    core.compacted(16, meta(15, 3))

    core.peer_lost("2")
    messages = drain(core)
    assert only(InstallSnapshot, messages) == []

    tick(core, 2)
    core.receive(answer(next(beat for beat in only(Heartbeat, drain(core)) if beat.target == "2")))
    assert one(InstallSnapshot, drain(core)).meta.index == 15


def test_a_vote_counts_the_snapshot_as_the_end_of_an_empty_log() -> None:
    """7: lastIncludedIndex and lastIncludedTerm stand for the log's end."""
    core = make(snapshot=meta(10, 2), term=2)

    core.receive(vote_request("2", "1", 3, (9, 2)))
    core.receive(vote_request("3", "1", 3, (10, 2)))

    assert [reply.granted for reply in drain(core)] == [False, True]  # type: ignore[union-attr]


def test_retain_index_is_free_without_snapshots() -> None:
    assert leader(make(), commit=True).retain_index == INDEX_MAX
