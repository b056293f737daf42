"""Writes the fixtures of data format 1 with the code of commit 37cadf2.

    git worktree add /tmp/format-1 37cadf2
    PYTHONPATH=/tmp/format-1 python generate.py EMPTY_DIRECTORY

That commit also needs `grpcio-health-checking`. The committed fixtures are frozen: run this to see
how they were made, or to add one, but do not replace them.

    wal/                 a stand-alone log
    kv/n1, n2, n3        a killed key-value cluster. The snapshots are at different indexes;
                         n3 is far behind; the log of n1 ends in an uncommitted entry
    custom/, counter/    single nodes with an application's state machine, and the `counter` app
    kv.snap, custom.snap exported snapshots
    expected.json        what the old code answered
"""

# ruff: noqa: I001 - the modules of that commit are not those of this checkout
import asyncio
import json
import random
import shutil
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

import grpc

import replog
from cluster import commands
from cluster.counter import CommandCounter
from cluster.kv import KeyValueStore
from replog import BytesSnapshot, ClusterConfig, Node, NodeConfig, ReplogError, StateMachine, wal
from replog.raft.membership import AddLearner, RemoveNode

SMALL = {"segment_bytes_max": 4096, "preallocate": False, "log_tail_entries": 0, "direct_port": -1}
KEYS = [
    b"a",
    b"greeting",
    b"\0",
    b"\xff\xfe",
    "k\u00e9y".encode(),
    b"k" * 255,
    b"k" * 256,
    *(b"key/%d" % n for n in range(12)),
]
INVALID = [
    b"",
    b"\x01",
    b"\x01\x00\x00value",  # an empty key
    b"\x01\x01\x10" + b"k" * 4097,  # a key over the old limit
    b"\x01\x03keyvalue",  # a valid put in format 2
    b"\x02\x01\x00ax",
    b"\x03\x01\x00avalue",  # a valid long put in format 2
    b"\x03\x01\x00a\x07" + bytes(12),
    b"\x03\x01\x00a\x02" + bytes(8) + b"\xff\x00\x00\x00",
    b"\x09\x01\x00a",
]


class Journal(StateMachine):
    """Keeps every entry. Its snapshots begin like a session table of format 2."""

    def __init__(self):
        self.entries = []

    def apply(self, entry):
        if entry.payload == b"refuse":
            raise ValueError("refused")
        self.entries.append([entry.index, entry.term, entry.payload.hex()])
        return b"%d" % len(self.entries)

    def snapshot(self):
        return BytesSnapshot(b"RSES\x01\x00\x00\x00" + json.dumps(self.entries).encode())

    def restore(self, source):
        self.entries = json.loads(source.read()[8:])


class RecordingStore(KeyValueStore):
    def __init__(self, results):
        super().__init__()
        self.results = results

    def apply_batch(self, first_index, term, payloads):
        results = super().apply_batch(first_index, term, payloads)
        for index, result in enumerate(results, first_index):
            self.results[index] = result.hex() if isinstance(result, bytes) else f"{result.kind}: {result.message}"
        return results


def items_of(store):
    page = commands.decode_page(store.query(commands.encode_scan(commands.Scan(b""))))
    return {"revision": page.applied, "items": [[i.key.hex(), i.revision, i.value.hex()] for i in page.items]}


def random_command(chance, store):
    key, value = chance.choice(KEYS), chance.randbytes(chance.choice((0, 1, 8, 40)))
    found = commands.decode_found(store.query(commands.encode_get(key)), key)
    kind = chance.choice(("put", "put", "delete", "cas", "cas"))
    if kind != "cas":
        return commands.encode_put(key, value) if kind == "put" else commands.encode_delete(key)
    revision, expected = (found.revision, found.value) if found and chance.random() < 0.6 else (0, b"")
    expectation = chance.choice(list(commands.Expectation))
    return commands.encode_cas(commands.CompareAndSet(key, value, expectation, revision, expected))


def resolve_locally(names):
    """The fixtures record the addresses n1:7000 and so on; here they lead to free local ports."""
    local = {}
    for name in names:
        with socket.socket() as probe:
            probe.bind(("127.0.0.1", 0))
            local[name] = f"127.0.0.1:{probe.getsockname()[1]}"
    connect = grpc.aio.insecure_channel
    grpc.aio.insecure_channel = lambda target, *more, **options: connect(local[target.split(":")[0]], *more, **options)
    return local


async def kill(node, target):
    """Keep the directory as a killed process leaves it."""
    shutil.copytree(node.config.data_dir, target, ignore=shutil.ignore_patterns("lock", "prepared.tmp"))
    await node.stop()


async def catch_up(leader, *followers):
    while any(node.status().applied_index < leader.status().applied_index for node in followers):
        await asyncio.sleep(0.01)


