"""A diverged node receives a snapshot that is corrupt on its disk, so two repairs need another."""

import asyncio
import zlib
from contextlib import asynccontextmanager

import pytest

from replog.replica.messages import AuditReport, SnapshotChunk
from replog.replica.snapshots.requester import SnapshotRequester
from replog.testing.shell import VirtualCluster
from tests.machinery.mutants.planting import edit, edited
from tests.simulation.disks.support import until, virtual
from tests.simulation.repair.scene import OPTIONS, Commands, Scene


class Digested(Commands):
    def state_digest(self):
        return b"%d" % zlib.crc32(self.applied)


class Victim:
    """A follower that `drops` some messages, and whose disk `spoils` some snapshots."""

    def __init__(self, scene, name):
        self.scene, self.name = scene, name
        self.drops = lambda _message: False
        self.spoils = lambda: len(self.donors) == 1
        self.donors = []
        """The sender of each complete snapshot."""
        replica = scene.cluster.nodes[name]._group.owner.replica
        self.repair, self.corruption = replica.state.repair, replica.corruption
        disk = scene.cluster.disks[name]
        self._dispatch, replica._dispatch = replica._dispatch, self._filter
        self._rename, disk.rename = disk.rename, self._publish

    def _filter(self, message):
        if self.drops(message):
            return ()
        if isinstance(message, SnapshotChunk):
            self._sender = message.source
        return self._dispatch(message)

    def _publish(self, source, target):
        self._rename(source, target)
        if source.endswith(".part"):
            self.donors.append(self._sender)
            if self.spoils():
                disk = self.scene.cluster.disks[self.name]
                disk.flip_bits(target, disk.size(target) - 5, 1)

    async def break_both(self):
        self.scene.cluster.nodes[self.name].state_machine.applied += b"wrong"
        await until(lambda: self.corruption.is_active)
        assert self.repair.wrong_since is not None

    async def recover_under_load(self, seconds):
        """The state grows, so no two snapshots are the same."""
        for _ in range(2 * seconds):
            await self.scene.write(1)
            if self.repair.repaired:
                break
        assert self.repair.repaired == 1, f"not repaired by {self.donors}"
        await self.scene.check_everything_is_served()


@asynccontextmanager
async def victim_among(count, *, bytes_per_second):
    options = OPTIONS | {"snapshot_chunk_bytes": 1024, "snapshot_bytes_per_second": bytes_per_second}
    async with VirtualCluster(Digested, count=count, node_options=options) as cluster:
        scene = Scene(cluster)
        await scene.write(120)
        await asyncio.sleep(1)
        yield Victim(scene, (await scene.roles())[-1])


@pytest.mark.long
@virtual
async def test_the_two_repairs_share_one_slow_transfer():
    async with victim_among(3, bytes_per_second=1024) as victim:
        await victim.break_both()

        await victim.recover_under_load(30)


@pytest.mark.long
@virtual
async def test_a_donor_whose_snapshots_are_all_corrupt_is_replaced():
    async with victim_among(3, bytes_per_second=0) as victim:
        victim.spoils = lambda: victim.donors[-1] == victim.donors[0]
        await victim.break_both()

        await victim.recover_under_load(15)


@pytest.mark.long
@virtual
async def test_a_peer_outside_the_majority_is_not_asked():
    async with victim_among(5, bytes_per_second=4096) as victim:
        outsider = victim.scene.cluster.names[0]
        victim.drops = lambda message: message.source == outsider and isinstance(message, AuditReport)
        await victim.break_both()
        assert outsider not in victim.repair.donors

        await victim.recover_under_load(15)

        streams = victim.scene.cluster.nodes[outsider]._group.owner.replica.state.snapshots.streams
        assert not streams.chunks_sent, "unsafe: an unverified donor"


@pytest.mark.long
@virtual
async def test_both_repairs_give_way_to_a_leader_that_is_not_a_donor():
    async with victim_among(5, bytes_per_second=2048) as victim:
        scene, cluster = victim.scene, victim.scene.cluster
        leader = await cluster.leader()
        victim.drops = lambda message: message.source == leader and isinstance(message, AuditReport)
        await victim.break_both()
        assert leader not in victim.repair.donors
        cluster.cut(victim.name)
        await asyncio.sleep(5)  # until the connections have ended
        for _ in range(2):
            await scene.write(80)
            await cluster.nodes[leader].take_snapshot()
        assert cluster.nodes[leader].status().first_index > cluster.nodes[victim.name].status().last_index + 1
        cluster.heal()

        await victim.recover_under_load(20)

        assert victim.donors[-1] == leader


SECOND_REQUESTER = (
    edit(SnapshotRequester.want, "not self._divergence.donors", "True"),
    edit(
        SnapshotRequester.want,
        "self._request(",
        "vars(self).setdefault('second', SnapshotRequester(self._node_id, self._core, self._divergence))._request(",
    ),
)


@pytest.mark.long
@pytest.mark.parametrize(
    ("test", "symptom"),
    [
        (test_a_peer_outside_the_majority_is_not_asked, "unsafe|not repaired"),
        pytest.param(test_the_two_repairs_share_one_slow_transfer, "not repaired", marks=pytest.mark.long),
    ],
)
def test_repairs_that_each_choose_a_donor_are_detected(test, symptom):
    with edited(*SECOND_REQUESTER), pytest.raises(AssertionError, match=symptom):
        test()
