"""Writes `services-N.tar.xz`: clusters of SQL and of the event log, and their backups.

It uses the release that is on the import path, and skips the services which that release lacks:

    mkdir /tmp/format-8 && git archive eaf9726b replog | tar -x -C /tmp/format-8
    PYTHONPATH=/tmp/format-8 python tests/data/compat/generate_services.py 8

The archive of a released format is frozen: do not replace it. It has a folder for each service:

    n1/, n2/, n3/    the data directories of three killed nodes. n1 and n2 have a snapshot and later
                     entries. n1 also has a write that no other node has, and n3 is far behind
    files/n1, ...    the state machines' own files, which a virtual disk does not hold
    expected.json    what that release answered, without n1's last write and with it
    single.rbk       a backup of another cluster with the same writes, from `create_backup`
    continuous/      the continuous backup of that cluster
    backed-up.json   what that cluster answered
"""

import asyncio
import json
import shutil
import sys
import tarfile
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory

from msgspec import msgpack

from replog import ClusterConfig, CommandFailed, Node, NodeConfig
from replog.sqlite import SQLiteStateMachine
from replog.testing import virtual_time
from replog.testing.shell.cluster import VirtualCluster

SCRIPTS = (
    [
        "CREATE TABLE authors (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT UNIQUE)",
        "CREATE TABLE books (title TEXT, author REFERENCES authors ON DELETE CASCADE, cover BLOB, price REAL)",
        "CREATE TABLE sales (title TEXT)",
        "CREATE INDEX by_author ON books (author)",
        "CREATE TRIGGER sold AFTER DELETE ON books BEGIN INSERT INTO sales VALUES (old.title); END",
        "INSERT INTO authors (name) VALUES ('Anna'), ('B\u00e9la'), ('Chen')",
    ],
    [f"INSERT INTO books VALUES ('{'book ' * 30}{n}', {n % 3 + 1}, x'00ff', {n} / 7.0)" for n in range(24)],
    [
        "INSERT INTO authors (name) VALUES ('Anna')",  # fails
        "INSERT INTO books (title, author) VALUES ('orphan', 99)",
        "INSERT INTO books (title, price) VALUES ('drawn', random())",
        "DELETE FROM authors WHERE id = 3",
        "ALTER TABLE authors ADD COLUMN born DEFAULT 1970",
        "UPDATE books SET price = price * 2 WHERE author = 1",
        "INSERT INTO authors (name) VALUES ('Dora')",  # the leader then need not examine the next one
    ],
    ["INSERT INTO authors (name) VALUES ('only in the tail')"],
    ["INSERT INTO authors (name) VALUES ('after the upgrade')"],
)
"""The SQL of each step. Steps 0 to 3 are in the fixtures, and the tests run step 4."""
QUERIES = (
    "SELECT type, name, sql FROM sqlite_master WHERE name NOT LIKE '%replog%' ORDER BY name",
    "SELECT * FROM authors ORDER BY id",
    "SELECT rowid, title, author, hex(cover), price FROM books ORDER BY rowid",
    "SELECT * FROM sales ORDER BY rowid",
)
LABEL = {"code_version": "fixture"} if "code_version" in NodeConfig.__dataclass_fields__ else {}
"""With this label, the tests run the same code version on every version of Python."""


class Scripts(SQLiteStateMachine):
    """An application's own SQL state machine, whose commands and queries are statements."""

    def execute(self, db, entry):
        db.execute(entry.payload.decode())
        return b""

    def read(self, db, request):
        return json.dumps([list(row) for row in db.execute(request.decode())]).encode()


class OwnSQL:
    first_format = 4
    machine = Scripts

    async def write(self, node, step):
        await node.propose_many([each.encode() for each in SCRIPTS[step]])

    async def contents(self, node):
        await node.read_barrier()
        return [json.loads(node.state_machine.query(each.encode())) for each in QUERIES]


class SQL:
    first_format = 8

    def machine(self):
        from replog.sqlite import SQLService

        return SQLService()

    async def write(self, node, step):
        from replog.sqlite import protocol

        for sql in SCRIPTS[step]:
            statement = protocol.Statement(sql, [[]], 1_700_000_000_000, b"seed")
            command = protocol.pack(b"c" * 16, protocol.RunStatements([statement]))
            async with asyncio.timeout(30):  # the leader defers a statement until it has examined it
                with suppress(CommandFailed):
                    while msgpack.decode(await node.propose(command))[0] == protocol.Status.LOCKED:
                        await asyncio.sleep(0.01)

    async def contents(self, node):
        """The service reads in threads, which virtual time lacks, so this uses its base class."""
        await node.read_barrier()
        machine = node.state_machine
        machine.read = lambda db, request: Scripts.read(machine, db, request)
        return [json.loads(SQLiteStateMachine.query(machine, each.encode())) for each in QUERIES]


