"""A service's own port, and the connections of its clients."""

from __future__ import annotations

from abc import ABC, abstractmethod
from asyncio import Future
from collections.abc import Awaitable
from typing import Protocol

from replog.types import Consistency


class Connection(Protocol):
    """A client's connection to a service's port, and access to the cluster with its rights.

    Commands and queries start when they are called, and take effect in that order, so a query sees
    the connection's earlier commands and none of its later ones. Their errors are `ReplogError`s.
    After 25 s, a command raises `OutcomeUnknown` and a query `DeadlineExceeded`.
    """

    user: str
    """The name in the client's certificate; empty without TLS."""

    async def read(self, size: int | None = None) -> bytes:
        """Return the next `size` bytes, or by default all that have arrived, but at least one.

        Raises `EOFError` if the client has ended its input before that, or if the node is stopping.
        """
        ...

    async def read_until(self, separator: bytes) -> bytes:
        """Return the bytes before the next `separator`, and skip that. Raises `EOFError`.

        Raises `ValueError` if more than 64 KiB precede it.
        """
        ...

    async def send(self, reply: bytes | Awaitable[bytes]) -> None:
        """Queue a reply behind the earlier ones. An awaitable runs while you read further requests.

        This waits only while too many replies are unfinished or unread (backpressure).
        """
        ...

    def propose(self, command: bytes) -> Future[bytes]:
        """Commit a command, if the client has its `command_role`."""
        ...

    def query(
        self, request: bytes, consistency: Consistency = "linearizable", max_age: float | None = None
    ) -> Future[bytes]:
        """Run `Node.query`, if the client has the `query_role`."""
        ...

    def long_poll(self, request: bytes) -> Future[bytes]:
        """Run `Node.long_poll`, if the client has the `query_role`. No later call waits for it."""
        ...


class HasPort(ABC):
    """A mixin for a `Service` that speaks a protocol of its own, on a TCP port of its own.

    The port has the node's TLS, and counts towards its connection limit. A node has at most one.
    """

    default_port: int
    """The port to listen on, unless the node has the setting `service_bind_address`."""

    @abstractmethod
    async def serve(self, connection: Connection) -> None:
        """Serve one authenticated client. The node cancels this if the connection breaks.

        When this returns or raises, the node sends the remaining replies and closes the connection.
        """
