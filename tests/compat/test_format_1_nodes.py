"""Nodes start on directories of format 1, hold what the old code held, and continue."""

from __future__ import annotations

import asyncio
import io
import logging
import struct

import pytest

from replog import wal
from replog.errors import HistoryCompacted, SnapshotCorrupt
from replog.kv.client import KeyValueClient
from replog.kv.commands import Changes, encode_put
from replog.kv.store import KeyValueStore
from replog.server.counter import CommandCounter
from replog.storage import format_1
from replog.testing import virtual_time
from replog.testing.shell.cluster import VirtualCluster
from replog.types import CommandError, LogIndex
from tests.compat.format_1 import CLUSTER_ID, ENCODINGS, EXPECTED, FIXTURES, Journal, copy, items_of, load

KV = EXPECTED["kv"]


def old_cluster(make, fixtures, cluster_options=None, **node_options):
    options = {"cluster_id": CLUSTER_ID, "state_digest_entries": 8, **(cluster_options or {})}
    cluster = VirtualCluster(make, count=len(fixtures), cluster_options=options, node_options=node_options)
    for disk, name in zip(cluster.disks.values(), fixtures, strict=True):
        load(disk, name)
    return cluster


async def caught_up(cluster):
    for node in cluster.nodes.values():
        await node.read_barrier(timeout=30)
    return [node.state_machine for node in cluster.nodes.values()]


def state_of(store):
    """All that a client or a later command can tell."""
    items = [version.item for version in store.versions.between(b"\0", b"\0")]
    changes = store.find(Changes(b"\0", b"\0", since=store.versions.compacted))
    return items, changes, store.versions.compacted, store.history, store.state_digest()


@pytest.mark.long
@pytest.mark.parametrize("snapshot_entries", [0, 7], ids=["no new snapshots", "snapshots while replaying"])
@pytest.mark.parametrize("leader", ["n1", "n2"])
@virtual_time
async def test_a_key_value_cluster_keeps_its_keys_and_revisions_and_agrees(leader, snapshot_entries, caplog):
    """n3 is behind: n1 sends it an old snapshot, n2 old entries. Only n1 has the last put."""
    cluster = old_cluster(KeyValueStore, ["kv/n1", "kv/n2", "kv/n3"], snapshot_entries=snapshot_entries)
    revision, expected = KV["committed"]["revision"], KV["committed"]["items"]
    if leader == "n1":
        revision += 1
        expected = sorted([*expected, [b"uncommitted".hex(), revision, b"only on n1".hex()]])

    await cluster.start(leader, "n3")
    assert await cluster.leader() == leader
    await caught_up(cluster)
    await cluster.start("n2" if leader == "n1" else "n1")

    stores = await caught_up(cluster)
    assert [(store.revision, items_of(store)) for store in stores] == [(revision, expected)] * 3
    assert state_of(stores[0]) == state_of(stores[1]) == state_of(stores[2])
    async with KeyValueClient(cluster.client()) as client:
        key, written, _ = expected[0]
        assert (await client.compare_and_set(bytes.fromhex(key), b"new", written)).swapped
        assert [await client.put(b"after", b"%d" % n) for n in range(20)] == list(range(revision + 2, revision + 22))
    before = state_of((await caught_up(cluster))[0])
    for name in cluster.names:
        cluster.kill(name, power=True)
    await cluster.start()
    assert [state_of(store) for store in await caught_up(cluster)] == [before] * 3
    await cluster.stop()
    assert caplog.text.count("migrated from data format 1") == 3
    assert [record for record in caplog.records if record.levelno >= logging.ERROR or "diverge" in record.message] == []


def old_commands():
    """Of the log of n2, which is complete, with their indexes."""
    entries = wal.Reader(str(FIXTURES / "kv/n2/wal"))
    return [(index, data[format_1.ENTRY_HEAD_BYTES :]) for index, data in entries if data[16] == 1]


def old_body(name):
    data = (FIXTURES / name).read_bytes()
    return data[data.index(b"RKV1") :]


def test_old_commands_have_the_results_and_errors_that_they_had():
    store = KeyValueStore()

    results = {str(index): store._apply_format_1(index, [payload])[0] for index, payload in old_commands()}

    assert {
        index: f"{result.kind}: {result.message}" if isinstance(result, CommandError) else result.hex()
        for index, result in results.items()
    } == KV["results"]