class Events:
    first_format = 11

    def machine(self):
        from replog.events import EventLogService

        return EventLogService()

    async def write(self, node, step):
        from replog.events import EventLog

        log = EventLog(node)
        for number in range((6, 24, 6, 1, 1)[step]):
            await log.append(f"order-{number % 3}", b"%d %150d" % (step, number))
        if step in (1, 2):
            async with log.consumer("billing", "order-1") as consumer:
                record = await anext(aiter(consumer))
                await consumer.commit(record, append=[("invoices", b"for %d" % record.position)])

    async def contents(self, node):
        from replog.events import EventLog

        log = EventLog(node)
        return {
            "records": [[each.position, each.stream, each.version, each.data.decode()] async for each in log.read()],
            "one stream": [each.position async for each in log.read("order-2")],
            "consumers": [[each.name, each.stream, each.lag] for each in await log.consumers()],
        }


SERVICES = {"own-sql": OwnSQL(), "sql": SQL(), "events": Events()}


def cluster_of(service):
    return VirtualCluster(
        service.machine,
        cluster_options={"cluster_id": "fixture", "state_digest_entries": 8},
        node_options={"segment_bytes_max": 4096, "trailing_entries": 0, **LABEL},
    )


@virtual_time
async def write_cluster(service, target):
    from generate import save_disks

    cluster = cluster_of(service)
    await cluster.start()
    await cluster.advance(5)
    if (leader := await cluster.leader()) != "n1":
        await cluster.nodes[leader].transfer_leadership("n1")
    await cluster.advance(1)
    node = cluster.nodes["n1"]
    await service.write(node, 0)
    await cluster.advance(1)
    cluster.kill("n3")
    await service.write(node, 1)
    await cluster.advance(1)
    for each in cluster.nodes.values():
        await each.take_snapshot()
    await service.write(node, 2)
    await cluster.advance(1)
    expected = {"committed": await service.contents(node)}

    cluster.kill("n2")
    writing = asyncio.ensure_future(service.write(node, 3))
    await cluster.advance(0.1)
    cluster.kill("n1")
    writing.cancel()
    await asyncio.wait([writing])
    save_disks(cluster, target)
    for name in cluster.names:
        shutil.copytree(cluster.state_directory(name), target / "files" / name)

    await cluster.start("n1", "n3")
    await cluster.advance(30)
    expected["with the tail"] = await service.contents(cluster.nodes["n1"])
    assert expected["with the tail"] != expected["committed"]
    await cluster.stop()
    (target / "expected.json").write_text(json.dumps(expected, indent=1) + "\n")


async def write_backups(service, target, directory):
    """Backups use threads, so they come from a node in real time."""
    cluster = ClusterConfig(cluster_id="fixture", initial_members={"n1": "127.0.0.1:0"})
    backups = {"backup_to": target / "continuous", "backup_interval_seconds": 0.05}
    config = NodeConfig(node_id="n1", data_dir=directory, preallocate=False, **backups, **LABEL)
    async with Node(cluster, config, service.machine()) as node:
        for step in range(3):
            await service.write(node, step)
            await asyncio.sleep(1)
        await node.create_backup(target / "single.rbk")
        (target / "backed-up.json").write_text(json.dumps(await service.contents(node), indent=1) + "\n")


def without_owner(member):
    member.uid = member.gid = member.mtime = 0
    member.uname = member.gname = ""
    return member


def main(version):
    with TemporaryDirectory() as scratch:
        names = [name for name, service in SERVICES.items() if service.first_format <= version]
        for name in names:
            Path(scratch, name).mkdir()
            write_cluster(SERVICES[name], Path(scratch, name))
            asyncio.run(write_backups(SERVICES[name], Path(scratch, name), Path(scratch, f"node of {name}")))
        with tarfile.open(Path(__file__).with_name(f"services-{version}.tar.xz"), "w:xz") as archive:
            for name in names:
                archive.add(Path(scratch, name), name, filter=without_owner)


if __name__ == "__main__":
    main(int(sys.argv[1]))
