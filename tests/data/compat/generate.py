"""Writes the fixtures of one data format, with the release that is on the import path.

    git worktree add /tmp/format-2 62e0f62
    PYTHONPATH=/tmp/format-2 python tests/data/compat/generate.py tests/data/compat/format-2
    python tests/data/compat/generate.py tests/data/compat/format-3

The fixtures of a released format are frozen: do not replace them. Nodes run on virtual disks, so
that their addresses are the same everywhere, and are killed at the end.

    wal/                 a stand-alone log
    kv/n1, n2, n3        a key-value cluster with leases, users and history. n3 is far behind
    custom/n1            an application's own state machine
    objects/n1           replicated objects, a queue and locks; recovered from a lost quorum
    kv.snap              an exported snapshot
    expected.json        what that release answered
    golden.json          what it made of the logs in `golden.py`
"""

import json
import shutil
import sys
from pathlib import Path

from replog import BytesSnapshot, NodeConfig, Replicated, StateMachine, command, named, query, wal
from replog.kv import commands
from replog.kv.commands import auth
from replog.kv.store import KeyValueStore
from replog.objects.recipes.collections import Dict
from replog.objects.recipes.locks import LOCKS_NAME, Locks
from replog.objects.recipes.queue import Queue
from replog.storage.quorum_recovery import execute_lost_quorum_recovery, plan_lost_quorum_recovery
from replog.testing import virtual_time
from replog.testing.shell.cluster import VirtualCluster

HOUR_MS = 3_600_000


class Journal(StateMachine):
    """Keeps every entry."""

    def __init__(self):
        self.entries = []

    def apply(self, entry):
        if entry.payload == b"refuse":
            raise ValueError("refused")
        self.entries.append([entry.index, entry.term, entry.time, entry.payload.hex()])
        return b"%d" % len(self.entries)

    def snapshot(self):
        return BytesSnapshot(json.dumps(self.entries).encode())

    def restore(self, source):
        self.entries = json.loads(source.read())


class Bank(Replicated):
    accounts: dict[str, int]

    def __init__(self) -> None:
        self.accounts = {}

    @command
    def book(self, account: str, amount: int) -> int:
        self.accounts[account] = self.accounts.get(account, 0) + amount
        if self.accounts[account] < 0:
            raise ValueError("overdrawn")
        return self.accounts[account]

    @query
    def balances(self) -> dict[str, int]:
        return dict(self.accounts)


def objects():
    return {"bank": Bank(), "jobs": Queue[str](), "names": Dict[str, str]()}


BANK, JOBS, NAMES = (named(name, each) for name, each in objects().items())
LOCKS = named(LOCKS_NAME, Locks())


def cluster_of(kind, **node_options):
    make, count = {"kv": (KeyValueStore, 3), "custom": (Journal, 1), "objects": (objects, 1)}[kind]
    return VirtualCluster(
        make,
        count=count,
        cluster_options={"cluster_id": "fixture", "state_digest_entries": 8},
        node_options={"segment_bytes_max": 4096, "trailing_entries": 0, **node_options},
    )


# -- what a node holds, through its queries ------------------------------------------------------


async def kv_contents(node):
    await node.read_barrier()
    store = node.state_machine

    def items(found):
        return [f"{i.key!r}={i.value!r} at {i.revision}/{i.created}/{i.version} lease {i.lease}" for i in found]

    everything = {"key": b"\0", "end": b"\0"}
    compacted = store.versions.compacted
    return {
        "revision": store.revision,
        "compacted": compacted,
        "items": items(store.find(commands.Range(**everything)).result.items),
        "oldest items": items(store.find(commands.Range(**everything, revision=compacted)).result.items),
        "history": items(store.find(commands.Changes(b"\0", b"\0", compacted + 1)).result.items),
        "leases": [
            f"{number} {sorted(lease.keys)} {lease.ttl}" for number, lease in sorted(store.leases.by_id.items())
        ],
        "users": [f"{name} {user.password!r} {user.roles}" for name, user in sorted(store.auth.users.items())],
        "roles": {name: [f"{p.key!r} {p.end!r} {p.writes}" for p in each] for name, each in store.auth.roles.items()},
        "auth": [store.auth.is_on, store.auth.revision],
    }


async def custom_contents(node):
    await node.read_barrier()
    return {"entries": list(node.state_machine.entries)}


async def objects_contents(node):
    return {
        "balances": await node.read(BANK.balances),
        "names": dict(await node.read(NAMES.items)),
        "waiting jobs": await node.read(JOBS.qsize),
        "contenders": await node.read(LOCKS.contenders, "printer"),
        "tokens": [await node.read(LOCKS.token, "printer", owner) for owner in ("a", "b", "c")],
        "token after the recovery": await node.read(LOCKS.token, "scanner", "a"),
    }


CONTENTS = {"kv": kv_contents, "custom": custom_contents, "objects": objects_contents}


# -- what is written -----------------------------------------------------------------------------