@pytest.mark.parametrize("path", sorted(FIXTURES.glob("kv/*/snapshots/*")), ids=lambda path: path.name)
def test_an_old_snapshot_and_the_commands_before_it_give_the_same_state(path):
    restored, replayed = KeyValueStore(), KeyValueStore()

    restored.restore(io.BytesIO(old_body(path)))
    for index, payload in old_commands():
        if index <= int(path.name[:20]):
            replayed._apply_format_1(index, [payload])

    assert state_of(restored) == state_of(replayed)


def test_replaying_overwrites_keeps_memory_bounded():
    store, puts = KeyValueStore(), [b"\x01\x01\x00kvalue"] * 500

    for first in range(2, 20_000, len(puts)):
        store._apply_format_1(first, puts)

    assert len(store.versions.log) < 10_000


ITEM = struct.pack("<HIQ", 1, 1, 5) + b"kv"


@pytest.mark.parametrize(
    ("applied", "count", "items", "reason"),
    [
        (9, 2, ITEM, "truncated"),
        (9, 1, ITEM + b"x", "trailing"),
        (9, 2, ITEM * 2, "distinct"),
        (4, 1, ITEM, "revision 5"),
    ],
)
def test_a_malformed_old_snapshot_is_refused_and_the_state_is_kept(applied, count, items, reason):
    store = KeyValueStore()
    store.apply_batch(1, 1, 1, [encode_put(b"kept", b"")])

    with pytest.raises(SnapshotCorrupt, match=reason):
        store.restore(io.BytesIO(b"RKV1" + struct.pack("<IQQ", 0, applied, count) + items))

    assert items_of(store) == [[b"kept".hex(), 2, ""]]


@virtual_time
async def test_old_key_value_commands_are_not_given_to_subscribers_of_the_log():
    cluster = old_cluster(KeyValueStore, ["kv/n1", "kv/n2", "kv/n3"])
    await cluster.start()
    await caught_up(cluster)

    with pytest.raises(HistoryCompacted):
        await anext(aiter(cluster.nodes["n2"].changes(since=LogIndex(100))))

    await cluster.stop()


@virtual_time
async def test_an_application_gets_its_own_entries_and_snapshot_back():
    cluster = old_cluster(Journal, ["custom"], ENCODINGS["custom"])
    await cluster.start()

    (journal,) = await caught_up(cluster)
    assert journal.entries == EXPECTED["custom"]
    assert journal.terms_begun == [4], "a node with a later snapshot could not repeat the calls for old terms"
    index, _, payload = journal.entries[-1]
    change = await asyncio.wait_for(anext(aiter(cluster.nodes["n1"].changes(since=LogIndex(index - 1)))), 5)
    assert (change.index, change.command.hex()) == (index, payload)
    for snapshot in (False, True):
        await cluster.nodes["n1"].propose(b"more")
        if snapshot:
            await cluster.nodes["n1"].take_snapshot()
        await cluster.restart("n1")
        assert (await caught_up(cluster))[0].entries == journal.entries
        (journal,) = await caught_up(cluster)
    assert len(journal.entries) == len(EXPECTED["custom"]) + 2
    await cluster.stop()


@virtual_time
async def test_a_durable_application_gets_only_the_entries_that_it_lacks():
    class Durable(Journal):
        def durable_index(self):
            return EXPECTED["custom"][-3][0]

    cluster = old_cluster(Durable, ["custom"], ENCODINGS["custom"])
    await cluster.start()

    assert (await caught_up(cluster))[0].entries == EXPECTED["custom"][-2:]
    await cluster.stop()


@virtual_time
async def test_the_counter_continues():
    cluster = old_cluster(CommandCounter, ["counter"], ENCODINGS["counter"])
    await cluster.start()

    assert await cluster.nodes["n1"].propose(b"", timeout=30) == struct.pack("<Q", EXPECTED["counter"] + 1)

    await cluster.restart("n1")
    assert (await caught_up(cluster))[0].count == EXPECTED["counter"] + 1
    await cluster.stop()


@virtual_time
async def test_starting_with_the_wrong_state_machine_loses_nothing():
    machines = [Journal(), KeyValueStore()]
    cluster = old_cluster(machines.pop, ["custom"], ENCODINGS["custom"])

    with pytest.raises(SnapshotCorrupt, match="another state machine"):
        await cluster.start()
    await cluster.start()

    assert (await caught_up(cluster))[0].entries == EXPECTED["custom"]
    await cluster.stop()


def test_a_stand_alone_log_opens_and_continues(tmp_path):
    directory = str(copy("wal", tmp_path / "wal"))

    with wal.open(directory) as log:
        log.append(b"more")

    assert [[sequence, data.hex()] for sequence, data in wal.Reader(directory)] == [
        *EXPECTED["wal"],
        [40, b"more".hex()],
    ]
