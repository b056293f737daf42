"""Nodes keep log for an absent member, in proportion to their state."""

import pytest

from replog import StateMachine
from replog.events import EventLogService, protocol
from replog.replica.snapshots import compaction
from replog.statemachine import BytesSnapshot
from replog.testing.shell import VirtualCluster, run
from tests.simulation.events.support import shrink

NODE = {
    "segment_bytes_max": 8192,
    "snapshot_entries": 4,
    "snapshots_retained": 1,
    "trailing_entries": 2,
    "trailing_bytes": 4096,
}
COMMAND = protocol.pack(protocol.Append([("a", bytes(4000))], {}, None))


class Growing(StateMachine):
    data = b""

    def apply(self, entry):
        self.data += entry.payload
        return b""

    def snapshot(self):
        return BytesSnapshot(self.data)

    def restore(self, source):
        self.data = source.read()


def after_an_absence(machine, missed, monkeypatch, **options):
    """The bytes of snapshots that a follower receives, and the others' entries in its absence."""
    received = shrink(monkeypatch)
    monkeypatch.setattr(compaction, "STATE_BYTES_MIN", 1)

    async def main():
        async with VirtualCluster(machine, node_options=NODE | options) as cluster, cluster.client() as client:

            async def write(count):
                for _ in range(count):
                    await client.propose(COMMAND)
                    await cluster.advance(0.02)

            def entries(name):
                storage = cluster.nodes[name]._group.started().replica.storage
                return storage.last_index - storage.first_index + 1

            await write(60)
            leader = await cluster.leader()
            absent, other = sorted(set(cluster.names) - {leader})
            await cluster.stop(absent)
            await cluster.advance(1.2)
            await write(missed)
            kept = max(entries(leader), entries(other))
            await cluster.nodes[leader].transfer_leadership(other)  # a follower has kept the log too
            await cluster.start(absent)
            await cluster.advance(2)
            await write(10)
            assert len({node.status().applied_index for node in cluster.nodes.values()}) == 1
            assert max(map(entries, cluster.names)) < 12
            assert not any(node.status().repairs for node in cluster.nodes.values())
            return received.get(absent, 0), kept

    return run(main())


@pytest.mark.parametrize("machine", [Growing, pytest.param(EventLogService, marks=pytest.mark.long)])
def test_a_short_absence_needs_no_snapshot(machine, monkeypatch):
    received, kept = after_an_absence(machine, 25, monkeypatch)

    assert received == 0
    assert kept >= 25


@pytest.mark.long
def test_a_long_absence_holds_no_log_back(monkeypatch):
    received, kept = after_an_absence(Growing, 100, monkeypatch)

    assert received > 0
    assert kept < 12


@pytest.mark.long
def test_no_trailing_log_means_none(monkeypatch):
    received, kept = after_an_absence(Growing, 25, monkeypatch, trailing_entries=0)

    assert received > 0
    assert kept < 12