async def write_kv(cluster, node):
    async with cluster.client() as client:

        async def do(*asked):
            for each in asked:
                await client.propose(each if isinstance(each, bytes) else commands.encode_command(each))

        await do(
            *(commands.encode_put(key, b"first") for key in (b"a", b"\0", b"\xff", "k\u00e9y".encode(), b"k" * 256))
        )
        cluster.kill("n3")
        await do(commands.Grant(7, 3600), commands.Grant(8, 1), commands.Put(b"leased", b"v", 7))
        await do(commands.Put(b"expires", b"v", 8), auth.AddUser("root", b"hash"), auth.GrantRole("root", "root"))
        await do(*(commands.encode_put(b"key/%d" % (number % 7), b"%d" % number * 9) for number in range(50)))
        await do(commands.Compact(40), commands.Delete(b"key/0"))
        await cluster.advance(2)
        for each in cluster.nodes.values():
            await each.take_snapshot()
        compare = commands.Compare(b"a", commands.Relation.EQUAL, commands.Field.VALUE, b"first")
        await do(commands.Transaction([compare], [commands.Put(b"a", b"second"), commands.Delete(b"key/1", b"key/3")]))
        await do(commands.Grant(9, 7200), commands.Put(b"leased later", b"v", 9), commands.Renew(7))
        await do(auth.AddUser("anna", b"other"), auth.AddRole("readers"), auth.GrantRole("anna", "readers"))
        await do(auth.GrantPermission("readers", auth.Permission(b"a", b"b", True, False)), auth.SetAuth(True, b"s"))
        await client.propose_many(
            [commands.encode_command(commands.Revoke(99)), b"\x09", commands.encode_put(b"z", b"")]
        )


async def write_custom(cluster, node):
    await node.propose_many([b"", b"one", b"refuse", bytes(range(256))])
    await node.take_snapshot()
    async with cluster.client() as client:
        await client.propose_many([b"two", b"refuse", b"three"])


async def write_objects(cluster, node):
    await node.call(BANK.book, "anna", 100)
    await node.call(NAMES.set, "k\u00e9y", "before")
    await node.call(JOBS.put_all, ["held", "done", "fails", "waits"])
    await node.call(JOBS.get, HOUR_MS)
    for owner in "ab":
        await node.call(LOCKS.enter, "printer", owner, HOUR_MS, 1, f"host {owner}")
    await node.take_snapshot()
    await node.call(BANK.book, "anna", -30)
    try:
        await node.call(BANK.book, "ben", -1)
    except ValueError:
        await node.call(NAMES.set, "ben", "overdrawn")
    done = await node.call(JOBS.get, HOUR_MS)
    await node.call(JOBS.consume, done.number, done.attempt)
    fails = await node.call(JOBS.get, HOUR_MS)
    await node.call(JOBS.release, fails.number, fails.attempt, True)
    await cluster.advance(2)  # it rests for a second
    await node.call(LOCKS.leave, "printer", "a")
    await node.call(LOCKS.enter, "printer", "c", HOUR_MS, 1, "host c")
    await cluster.stop()
    disk = cluster.disks["n1"]
    execute_lost_quorum_recovery(plan_lost_quorum_recovery("data", fs=disk), fs=disk)
    await cluster.start()
    await cluster.nodes["n1"].call(LOCKS.enter, "scanner", "a", HOUR_MS)


def save_disks(cluster, target):
    for name, disk in cluster.disks.items():
        for path in disk.paths():
            if not path.endswith("lock"):
                file = disk.open(path)
                copy = target / name / path.removeprefix("data/")
                copy.parent.mkdir(parents=True, exist_ok=True)
                copy.write_bytes(file.pread(file.size(), 0))


def write_cluster(kind, write, target, expected):
    @virtual_time
    async def run():
        # The tests then run other code than the fixture's, on every version of Python.
        label = {"code_version": "fixture"} if "code_version" in NodeConfig.__dataclass_fields__ else {}
        cluster = cluster_of(kind, **label)
        await cluster.start()
        await cluster.advance(5)
        if (leader := await cluster.leader()) != "n1":
            await cluster.nodes[leader].transfer_leadership("n1")
        node = cluster.nodes["n1"]
        await write(cluster, node)
        await cluster.advance(1)
        expected[kind] = await CONTENTS[kind](cluster.nodes["n1"])
        for name in list(cluster.nodes):
            cluster.kill(name)
        save_disks(cluster, target / kind)

    run()


def write_wal(path):
    options = wal.WalOptions(segment_bytes_max=4096, preallocate_bytes=0)
    wal.create(str(path), options)
    with wal.open(str(path), options) as log:
        for number in range(100):
            log.append(bytes([number]) * number * 2)
        log.truncate_before(70)
    (path / "lock").unlink(missing_ok=True)
    return [[sequence, len(data), data[:1].hex()] for sequence, data in wal.Reader(str(path))]


def main(target):
    import golden

    version = int(target.name.removeprefix("format-"))
    shutil.rmtree(target, ignore_errors=True)
    target.mkdir(parents=True)
    expected = {"wal": write_wal(target / "wal")}
    for kind, write in (("kv", write_kv), ("custom", write_custom), ("objects", write_objects)):
        write_cluster(kind, write, target, expected)
    shutil.copy(max((target / "kv/n1/snapshots").iterdir()), target / "kv.snap")  # an export is a verified copy
    for name, value in (("expected", expected), ("golden", golden.outcomes(version))):
        (target / f"{name}.json").write_text(json.dumps(value, indent=1) + "\n")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
