"""The key-value store for threads. It runs `replog.kv` on the loop of a blocking client."""

from __future__ import annotations

import threading
from collections.abc import AsyncGenerator, Generator, Iterator, Sequence
from contextlib import suppress
from types import TracebackType
from typing import Self

from replog.blocking.client import ReplogClient
from replog.blocking.lease import Lease
from replog.blocking.wrappers import Proxy, blocking
from replog.errors import ClientClosed, LeaseLost, OutcomeUnknown, ReplogError
from replog.kv.client import KeyValueClient as AsyncClient
from replog.kv.commands import Item
from replog.kv.lock import Contender
from replog.kv.lock import KeyValueLock as AsyncLock
from replog.service.leases.blocks import Blocks
from replog.types import Consistency
from replog.validation.arguments import WrongArgument


class KeyValueClient(Proxy[AsyncClient]):
    """A thread-safe, blocking `replog.kv.KeyValueClient`, with the same methods and errors.

    ::

        with KeyValueClient(replog.blocking.ReplogClient(["10.0.0.1:7000"])) as store:
            store.put(b"greeting", b"hello")
    """

    def __init__(self, client: ReplogClient) -> None:
        """Take ownership of `client`: `close` closes it too."""
        if not isinstance(client, ReplogClient):
            raise WrongArgument("client", client, "a blocking ReplogClient; asyncio uses replog.kv.KeyValueClient")
        super().__init__(client, AsyncClient(client._inner))
        self.client = client

    put = blocking(AsyncClient.put)
    put_many = blocking(AsyncClient.put_many)
    delete = blocking(AsyncClient.delete)
    compare_and_set = blocking(AsyncClient.compare_and_set)
    transaction = blocking(AsyncClient.transaction)
    execute = blocking(AsyncClient.execute)
    grant = blocking(AsyncClient.grant)
    renew = blocking(AsyncClient.renew)
    revoke = blocking(AsyncClient.revoke)
    compact = blocking(AsyncClient.compact)
    keep_history = blocking(AsyncClient.keep_history)
    get = blocking(AsyncClient.get)
    get_value = blocking(AsyncClient.get_value)
    range = blocking(AsyncClient.range)

    def scan(
        self, prefix: bytes = b"", *, consistency: Consistency = "linearizable", timeout: float | None = None
    ) -> Iterator[Item]:
        """Iterate over the keys that start with `prefix`. See `replog.kv.KeyValueClient.scan`."""
        return self._items(self._inner._replog_scan_pages(prefix, consistency, timeout))

    def watch(self, key: bytes, end: bytes = b"", *, since: int = 0) -> Generator[Item, None, None]:
        """Block for each write to a key or range. See `replog.kv.KeyValueClient.watch`.

        To end a watch from another thread, close the client. The watch then raises `ClientClosed`.
        """
        return self._items(self._inner._replog_watch_pages(key, end, since))

    def _items(self, pages: AsyncGenerator[Sequence[Item], None]) -> Generator[Item, None, None]:
        """Switch threads once per page. Between pages no request is in flight, so none leaks."""

        async def next_page() -> Sequence[Item] | None:
            return await anext(pages, None)

        try:
            while (page := self._loop_thread.run(next_page)) is not None:
                yield from page
        except OutcomeUnknown:  # for a read, this only means that `close` has cancelled it
            raise ClientClosed from None

    def close(self) -> None:
        """Close the underlying `ReplogClient`."""
        self.client.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()


_Hold = tuple[Contender, Lease]


class KeyValueLock(Proxy[AsyncLock]):
    """A `replog.kv.KeyValueLock` for threads: `with KeyValueLock(store, b"name") as lock:`.

    The lease is renewed in the background. A thread cannot be cancelled, so check `is_lost` between
    the steps of long work. Leaving the block raises `LeaseLost` if the lock was lost meanwhile.

    Threads may share one `KeyValueLock`; they exclude each other. Inside its block, each sees its
    own `key`, `token` and `is_lost`.
    """

    def __init__(self, client: KeyValueClient, name: bytes, *, ttl: int = 10) -> None:
        if not isinstance(client, KeyValueClient):
            raise WrongArgument("client", client, "a blocking KeyValueClient; asyncio uses replog.kv.KeyValueLock")
        super().__init__(client, AsyncLock(client._inner, name, ttl=ttl))
        self.name, self.ttl = name, ttl
        self._client = client._inner
        self._blocks = Blocks[_Hold]()
        self._latest: _Hold | None = None

    @property
    def _own(self) -> _Hold | None:
        """A former holder must not pass the fence with its successor's token."""
        return self._blocks.innermost(threading.current_thread()) or self._latest

    @property
    def key(self) -> bytes:
        """The holder's key, which exists for as long as the lock is held."""
        return own[0].key if (own := self._own) else b""

    @property
    def token(self) -> int:
        """A fencing token, larger than that of every earlier holder."""
        return own[0].token if (own := self._own) else 0

    @property
    def is_lost(self) -> bool:
        """Whether the holder's key is gone, or may expire within a tenth of `ttl`."""
        if (own := self._own) is None:
            return False
        contender, lease = own
        return contender.was_lost if contender.lease is None else not lease

    def __enter__(self) -> Self:
        thread, contender = self._loop_thread, Contender(self._client, self.name, self.ttl)

        async def acquire() -> Lease:
            await contender.acquire()
            assert contender.lease is not None
            return Lease._following(contender.lease)

        async def give_back() -> None:
            if contender.lease is not None:
                await contender.release()

        try:
            hold = self._latest = contender, thread.run(acquire)
        except Exception:
            raise
        except BaseException:  # Ctrl-C may race with the grant of the lock
            thread.run_later(give_back)
            raise
        self._blocks.enter(threading.current_thread(), hold)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        contender, lease = self._blocks.leave(threading.current_thread())
        was_lost = not lease
        with suppress(ReplogError):  # the client was closed
            self._loop_thread.run_to_end(contender.release)
        if kind is None and (was_lost or lease._tenure.was_revoked):
            raise LeaseLost(contender.description)
