"""Limits are checked before a command is logged, so a log does not depend on them."""

import pytest

from replog import CommandError, CommandFailed
from replog.cluster_version import NEWEST_VERSION
from replog.kv import transactions
from replog.kv.client import KeyValueClient
from replog.kv.commands import Put, Range, Transaction, encode_command, encode_put
from replog.kv.store import KeyValueStore
from replog.replica.unversioned_log import AmbiguousLog
from replog.testing import virtual_time
from replog.testing.shell.cluster import VirtualCluster

pytestmark = pytest.mark.usefixtures("old_versions")

PAID = Put(b"paid", b"yes")
PAST = Range(key=b"a", end=b"b", revision=1)
OVER_A_LIMIT = {
    "past ranges": Transaction([], [*[PAST] * 17, PAID]),
    "operations": Transaction([], [PAID], [Range(key=b"a")] * 5000),
}


async def refusal(way, cluster, transaction):
    payload, leader = encode_command(transaction), await cluster.leader()
    follower = next(node for name, node in cluster.nodes.items() if name != leader)
    async with cluster.client() as client:
        if way == "batch":
            before, refused, after = await client.propose_many([encode_put(b"a", b""), payload, encode_put(b"b", b"")])
            assert int.from_bytes(after, "little") == int.from_bytes(before, "little") + 1
            return refused
        propose = {
            "native client": lambda: KeyValueClient(client).transaction([], transaction.success, transaction.failure),
            "raw propose": lambda: client.propose(payload),
            "leader": lambda: cluster.nodes[leader].propose(payload),
            "submit": lambda: cluster.nodes[leader].submit(payload),
            "follower": lambda: follower.propose(payload),
        }[way]
        with pytest.raises(CommandFailed) as caught:
            await propose()
        return caught.value


@pytest.mark.parametrize("limit", OVER_A_LIMIT)
@virtual_time
async def test_no_way_in_logs_a_command_over_a_limit(limit):
    async with VirtualCluster(KeyValueStore) as cluster:
        for way in ("native client", "raw propose", "batch", "leader", "submit", "follower"):
            error = await refusal(way, cluster, OVER_A_LIMIT[limit])

            assert error.kind == "TooManyOperations", way
            assert "more than" in (error.message if isinstance(error, CommandError) else str(error))
        for disk in cluster.disks.values():
            assert not any(b"paid" in (file := disk.open(path)).pread(file.size(), 0) for path in disk.paths())


@pytest.mark.parametrize(("written_with", "replayed_with"), [(17, 2), (16, 100)], ids=["lowered", "raised"])
@virtual_time
async def test_a_log_replays_the_same_after_a_limit_has_changed(written_with, replayed_with, monkeypatch):
    cluster, states = VirtualCluster(KeyValueStore, count=1), []
    for limit in (written_with, replayed_with):
        monkeypatch.setattr(transactions, "PAST_RANGES_MAX", limit)
        async with cluster:
            node = cluster.nodes["n1"]
            if not states:
                await node.propose_many([encode_command(OVER_A_LIMIT["past ranges"]), encode_put(b"z", b"")])
            await node.read_barrier()
            states.append((node.state_machine.revision, node.state_machine.versions.live(b"paid") is not None))

    assert states == [(3, True) if written_with == 17 else (2, False)] * 2


async def log_of_version_2(transaction, *, snapshot=False):
    cluster = VirtualCluster(KeyValueStore, count=1, node_options={"cluster_version_max": 2})
    async with cluster:
        refused, _ = await cluster.nodes["n1"].propose_many([encode_command(transaction), encode_put(b"z", b"")])
        assert refused.kind == "TooManyOperations"
        if snapshot:
            await cluster.nodes["n1"].take_snapshot()
    del cluster._node_options["cluster_version_max"]
    return cluster


async def assert_it_stays_refused(cluster):
    async with cluster:
        await cluster.nodes["n1"].read_barrier()
        store = cluster.nodes["n1"].state_machine
        assert (store.cluster_version, store.revision, store.versions.live(b"paid")) == (NEWEST_VERSION, 2, None)


@pytest.mark.parametrize("limit", OVER_A_LIMIT)
@virtual_time
async def test_a_write_that_earlier_builds_applied_and_version_2_refuses_is_not_guessed(limit):
    cluster = await log_of_version_2(OVER_A_LIMIT[limit])

    with pytest.raises(AmbiguousLog, match=r"log entry \d is ambiguous.*assume_version_2_log.*snapshot take"):
        await cluster.start()

    assert cluster.disks["n1"].open("data/hard_state").pread(6, 0) == b"RPHS\3\0", "the old build must still open it"
    cluster._node_options["assume_version_2_log"] = True
    await assert_it_stays_refused(cluster)
    del cluster._node_options["assume_version_2_log"]
    await assert_it_stays_refused(cluster)


@pytest.mark.parametrize(
    ("transaction", "snapshot"),
    [
        (Transaction([], [PAST] * 17), False),
        (Transaction([], [*[PAST] * 17, PAID, PAID]), False),
        (OVER_A_LIMIT["past ranges"], True),
    ],
    ids=["it only reads", "every build refuses it", "a snapshot covers it"],
)
@virtual_time
async def test_a_log_whose_state_is_the_same_under_both_rules_opens(transaction, snapshot):
    await assert_it_stays_refused(await log_of_version_2(transaction, snapshot=snapshot))
