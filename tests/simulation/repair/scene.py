"""A virtual cluster whose commands are easy to find on its disks, and ways to corrupt them."""

import asyncio
from contextlib import asynccontextmanager, closing

from replog.statemachine import StateMachine
from replog.testing.shell import VirtualCluster
from tests.simulation.disks.support import until

OPTIONS = {"segment_bytes_max": 4096, "snapshot_entries": 0, "snapshot_bytes": 0, "trailing_entries": 0}
UNCACHED = {"cache_bytes": 256}


class Commands(StateMachine):
    """Its state is every command so far."""

    def __init__(self):
        self.applied = b""

    def apply(self, entry):
        self.applied += entry.payload
        return b""

    def query(self, request):
        return self.applied

    def snapshot(self):
        applied = self.applied
        return type("Writer", (), {"write": staticmethod(lambda sink: sink.write(applied))})()

    def restore(self, source):
        self.applied = source.read()


def command(number):
    return b"<command %04d>" % number + b"." * 50


class Scene:
    def __init__(self, cluster):
        self.cluster = cluster
        self.written = 0

    async def roles(self):
        """The leader's name, then the followers'."""
        leader = await self.cluster.leader()
        return leader, *(name for name in self.cluster.names if name != leader)

    async def write(self, count):
        node = self.cluster.nodes[await self.cluster.leader()]
        await node.propose_many([command(self.written + number) for number in range(count)], timeout=30)
        self.written += count
        await asyncio.sleep(0.5)

    async def check_everything_is_served(self, *, may_keep=False):
        """By every running node, also after a restart, and with nothing left to repair."""
        await self.write(1)
        everything = b"".join(map(command, range(self.written)))
        for name, node in self.cluster.nodes.items():
            await until(lambda name=name, node=node: not node.not_ready_reason() and not self.paths(name, ".closed"))
            assert await node.query(b"", timeout=30) == everything
            report = await node.scrub()
            assert (report.is_healthy, report.repairs) == (True, ())
        left = "/salvage" if may_keep else "salvage"
        assert not [path for name in self.cluster.nodes for path in self.paths(name, left)]

    def said(self, name, kind):
        return " ".join(each.text for each in self.cluster.nodes[name].status().repairs if each.kind == kind)

    def paths(self, name, part):
        return [path for path in self.cluster.disks[name].paths() if part in path and not path.endswith(".damaged")]

    def read(self, name, path):
        return bytes(self.cluster.disks[name].inodes[path].content)

    def find(self, name, number):
        """The segment that has a command, and its offset."""
        return next(
            (path, at) for path in self.paths(name, ".wal") if (at := self.read(name, path).find(command(number))) >= 0
        )

    def overwrite(self, name, path, offset, data):
        with closing(self.cluster.disks[name].open(path, writable=True)) as file:
            file.pwrite(data, offset)
            file.sync()

    def truncate(self, name, path, size):
        self.cluster.disks[name].tamper(path, self.read(name, path)[:size])

    def remove(self, name, *paths):
        for path in paths:
            self.cluster.disks[name].tamper(path, None)

    def flip(self, name, number):
        path, at = self.find(name, number)
        self.cluster.disks[name].flip_bits(path, at + 20, 1)

    def flip_snapshot(self, name):
        path = self.paths(name, ".snap")[-1]
        self.cluster.disks[name].flip_bits(path, len(self.read(name, path)) - 5, 1)


@asynccontextmanager
async def scene_with(commands=120, count=3, **options):
    async with VirtualCluster(Commands, count=count, node_options=OPTIONS | options) as cluster:
        await cluster.leader()
        await until(lambda: all(node.status().cluster_version >= 4 for node in cluster.nodes.values()))
        scene = Scene(cluster)
        await scene.write(commands)
        yield scene


_HEAD_BYTES = 45
CORRUPTIONS = {
    "flipped bit": lambda scene, name, path, at: scene.cluster.disks[name].flip_bits(path, at + 20, 1),
    "flipped length": lambda scene, name, path, at: scene.cluster.disks[name].flip_bits(path, at - _HEAD_BYTES + 1, 4),
    "zeroed block": lambda scene, name, path, at: scene.overwrite(name, path, at // 512 * 512, bytes(512)),
    "garbage block": lambda scene, name, path, at: scene.overwrite(name, path, at // 512 * 512, b"\xa7\x13" * 256),
    "segment header": lambda scene, name, path, _: scene.overwrite(name, path, 0, b"\xff" * 16),
    "other encoding": lambda scene, name, path, _: scene.cluster.disks[name].flip_bits(path, 6, 1),
    "truncated segment": lambda scene, name, path, at: scene.truncate(name, path, at),
    "missing segment": lambda scene, name, path, _: scene.remove(name, path),
}
