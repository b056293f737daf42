"""`replog.blocking.ReplogClient`: a client for programs without an event loop."""

from __future__ import annotations

import threading
from collections.abc import Sequence
from types import TracebackType
from typing import Self

from replog.blocking.access import BlockingAccess
from replog.blocking.loop_thread import LoopThread
from replog.blocking.wrappers import blocking
from replog.client.client import ReplogClient as AsyncClient
from replog.errors import ClientClosed
from replog.security.discovery import Tls
from replog.service import on_sigterm


class ReplogClient(BlockingAccess):
    """A thread-safe, blocking client of a cluster. It connects on the first request.

    ::

        with replog.blocking.ReplogClient(["10.0.0.1:7000", "10.0.0.2:7000"]) as client:
            client.call(Flags().put, "dark", True)

    One client can serve a whole process; concurrent commands from its threads are batched. The
    background thread starts with the first request, so a client may be created before a fork. If it
    was used before the fork, every call in the child raises `RuntimeError`.

    Arguments and errors are those of `replog.ReplogClient`. Commands are applied exactly once.
    """

    _inner: AsyncClient

    def __init__(
        self,
        addresses: Sequence[str],
        *,
        cluster_id: str = "",
        timeout: float = 10.0,
        follow_leader: bool = True,
        through_others: bool = True,
        tls: Tls = None,
        read_nearest: bool = False,
    ) -> None:
        """Create a client without connecting. See `replog.ReplogClient` for the arguments."""
        self._inner = AsyncClient(
            addresses,
            cluster_id=cluster_id,
            timeout=timeout,
            follow_leader=follow_leader,
            through_others=through_others,
            tls=tls,
            read_nearest=read_nearest,
        )
        self._starting = threading.Lock()
        self._is_closed = False

    @property
    def timeout(self) -> float:
        """The default request timeout in seconds."""
        return self._inner.timeout

    @timeout.setter
    def timeout(self, seconds: float) -> None:
        self._inner.timeout = seconds

    @property
    def retries(self) -> int:
        """The total number of retries over all requests."""
        return self._inner.retries

    @property
    def leader_address(self) -> str:
        """The address of the presumed leader."""
        return self._inner.leader_address

    propose = blocking(AsyncClient.propose)
    propose_many = blocking(AsyncClient.propose_many)
    query = blocking(AsyncClient.query)
    long_poll = blocking(AsyncClient.long_poll)
    read_barrier = blocking(AsyncClient.read_barrier)
    status = blocking(AsyncClient.status)

    def close(self) -> None:
        """Close the client and its sessions. Idempotent.

        Requests in flight in other threads fail with `OutcomeUnknown` or `Unavailable`.
        """
        with self._starting:
            self._is_closed = True
        if self._started is not None:
            self._started.close()
            on_sigterm.reset_handler()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<replog.blocking.ReplogClient {self.leader_address} {self._state}>"

    @property
    def _loop_thread(self) -> LoopThread:
        return self._started or self._start()

    def _start(self) -> LoopThread:
        with self._starting:
            if self._is_closed:
                raise ClientClosed
            if self._started is not None:
                return self._started
            thread = self._started = LoopThread("client", self._inner.close, ClientClosed)
        try:
            # This yields under gevent. A lock from before the monkey patching would then deadlock.
            thread.start()
        except RuntimeError:  # out of threads
            self._started = None
            raise
        return thread