async def key_value_cluster(out, work):
    names, results, chance = ("n1", "n2", "n3"), {}, random.Random(1)
    local = resolve_locally((*names, "n4"))
    cluster = ClusterConfig(cluster_id="format-1", initial_members={name: f"{name}:7000" for name in names})
    n1, n2, n3 = nodes = [
        Node(
            cluster,
            NodeConfig(
                node_id=name,
                data_dir=f"{work}/{name}",
                bind_address=local[name],
                advertise_address=f"{name}:7000",
                **SMALL,
            ),
            RecordingStore(results),
        )
        for name in names
    ]

    async def write(count):
        for _ in range(count):
            await n1.propose(random_command(chance, n1.state_machine))

    async def lead(node):
        await node.read_barrier()
        while not node.is_leader:
            await next(each for each in nodes if each.is_leader).transfer_leadership(node.config.node_id)
            await node.read_barrier()

    for node in nodes:
        await node.start()
    await lead(n1)
    await write(20)
    await catch_up(n1, n3)
    await n3.take_snapshot()
    await lead(n2)
    await write(20)
    await lead(n1)
    await n1.change_membership([AddLearner(node="n4", address="n4:7000", stays=True)])
    await write(10)
    await n1.change_membership([RemoveNode(node="n4")])
    await catch_up(n1, n2, n3)
    await n2.take_snapshot()
    await kill(n3, out / "kv/n3")
    await n1.propose(commands.encode_put(b"K" * 4096, b"the longest key"))
    await write(40)
    await n1.take_snapshot()
    await n1.propose_many(INVALID)
    await write(40)
    await n1.take_snapshot()
    exported = items_of(n1.state_machine)
    await write(40)
    await n1.propose_many([commands.encode_put(b"gone", b"soon"), commands.encode_delete(b"gone")])
    await catch_up(n1, n2)
    committed = items_of(n1.state_machine)
    n2_status = n2.status()
    await kill(n2, out / "kv/n2")
    assert n1.status().last_index == n2_status.last_index
    try:
        await n1.propose(commands.encode_put(b"uncommitted", b"only on n1"), timeout=0.3)
    except ReplogError:
        assert n1.status().last_index == n2_status.last_index + 1
    await kill(n1, out / "kv/n1")
    return {"committed": committed, "exported": exported, "results": results}


async def single_node(out, work, name, make, **encoding):
    cluster = ClusterConfig(cluster_id="format-1", initial_members={"n1": "n1:7000"}, **encoding)
    config = NodeConfig(node_id="n1", data_dir=f"{work}/{name}", advertise_address="n1:7000", **SMALL)
    payloads = [b"", b"refuse", commands.encode_put(b"looks like", b"a put"), bytes(range(256))]
    for run in range(3):  # three terms
        async with Node(cluster, config, make()) as node:
            await node.propose_many([*payloads, b"run %d" % run])
            if run == 1:
                await node.take_snapshot()
    shutil.copytree(config.data_dir, out / name, ignore=shutil.ignore_patterns("lock"))
    return node.state_machine


def stand_alone_log(directory):
    options = wal.WalOptions(
        length_encoding=wal.LengthEncoding.UVARINT, segment_bytes_max=256, preallocate_bytes=0, prepare_next=False
    )
    wal.create(directory, options)
    with wal.open(directory, options) as log:
        for number in range(40):
            log.append(b"entry %d " % number * (number % 5))
        log.truncate_before(20)
    return [[sequence, data.hex()] for sequence, data in wal.Reader(directory)]


def export(directory, file):
    with tempfile.TemporaryDirectory() as work:
        copy = shutil.copytree(directory, f"{work}/copy")
        program = "from replog.cli.main import main; main()"
        subprocess.run([sys.executable, "-c", program, "snapshot", "export", copy, str(file)], check=True, cwd=work)


async def main(out):
    assert not hasattr(replog.EntryKind, "SYSTEM"), "this is not the code of commit 37cadf2"
    with tempfile.TemporaryDirectory() as work:
        small_entries = {"length_encoding": "uint16", "checksum_type": "crc64", "entry_bytes_max": 32768}
        expected = {
            "wal": stand_alone_log(str(out / "wal")),
            "custom": (await single_node(out, work, "custom", Journal, **small_entries)).entries,
            "counter": (await single_node(out, work, "counter", CommandCounter, length_encoding="uvarint")).count,
            "kv": await key_value_cluster(out, work),
        }
    export(out / "kv/n1", out / "kv.snap")
    export(out / "custom", out / "custom.snap")
    (out / "expected.json").write_text(json.dumps(expected) + "\n")


if __name__ == "__main__":
    asyncio.run(main(Path(sys.argv[1]).resolve()))
