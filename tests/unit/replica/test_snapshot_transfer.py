"""Snapshots on their way: the throttle, and who is sent one that has asked for it."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from replog.config import ClusterConfig, NodeConfig
from replog.raft.messages import InstallSnapshot
from replog.replica.messages import SnapshotChunk, SnapshotChunkReply, SnapshotRequest
from replog.replica.snapshots.transfer import SnapshotStreams
from replog.statemachine import BytesSnapshot
from replog.testing.disks.memory_storage import MemoryDisk, MemoryStorage
from replog.types import Membership, SnapshotMeta
from tests.unit.replica.harness import LocalCluster


def throttled(limit: int, *, leads: bool = True, window: int = 1000) -> tuple[SnapshotStreams, SnapshotMeta]:
    """A sender of 64,000 bytes in chunks of 1,000."""
    config = NodeConfig(
        node_id="n1",
        data_dir="memory",
        snapshot_chunk_bytes=1000,
        snapshot_chunks_in_flight=window,
        snapshot_bytes_per_second=limit,
    )
    storage = MemoryStorage.open(MemoryDisk(), ClusterConfig(initial_members={"n1": "h:1"}), config)
    membership = Membership(voters=("n1",))
    meta = storage.write_snapshot(SnapshotMeta(index=5, term=1, membership=membership), BytesSnapshot(bytes(64_000)))
    core = SimpleNamespace(is_leader=leads, term=1, heartbeat_rounds=lambda _: None)
    capabilities = SimpleNamespace(is_connected=lambda _: False)
    context = SimpleNamespace(
        config=config, core=core, storage=storage, cluster=SimpleNamespace(tick_ms=20), capabilities=capabilities
    )
    return SnapshotStreams(context, SimpleNamespace(reported_late_from=0), None, lambda: None), meta


def sent(reads):
    chunks = []
    for each in reads:
        found, following = each.done(each.read())
        chunks += [*found, *sent(following)]
    return chunks


def sent_in(streams: SnapshotStreams, meta: SnapshotMeta, ticks: int) -> list[int]:
    """Bytes sent by each tick so far, the receiver answering nothing."""
    install = InstallSnapshot(source="n1", target="n2", term=1, meta=meta)
    first = sent(streams.begin(install, meta))
    total = sum(len(message.data) for message in first if isinstance(message, SnapshotChunk))
    sums = [total]
    for _ in range(ticks):
        streams.now_ticks += 1
        total += sum(len(message.data) for message in sent(streams.tick()) if isinstance(message, SnapshotChunk))
        sums.append(total)
    return sums


def test_a_throttle_holds_to_its_bytes_a_second() -> None:
    streams, meta = throttled(10_000)

    sums = sent_in(streams, meta, 45)  # 0.9 s, before anything is sent again

    assert sums[-1] <= 10_000
    assert sums[-1] >= 8_000
    for earlier, later in zip(sums, sums[5:], strict=False):
        assert later - earlier <= 0.1 * 10_000 + 1000, "no more than the rate in a tenth of a second, and a chunk"


def test_without_a_throttle_the_window_is_the_only_limit() -> None:
    streams, meta = throttled(0)

    assert sent_in(streams, meta, 1)[0] == 64_000


def ask(streams: SnapshotStreams, snapshot_index: int) -> int:
    """How many chunks n2 is sent for its request."""
    request = SnapshotRequest(source="n2", target="n1", term=1, snapshot_index=snapshot_index)
    return len(sent(streams.on_request(request)))


def test_who_asks_for_a_snapshot_gets_one_that_is_new_enough() -> None:
    streams, _ = throttled(0)

    assert ask(streams, 6) == 0
    assert ask(streams, 5) == 64


def test_who_asks_no_more_gets_no_more() -> None:
    streams, _ = throttled(1_000, leads=False)
    ask(streams, 5)

    streams.now_ticks = 60
    assert sent(streams.tick())
    ask(streams, 5)
    streams.now_ticks = 120
    assert sent(streams.tick())
    streams.now_ticks = 220
    assert not sent(streams.tick())

    assert ask(streams, 5) > 0, "it may ask again"


def test_a_slow_read_is_not_repeated_and_does_not_count_towards_the_retransmission_timeout():
    streams, meta = throttled(0)
    reads = streams.begin(InstallSnapshot(source="n1", target="n2", term=1, meta=meta), meta)

    streams.now_ticks = 200
    assert not streams.tick()
    assert len(sent(reads)) == 64
    assert not streams.tick()
    streams.now_ticks = 250
    assert len(sent(streams.tick())) == 64


@pytest.mark.parametrize(("now_ticks", "offsets"), [(1, [2000, 3000]), (200, [2000])])
def test_a_reply_during_a_read_starts_the_next_one_while_the_requests_continue(now_ticks, offsets):
    streams, _ = throttled(0, window=2)
    reply = {"source": "n2", "target": "n1", "term": 1, "snapshot_index": 5, "snapshot_term": 1}
    ask(streams, 5)
    reads = streams.on_reply(SnapshotChunkReply(next_offset=1000, **reply))
    assert not streams.on_reply(SnapshotChunkReply(next_offset=2000, **reply))

    streams.now_ticks = now_ticks

    assert [chunk.offset for chunk in sent(reads)] == offsets


def test_a_transfer_that_ends_during_a_read_sends_nothing_and_closes_its_file_afterwards():
    streams, meta = throttled(0)
    reads = streams.begin(InstallSnapshot(source="n1", target="n2", term=1, meta=meta), meta)
    body = streams._sending["n2"].body

    streams.close()

    assert not body.closed
    assert not sent(reads)
    assert body.closed


def test_who_sends_a_requested_snapshot_is_not_taken_for_the_leader() -> None:
    cluster = LocalCluster(snapshot_entries=20, trailing_entries=5)
    cluster.elect()
    cluster.passes = lambda message: "n3" not in (message.source, message.target)
    for number in range(30):
        cluster.propose("n1", b"%d" % number)
    sender, late = cluster["n2"], cluster["n3"]
    term = late.replica.core.term
    request = SnapshotRequest(source="n3", target="n2", term=term, snapshot_index=1)
    chunks = sent(sender.replica.state.snapshots.streams.on_request(request))

    late.inputs.messages += chunks
    late.turn()

    assert chunks
    assert late.replica.core.leader == "n1"
    assert late.machine.commands == []


def test_a_follower_catches_up_after_the_leader_had_only_an_older_snapshot_to_send(monkeypatch):
    cluster = LocalCluster(snapshot_entries=20, trailing_entries=5, snapshots_retained=1)
    leader, late = cluster.elect(), cluster["n3"]
    cluster.passes = lambda message: "n3" not in (message.source, message.target)
    older = []
    for number in range(45):
        cluster.propose("n1", b"%d" % number)
        older = older or leader.storage.disk.snapshots[:]

    cluster.passes = lambda message: True
    with monkeypatch.context() as patch:  # as while a corrupt newest snapshot is being replaced
        patch.setattr(leader.storage.disk, "snapshots", older)
        cluster.tick(5, only=["n1"])
    assert older[0][0].index < leader.storage.first_index - 1
    cluster.tick(5, only=["n1"])

    assert late.machine.commands == leader.machine.commands
