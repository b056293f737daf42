"""Each service as a list of values, so that one workload and one check serve them all."""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from typing import NamedTuple

from replog.errors import ReplogError
from replog.events import EventLog
from replog.kv import KeyValueClient
from replog.server.local import LocalCluster
from replog.sqlite import dbapi
from tests.power_loss.ledger import Ledger

KEY_BYTES = 8
"""Each value begins with a key of this length, which no other value has."""
CALL_ERRORS = (ReplogError, dbapi.OperationalError, dbapi.CommitUnknown)
"""The errors with which a call may fail while nodes are down."""
_CALL_SECONDS = 20


class Row(NamedTuple):
    revision: int
    """The number that the service has given to the write: a revision, a row id or a position."""
    value: bytes


class Client(ABC):
    def __init__(self, cluster: LocalCluster) -> None:
        self._client = cluster.client()

    async def create_schema(self) -> None:  # noqa: B027 - only SQL has one
        """Prepare a new cluster for `append`."""

    @abstractmethod
    async def append(self, value: bytes) -> int:
        """Return the `Row.revision` of the value."""

    @abstractmethod
    async def read_all(self) -> list[Row]:
        """Read from the leader. A write that was applied twice has two rows."""

    async def aclose(self) -> None:
        await self._client.close()


class StoreClient(Client):
    async def append(self, value):
        return await KeyValueClient(self._client).put(value[:KEY_BYTES], value, timeout=_CALL_SECONDS)

    async def read_all(self):
        items = KeyValueClient(self._client).scan()
        return [Row(item.revision, item.value) async for item in items for _ in range(item.version)]


class EventsClient(Client):
    async def append(self, value):
        return await EventLog(self._client).append("values", value, timeout=_CALL_SECONDS)

    async def read_all(self):
        return [Row(record.position, record.data) async for record in EventLog(self._client).read("values")]


class ObjectClient(Client):
    async def append(self, value):
        return await self._client.options(timeout=_CALL_SECONDS).call(Ledger().append, value)

    async def read_all(self):
        values = []
        while page := await self._client.read(Ledger().read, len(values), 200):
            values += page
        return [Row(position, value) for position, value in enumerate(values, 1)]


class SQLClient(Client):
    """The driver blocks, so its calls run in threads."""

    def __init__(self, cluster: LocalCluster) -> None:
        self._cluster, self._connection = cluster, None

    def _execute(self, sql, *parameters):
        self._connection = self._connection or dbapi.connect(
            self._cluster.addresses,
            cluster_id=self._cluster.cluster_id,
            tls="",
            isolation_level=None,
            timeout=_CALL_SECONDS,
        )
        return self._connection.execute(sql, parameters)

    async def create_schema(self):
        await asyncio.to_thread(self._execute, "CREATE TABLE ledger (id INTEGER PRIMARY KEY, value BLOB)")

    async def append(self, value):
        return (await asyncio.to_thread(self._execute, "INSERT INTO ledger (value) VALUES (?)", value)).lastrowid

    async def read_all(self):
        return await asyncio.to_thread(lambda: [Row(*row) for row in self._execute("SELECT id, value FROM ledger")])

    async def aclose(self):
        if self._connection is not None:
            await asyncio.to_thread(self._connection.close)


class Service(NamedTuple):
    settings: dict[str, str]
    """The settings of `replog serve` that select it."""
    client: type[Client]


SERVICES = {
    "store": Service({"app": "kv"}, StoreClient),
    "disk-store": Service({"app": "kv", "storage": "disk"}, StoreClient),
    "sql": Service({"app": "sql"}, SQLClient),
    "events": Service({"app": "events"}, EventsClient),
    "objects": Service({"app": f"{Ledger.__module__}:Ledger"}, ObjectClient),
}
