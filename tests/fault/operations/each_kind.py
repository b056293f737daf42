"""A list of texts on each kind of state machine, in terms that the latest release understands.

A client is a pair of functions: one adds a text, and the other returns all texts in their order.
"""

import asyncio
import json
import select
import sys
from contextlib import suppress

import replog
from replog.events import EventLog
from replog.kv import KeyValueClient
from replog.sqlite import SQLiteStateMachine, dbapi

TABLE = "CREATE TABLE IF NOT EXISTS texts (id INTEGER PRIMARY KEY, text TEXT)"
INSERT, SELECT = "INSERT INTO texts (text) VALUES (?)", "SELECT text FROM texts ORDER BY id"


class InObject(replog.Replicated):
    def __init__(self) -> None:
        self.texts: list[str] = []

    @replog.command
    def add(self, text: str) -> None:
        self.texts.append(text)

    @replog.query
    def read(self) -> list[str]:
        return self.texts


class InMemory(replog.StateMachine):
    def __init__(self):
        self.texts = []

    def apply(self, entry):
        self.texts.append(entry.payload.decode())
        return b""

    def query(self, request):
        return json.dumps(self.texts).encode()

    def snapshot(self):
        return replog.BytesSnapshot(self.query(b""))

    def restore(self, source):
        self.texts = json.load(source)


class InSQLite(SQLiteStateMachine):
    schema = TABLE

    def execute(self, db, entry):
        db.execute(INSERT, [entry.payload.decode()])
        return b""

    def read(self, db, request):
        return json.dumps([text for (text,) in db.execute(SELECT)]).encode()


def store_client(client, _addresses):
    store = KeyValueClient(client)

    async def read():
        items = sorted([each async for each in store.scan(b"")], key=lambda each: each.revision)
        return [each.key.decode() for each in items for _ in range(each.version)]

    return lambda text: store.put(text.encode(), b""), read


def events_client(client, _addresses):
    log = EventLog(client)

    async def read():
        return [record.data.decode() async for record in log.read("texts")]

    return lambda text: log.append("texts", text.encode()), read


def sql_client(_client, addresses):
    db = dbapi.connect(",".join(addresses), emulate="sqlite3", timeout=120)
    db.execute(TABLE)

    async def add(text):
        """A change of leader ends the write lock, so the other writer may take this row id."""
        while True:
            with suppress(dbapi.SerializationError):
                with db:
                    db.execute(INSERT, [text])
                return

    async def read():
        return [text for (text,) in db.execute(SELECT)]

    return add, read


def object_client(client, _addresses):
    return lambda text: client.call(InObject().add, text), lambda: client.read(InObject().read)


def bytes_client(client, _addresses):
    async def read():
        return json.loads(await client.query(b""))

    return lambda text: client.propose(text.encode()), read


KINDS = {
    "store": ({"app": "kv"}, store_client),
    "disk-store": ({"app": "kv", "storage": "disk"}, store_client),
    "sql": ({"app": "sql"}, sql_client),
    "events": ({"app": "events"}, events_client),
    "objects": ({"app": f"{__name__}:InObject"}, object_client),
    "custom": ({"app": f"{__name__}:InMemory"}, bytes_client),
    "sqlite": ({"app": f"{__name__}:InSQLite"}, bytes_client),
}
"""The settings of each kind's process, and its client."""


async def write(kind, name, *addresses):
    """Keep adding texts, and exit with an error if a call fails or a text is not there once.

    Each line of input is answered after a further ten writes and a read. Its end stops the writer.
    """
    async with replog.ReplogClient(list(addresses), timeout=120) as client:
        add, read = KINDS[kind][1](client, addresses)
        written = []
        while True:
            is_asked, _, _ = select.select([sys.stdin], [], [], 0)
            for _ in range(10):
                written.append(f"{name} {len(written)}")
                await add(written[-1])
                await asyncio.sleep(0.01)
            assert [text for text in await read() if text.startswith(name)] == written
            if is_asked:
                if not sys.stdin.readline():
                    return
                print("intact", flush=True)
