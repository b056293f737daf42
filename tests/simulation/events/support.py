"""Event log clusters whose segments and Raft logs are small, and ways to look at their files."""

import asyncio
from contextlib import asynccontextmanager
from pathlib import Path
from random import Random

from replog.events import EventLog, EventLogService, segments, store
from replog.replica.messages import FileReply, SnapshotChunk
from replog.replica.replica import Replica
from replog.testing.shell import VirtualCluster

SEGMENT = 16_384
NODE = {
    "segment_bytes_max": 8192,
    "trailing_entries": 0,
    "trailing_bytes": 0,
    "snapshots_retained": 1,
    "snapshot_chunk_bytes": 4096,
    "snapshot_chunks_in_flight": 2,
    "scrub_interval_seconds": 0,
}


def shrink(monkeypatch):
    """Returns the bytes of snapshots and files that each node has received, as they grow."""
    monkeypatch.setattr(segments, "SEGMENT_BYTES", SEGMENT)
    monkeypatch.setattr(store, "BUFFER_BYTES", 8000)
    received, dispatch = {}, Replica._dispatch

    def counting(self, message):
        if isinstance(message, FileReply | SnapshotChunk):
            received[message.target] = received.get(message.target, 0) + len(message.data)
        return dispatch(self, message)

    monkeypatch.setattr(Replica, "_dispatch", counting)
    return received


class Log:
    """A cluster, and the data of all records that it has acknowledged."""

    def __init__(self, cluster, client):
        self.cluster, self.events, self.written = cluster, EventLog(client), []
        self._random = Random(1)

    async def fill(self, segment_count):
        for _ in range(round(segment_count * 4)):
            batch = [(f"s{self._random.randrange(9)}", self._random.randbytes(1000)) for _ in range(4)]
            await self.events.append_batch(batch)
            self.written += [data for _, data in batch]
            await asyncio.sleep(0.02)

    async def followers(self):
        leader = await self.cluster.leader()
        return [name for name in self.cluster.nodes if name != leader]

    def files(self, name):
        return sorted(Path(self.cluster.state_directory(name)).glob("events-*/records/*.wal"))

    def pool(self, name):
        return sorted(Path(f"{self.cluster.state_directory(name)}.files").glob("*"))

    def repairs(self, name):
        return [each.kind for each in self.cluster.nodes[name].status().repairs]

    async def catch_up(self, name):
        index = self.cluster.nodes[await self.cluster.leader()].status().applied_index
        async with asyncio.timeout(60):
            node = self.cluster.nodes[name]
            while node.status().applied_index < index or node._group.started().replica.refusal():
                await asyncio.sleep(0.05)

    async def check(self, *names):
        """Each node, by default every one, has all retained records and their versions itself."""
        first = (await self.events.info()).first_position
        versions = [each async for each in self.events.streams()]
        for name in names or tuple(self.cluster.nodes):
            await self.catch_up(name)
            own = EventLog(self.cluster.nodes[name])
            assert [each.data async for each in own.read()] == self.written[first - 1 :]
            assert [each async for each in own.streams()] == versions
            by_stream = [record.data for stream, _ in versions async for record in own.read(stream)]
            assert sorted(by_stream) == sorted(self.written[first - 1 :])
            assert not self.cluster.nodes[name].status().divergences


@asynccontextmanager
async def event_log(machine=EventLogService, count=3, **options):
    cluster = VirtualCluster(machine, count=count, node_options=NODE | options)
    async with cluster, cluster.client(timeout=30) as client:
        await cluster.leader()
        await cluster.advance(0.5)
        yield Log(cluster, client)


def flip(path, offset):
    with open(path, "r+b") as file:
        file.seek(offset)
        byte = file.read(1)[0]
        file.seek(offset)
        file.write(bytes([byte ^ 1]))
