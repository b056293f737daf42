"""How to exercise each service, for the expectations that all of them must meet.

A subject sets an operation to None if its service has no such thing.
"""

import asyncio
import base64
import json
import sqlite3
from contextlib import asynccontextmanager, closing

import replog
from replog.errors import DiskFull, PermissionDenied, ProposalTooLarge
from replog.events import EventLog, protocol
from replog.kv import KeyValueClient
from replog.kv.commands import encode_command
from replog.kv.commands.auth import AddUser
from replog.sqlite import dbapi
from replog.sqlite.protocol import kill_command


class Subject:
    """A subclass adds `app`, as `replog serve` takes it, and `write`, `has` and `delete`."""

    admin_command = admin_target = None
    """A command that needs the admin role, and the target that its audit record names."""
    can_erase = False
    metric = None
    """A gauge of the service's state."""
    warning = None
    """The kind of warning that the node reports while the context manager `trouble` is open."""
    http_write = http_read = None
    """Return the method, path and body of the HTTP request for a key."""
    http_stream = None
    """The path of server-sent events that report a write of the key "pushed"."""
    denied, too_large, disk_full = PermissionDenied, ProposalTooLarge, DiskFull

    async def prepare(self, caller):
        pass

    async def destroy(self, caller, key):
        """Remove `key` with the most destructive commands. For services without `admin_command`."""
        await self.delete(caller, key)


class KeyValue(Subject):
    """Its HTTP routes are those of etcd, which only a served node has by default."""

    app, metric = "kv", "replog_kv_keys"
    admin_command, admin_target = encode_command(AddUser("eve", b"secret")), "name=eve"

    async def write(self, caller, key, value="v"):
        await KeyValueClient(caller.client).put(key.encode(), value.encode())

    async def has(self, caller, key):
        return await KeyValueClient(caller.client).get(key.encode()) is not None

    async def delete(self, caller, key):
        await KeyValueClient(caller.client).delete(key.encode())


class Etcd(KeyValue):
    def http_write(self, key):
        return "POST", "/v3/kv/put", json.dumps({"key": base64.b64encode(key.encode()).decode()}).encode()

    def http_read(self, key):
        return "POST", "/v3/kv/range", self.http_write(key)[2]


class SQL(Subject):
    app, metric, warning = "sql", "replog_sql_lock_waiters", "sql_lock_held"
    admin_target = "0123456789ab"
    admin_command = kill_command(admin_target)
    denied = too_large = disk_full = sqlite3.DatabaseError

    async def execute(self, caller, *statement):
        def run():
            with (
                replog.blocking.ReplogClient([caller.address], **caller.options) as client,
                closing(dbapi.connect(client, isolation_level=None)) as database,
            ):
                return database.execute(*statement).fetchall()

        return await asyncio.to_thread(run)

    async def prepare(self, caller):
        await self.execute(caller, "CREATE TABLE t (key, value)")

    async def write(self, caller, key, value="v"):
        await self.execute(caller, "INSERT INTO t VALUES (?, ?)", [key, value])

    async def has(self, caller, key):
        return bool(await self.execute(caller, "SELECT 1 FROM t WHERE key = ?", [key]))

    async def delete(self, caller, key):
        await self.execute(caller, "DELETE FROM t WHERE key = ?", [key])

    @asynccontextmanager
    async def trouble(self, caller):
        database = await asyncio.to_thread(dbapi.connect, caller.address, tls=caller.options["tls"])
        await asyncio.to_thread(database.execute, "BEGIN IMMEDIATE")
        await asyncio.to_thread(database.execute, "INSERT INTO t VALUES (0, 0)")
        yield
        await asyncio.to_thread(database.close)


class Events(Subject):
    app, metric, warning = "events", "replog_events_last_position", "event_records_expired"
    http_stream = "/v1/events/subscribe?stream=pushed"
    can_erase = True

    async def write(self, caller, key, value="v"):
        await EventLog(caller.client).append(key, value.encode())

    async def has(self, caller, key):
        return bool([each async for each in EventLog(caller.client).read(key)])

    async def delete(self, caller, key):
        await EventLog(caller.client).delete_stream(key)

    async def destroy(self, caller, key):
        await caller.client.propose(protocol.pack(protocol.SetRetention(None, None)))
        await self.delete(caller, key)

    def http_write(self, key):
        return "POST", "/v1/events/append", json.dumps({"stream": key, "data": "v"}).encode()

    def http_read(self, key):
        return "POST", f"/v1/events/read?stream={key}", b""

    @asynccontextmanager
    async def trouble(self, caller):
        client, source = caller.client, protocol.Source("c", None, "in")

        async def send(call, request):
            return protocol.result_of(await call(protocol.pack(request)))

        await send(client.propose, protocol.Append([("in1", b""), *[("x", bytes(5000))] * 9, ("in2", b"")], {}, None))
        await send(client.propose, protocol.Join("c", 1, 60_000, None, None, "in", True))
        offer = await send(client.query, protocol.GetOffer(source))
        await send(client.propose, protocol.Take(source, 1, 1, 60_000, offer))
        await send(client.propose, protocol.SetRetention(None, 11_000))
        await send(client.propose, protocol.Take(source, 1, 1, 60_000, None))
        yield
        await send(client.propose, protocol.SetRetention(None, None))
        await EventLog(client).delete_consumer("c")


class Notes(replog.Replicated):
    def __init__(self) -> None:
        self.notes: dict[str, str] = {}

    @replog.command
    def put(self, key: str, value: str = "v") -> None:
        self.notes[key] = value

    @replog.command(frees_space=True)
    def delete(self, key: str) -> None:
        del self.notes[key]

    @replog.query
    def has(self, key: str) -> bool:
        return key in self.notes


class Objects(Subject):
    app = f"{__name__}:Notes"

    async def write(self, caller, key, value="v"):
        await caller.client.call(Notes().put, key, value)

    async def has(self, caller, key):
        return await caller.client.read(Notes().has, key)

    async def delete(self, caller, key):
        await caller.client.call(Notes().delete, key)

    def http_write(self, key):
        return "POST", "/v1/objects/Notes/put", json.dumps({"key": key}).encode()

    def http_read(self, key):
        return "POST", "/v1/objects/Notes/has", json.dumps({"key": key}).encode()


class Tutorial(Subject):
    app, metric, warning = "store:Store", "store_keys", "store_full"
    admin_command, admin_target = b'["limit", 99999]', "[99999]"
    http_stream = "/v1/store/watch?after=0"

    async def write(self, caller, key, value="v"):
        await caller.client.propose(json.dumps(["put", key, value, 0]).encode())

    async def has(self, caller, key):
        return json.loads(await caller.client.query(json.dumps(["get", key]).encode()))["value"] is not None

    async def delete(self, caller, key):
        await caller.client.propose(json.dumps(["delete", key]).encode())

    def http_write(self, key):
        return "PUT", f"/v1/store/keys/{key}", b"v"

    def http_read(self, key):
        return "GET", f"/v1/store/keys/{key}", b""

    @asynccontextmanager
    async def trouble(self, caller):
        await caller.client.propose(b'["limit", 0]')
        yield
        await caller.client.propose(self.admin_command)
