"""A restored cluster: who may join it, and what the clients of the old one notice."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from functools import partial

import pytest

from replog.errors import IndexUnknown, QueryFailed, SessionExpired, Unavailable
from replog.kv.client import KeyValueClient
from replog.kv.commands import decode_revision, encode_put
from replog.raft.rules.membership import AddLearner
from replog.rpc.etcd import api_pb2 as pb
from replog.storage import quorum_recovery
from replog.testing.shell import run
from replog.testing.shell.running import virtual_loop
from replog.types import LogIndex
from tests.machinery.mutants.planting import Edit, edited
from tests.simulation.disks.support import Never, until
from tests.simulation.gate.entry_points import grpc
from tests.simulation.gate.states import COUNTER, KEY, Scene
from tests.simulation.restore.history import History
from tests.support.sweeps import sweep

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _virtual_wall_clock(monkeypatch):
    monkeypatch.setattr(quorum_recovery, "time_ns", lambda: int((1.8e9 + virtual_loop().time()) * 1e9))


async def back_up(scene):
    await scene.cluster.nodes[scene.leader].take_snapshot()
    await scene.write(3)
    return History.of(scene.cluster.nodes[scene.leader])


async def restore(scene, history, *names, **options):
    """Stop, restore and start these nodes. Each is restored at a different time."""
    cluster = scene.cluster
    names = names or cluster.names
    await asyncio.gather(*(cluster.stop(name) for name in names if name in cluster.nodes))
    for name in names:
        await asyncio.sleep(0.5)
        history.restore(cluster, name, **options)
    await cluster.start(*names)
    if len(names) > 1:
        await until(lambda: {*cluster.leaders()} & {*names})
        (scene.leader,) = {*cluster.leaders()} & {*names}


async def put(scene, value=b""):
    return decode_revision(await scene.cluster.nodes[scene.leader].propose(encode_put(KEY, value)))


async def converged(scene, *names):
    nodes = [scene.cluster.nodes[name] for name in names or scene.cluster.names]
    revision = await put(scene)
    await until(lambda: all(node.state_machine.revision == revision for node in nodes))
    assert len({node.state_machine.state_digest() for node in nodes}) == 1


def refusal(scene, node, peer):
    return scene.cluster.nodes[node].status().peer_errors.get(peer, "")


@pytest.mark.parametrize("seed", sweep(range(3)))
def test_nodes_that_are_restored_at_different_times_agree_on_one_revision(seed):
    async def main():
        async with Scene("store", auto_readmit=True) as scene:
            history = await back_up(scene)
            lost = await put(scene, b"lost")
            first, second, late = scene.cluster.names[seed:] + scene.cluster.names[:seed]
            await scene.cluster.stop()

            await restore(scene, history, first, second)
            async with KeyValueClient(scene.cluster.client()) as store:
                assert await store.get_value(KEY) == b"v" * 200
            assert await put(scene) > lost
            await restore(scene, history, late)

            await converged(scene)
            assert len({node.status().membership.restored_at for node in scene.cluster.nodes.values()}) == 1

    run(main(), seed=seed)


@pytest.mark.long
def test_no_node_serves_the_revision_of_the_backup():
    async def main():
        async with Scene("store", auto_readmit=True) as scene:
            history = await back_up(scene)
            lost = await put(scene)
            await scene.cluster.stop()
            await restore(scene, history, scene.victim)
            await asyncio.sleep(5)
            assert scene.node.not_ready_reason()

            restoring = asyncio.ensure_future(restore(scene, history, scene.leader, scene.third))
            while scene.node.not_ready_reason():
                await asyncio.sleep(0.001)
            assert scene.node.state_machine.revision > lost
            await restoring

    run(main())


@pytest.mark.long
def test_each_restore_of_one_backup_has_higher_revisions_and_another_etcd_cluster_id():
    async def main():
        async with Scene("store", auto_readmit=True) as scene:
            history, revisions, ids = await back_up(scene), [], []
            for again in (True, True, False):
                revisions += [await put(scene) for _ in range(3)]
                for request in (pb.RangeRequest(key=KEY), pb.RangeRequest(key=KEY, range_end=b"z")):
                    response = await grpc("/etcdserverpb.KV/Range", request, scene)
                    ids.append(pb.RangeResponse.FromString(response).header)
                assert ids[-1].cluster_id == ids[-2].cluster_id
                if again:
                    await restore(scene, history)
            assert revisions == sorted(set(revisions))
            assert len({header.cluster_id for header in ids}) == 3

    run(main())


@pytest.mark.long
@pytest.mark.parametrize("was_restored", sweep([False, True]))
def test_an_old_member_with_the_same_name_and_address_is_kept_out(was_restored):
    async def main():
        async with Scene("store", auto_readmit=True) as scene:
            history = await back_up(scene)
            if was_restored:  # from the same backup, so it has the same origin
                await restore(scene, history)
            await scene.write(50)  # its log is longer than the new cluster's will be
            await converged(scene)
            await asyncio.sleep(2)
            old = scene.leader
            new = [name for name in scene.cluster.names if name != old]
            before = scene.cluster.nodes[old].state_machine.revision

            await restore(scene, history, *new)
            await converged(scene, *new)
            await asyncio.sleep(5)

            assert scene.cluster.nodes[old].state_machine.revision == before
            assert ("history" if was_restored else "restored_from") in refusal(scene, scene.leader, old)
            await restore(scene, history, old)  # its name was not bound to the old directory
            await converged(scene)

    run(main())


@pytest.mark.long
def test_a_member_that_is_restored_again_rejoins_with_the_state_of_the_others():
    async def main():
        async with Scene("store", auto_readmit=True) as scene:
            history = await back_up(scene)
            await restore(scene, history)
            await converged(scene)
            await asyncio.sleep(2)

            await restore(scene, history, scene.leader)  # the others have its former last entries
            scene.leader = await scene.cluster.leader()

            await converged(scene)

    run(main())


@pytest.mark.long
def test_a_node_that_is_restored_to_another_point_is_refused():
    async def main():
        async with Scene("store", auto_readmit=True) as scene:
            history = await back_up(scene)
            await scene.cluster.stop()
            await restore(scene, history, "n3")
            await restore(scene, history.upto(history.entries[-2].last_index), "n1", "n2")
            await converged(scene, "n1", "n2")
            await asyncio.sleep(5)

            assert "not restored from the same backup and point" in refusal(scene, "n3", "n1")
            assert "restored_from" in refusal(scene, "n1", "n3")
            with pytest.raises(Unavailable):
                await scene.cluster.nodes["n3"].read_barrier()

    run(main())


def test_a_smaller_cluster_never_dials_the_old_members_and_can_grow_and_recover():
    async def main():
        async with Scene("store", auto_readmit=True) as scene:
            cluster = scene.cluster
            history = await back_up(scene)
            await cluster.stop()
            cluster.config = replace(
                cluster.config, initial_members={"n1": cluster.addresses["n1"]}, checksum_type="crc64"
            )
            await restore(scene, history, "n1")
            scene.leader = await cluster.leader()
            await put(scene)
            assert cluster.nodes["n1"]._endpoints.transport._peers == {}

            cluster.config = replace(cluster.config, initial_members={})
            cluster.disks["n2"].wipe()
            await cluster.start("n2")
            await cluster.nodes["n1"].change_membership([AddLearner(node="n2", address=cluster.addresses["n2"])])
            await converged(scene, "n1", "n2")
            await cluster.restart("n2")
            await converged(scene, "n1", "n2")

            await cluster.stop()
            scene.recover("n1")
            await cluster.start("n1", "n2")
            await until(lambda: "fenced" in cluster.nodes["n2"].not_ready_reason())

    run(main())


def test_a_watch_ends_with_an_error():
    async def main():
        async with Scene("store", auto_readmit=True) as scene, KeyValueClient(scene.cluster.client()) as store:
            history = await back_up(scene)
            watch = store.watch(KEY, since=await put(scene))
            await anext(watch)

            await restore(scene, history)

            with pytest.raises(QueryFailed, match="RevisionCompacted"):
                await asyncio.wait_for(anext(watch), 30)

    run(main())


@pytest.mark.long
def test_fencing_tokens_rise_and_a_subscription_ends_at_each_restore():
    async def main():
        async with Scene("objects") as scene, scene.cluster.client() as client:
            history, tokens = await back_up(scene), []
            for _ in range(2):
                async with client.lock("lock") as lease:
                    tokens.append(lease.token)
                changes = client.changes(COUNTER, since=LogIndex(scene.cluster.nodes[scene.leader].applied_index))
                await scene.write()
                await anext(changes)

                await restore(scene, history)
                await scene.write(30 * len(tokens))  # the log is longer than the lost one

                with pytest.raises(IndexUnknown, match="recovered"):
                    await anext(changes)
            async with client.lock("lock") as lease:
                assert tokens[0] < tokens[1] < lease.token

    run(main())


def test_a_command_in_flight_ends_with_its_session_and_is_not_applied_again():
    async def main():
        async with Scene("store", auto_readmit=True) as scene, scene.cluster.client(timeout=60) as client:
            with scene.cluster.machine("client"):
                await client.propose(encode_put(KEY, b"first"))
                history = await back_up(scene)
                for name in scene.cluster.names:
                    scene.cluster.silence(name, "client")
                in_flight = asyncio.ensure_future(client.propose(encode_put(KEY, b"in flight")))
            await asyncio.sleep(0.1)
            for name in scene.cluster.names:
                scene.cluster.kill(name, power=True)
            assert not in_flight.done()
            scene.cluster.heal()

            await restore(scene, history)

            with pytest.raises(SessionExpired):
                await in_flight
            assert scene.cluster.nodes[scene.leader].state_machine.versions.live(KEY).value == b"v" * 200
            await client.propose(encode_put(KEY, b"next"))

    run(main())


def test_a_client_that_has_seen_a_later_cluster_time_can_write():
    async def main():
        async with Scene("store", auto_readmit=True) as scene, scene.cluster.client() as client:
            history = await back_up(scene)
            client._attempts._sessions.cluster_time = 3_600_000  # as the old cluster reported an hour later

            await restore(scene, history)

            assert decode_revision(await client.propose(encode_put(KEY, b""))) > 10**15

    run(main())


_RESTORE = "replog.storage.restore"
GUARDS = {
    "revisions do not jump": (
        Edit(_RESTORE, "_own_entries", "if not keep_revisions:", "if False:"),
        test_each_restore_of_one_backup_has_higher_revisions_and_another_etcd_cluster_id,
        AssertionError,
    ),
    "sessions survive": (
        Edit(_RESTORE, "_own_entries", ", END_SESSIONS]", "]"),
        test_a_command_in_flight_ends_with_its_session_and_is_not_applied_again,
        pytest.fail.Exception,
    ),
    "nodes write different entries in one term": (
        Edit(_RESTORE, "_own_entries", " + rank * _TERMS_PER_NODE + secrets.randbelow(_TERMS_PER_NODE)", ""),
        partial(test_nodes_that_are_restored_at_different_times_agree_on_one_revision, 0),
        (Never, Unavailable),
    ),
    "the origin is not compared": (
        Edit("replog.replica.admission.own_claims", "OwnClaims.claim", "core.membership.origin", '""'),
        test_a_node_that_is_restored_to_another_point_is_refused,
        Never,
    ),
}


@pytest.mark.parametrize("name", sweep(GUARDS))
def test_a_scenario_finds_the_mutant_of_each_guard(name):
    edit, scenario, failure = GUARDS[name]
    with edited(edit), pytest.raises(failure):
        scenario()
