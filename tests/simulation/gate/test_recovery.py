"""After a recovery no revision or fencing token is used again, and older watches end."""

from __future__ import annotations

import asyncio
from copy import deepcopy
from dataclasses import replace

import pytest

from replog.errors import IndexUnknown, QueryFailed
from replog.kv.client import KeyValueClient
from replog.kv.commands import decode_revision, encode_put
from replog.objects.machine import ObjectMachine
from replog.objects.recipes.queue import Queue
from replog.raft.rules.membership import AddLearner
from replog.rpc.etcd import api_pb2 as pb
from replog.statemachine import beyond_loss
from replog.storage import quorum_recovery
from replog.testing.shell import run
from replog.testing.shell.running import virtual_loop
from replog.types import LogIndex
from tests.simulation.disks.support import until
from tests.simulation.gate.entry_points import grpc_call
from tests.simulation.gate.states import COUNTER, KEY, Scene

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("old_versions")]


@pytest.fixture(autouse=True)
def _virtual_wall_clock(monkeypatch):
    monkeypatch.setattr(quorum_recovery, "time_ns", lambda: int((1.8e9 + virtual_loop().time()) * 1e9))


async def recover_victim(scene):
    """Lose all that the others have committed since the victim was isolated."""
    await scene.cluster.stop()
    scene.cluster.heal()
    scene.recover(scene.victim)
    await scene.cluster.start(scene.victim)
    scene.leader = await scene.cluster.leader()


async def put(scene):
    return decode_revision(await scene.cluster.nodes[scene.leader].propose(encode_put(KEY, b"")))


@pytest.mark.parametrize("version", [2, 3])
def test_revisions_go_on_above_the_lost_ones_and_watches_end(version):
    async def main():
        async with Scene("store", cluster_version_max=version) as scene:
            assert scene.node.state_machine.cluster_version == version
            scene.isolate()
            async with KeyValueClient(scene.cluster.client()) as store:
                watch = store.watch(KEY, since=await put(scene) + 1)
                await scene.write(20)
                for _ in range(20):
                    lost = (await anext(watch)).revision

                await recover_victim(scene)

                assert await store.get_value(KEY) == b"v" * 200
                assert await put(scene) > lost
                with pytest.raises(QueryFailed, match="RevisionCompacted"):
                    await asyncio.wait_for(anext(watch), 30)
            request = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=KEY, start_revision=lost + 1))
            await etcd_watch_is_cancelled(scene, request)

    run(main())


async def etcd_watch_is_cancelled(scene, request):
    async with grpc_call(scene, "/etcdserverpb.Watch/Watch") as call:
        await call.write(request.SerializeToString())
        created, ended = [pb.WatchResponse.FromString(await call.read()) for _ in range(2)]
        assert (created.created, ended.canceled) == (True, True)
        assert ended.compact_revision > request.create_request.start_revision
        return
    pytest.fail("the stream has failed")


def test_a_second_recovery_from_the_same_backup_does_not_repeat_the_revisions_of_the_first():
    async def main():
        async with Scene("store") as scene:
            await scene.cluster.stop()
            backup, revisions = deepcopy(scene.cluster.disks[scene.victim]), []
            for _ in range(2):
                scene.cluster.disks[scene.victim] = deepcopy(backup)
                await recover_victim(scene)
                revisions += [await put(scene) for _ in range(5)]
                await scene.cluster.stop()
            assert revisions == sorted(set(revisions))

    run(main())


def test_a_restart_a_snapshot_and_a_new_member_keep_the_revision_of_the_recovery():
    async def main():
        async with Scene("store") as scene:
            await recover_victim(scene)
            await scene.node.read_barrier()
            revision = scene.node.state_machine.revision
            for takes_snapshot in (False, True):
                if takes_snapshot:
                    await scene.node.take_snapshot()
                await scene.cluster.restart(scene.victim)
                await scene.node.read_barrier()
                assert scene.node.state_machine.revision == revision
            cluster, new = scene.cluster, scene.third
            cluster.config = replace(cluster.config, initial_members={})
            cluster.disks[new].wipe()
            await cluster.start(new)
            await scene.node.change_membership([AddLearner(node=new, address=cluster.addresses[new])])
            await until(lambda: not cluster.nodes[new].not_ready_reason())
            assert cluster.nodes[new].state_machine.revision == revision

    run(main())


def test_fencing_tokens_go_on_above_the_lost_ones_and_a_change_feed_ends():
    async def main():
        async with Scene("objects") as scene, scene.cluster.client([scene.cluster.addresses[scene.leader]]) as client:
            scene.isolate()
            changes = client.changes(COUNTER, since=LogIndex(scene.node.applied_index))
            for _ in range(3):
                async with client.lock("lock") as lease:
                    lost = lease.token
            await scene.write()
            await anext(changes)

            await recover_victim(scene)
            await scene.write(30)  # the log is longer than the lost one

            async with scene.node.lock("lock") as lease:
                assert lease.token > lost
            with pytest.raises(IndexUnknown, match="recovered"):
                await anext(changes)

    run(main())


def test_job_numbers_go_on_above_the_lost_ones():
    jobs = Queue[str]()

    ObjectMachine(jobs).after_recovery(1_000)

    assert jobs.last_number == 1_000


def test_a_counter_that_is_ahead_of_the_clock_still_jumps():
    assert beyond_loss(5_000, 1_000) > 5_000 + 10**12
