"""`replog.blocking.ReplogClient`: a client for programs without an event loop."""

from __future__ import annotations

import threading
from collections.abc import Sequence
from types import TracebackType
from typing import Any, Self

from replog.blocking.access import BlockingAccess
from replog.blocking.loop_thread import LoopThread
from replog.blocking.node import close_forgotten, state_of
from replog.client.client import ReplogClient as AsyncClient
from replog.client.requests import Consistency, Result
from replog.errors import ClientClosed
from replog.security.discovery import Tls
from replog.types import Index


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

    _started: LoopThread | None = None

    def __init__(
        self,
        addresses: Sequence[str],
        *,
        cluster_id: str = "",
        timeout: float = 10.0,
        follow_leader: bool = True,
        through_others: bool = True,
        tls: Tls = None,
    ) -> None:
        """Create a client without connecting.

        - `addresses`: `host:port` of some nodes, preferably all. The others are discovered.
        - `cluster_id`: the expected cluster; empty accepts any.
        - `timeout`: the default request timeout in seconds.
        - `follow_leader`: False stays with the given node, so that stale reads show its state.
        - `through_others`: forward commands through another node if the leader is unreachable.
        - `tls`: the directory or files of the client certificate; empty for plaintext. None uses
          the lookup of `replog.security.discovery`.
        """
        self._client = self._access = AsyncClient(
            addresses,
            cluster_id=cluster_id,
            timeout=timeout,
            follow_leader=follow_leader,
            through_others=through_others,
            tls=tls,
        )
        self._starting = threading.Lock()
        self._is_closed = False

    @property
    def timeout(self) -> float:
        """The default request timeout in seconds."""
        return self._client.timeout

    @timeout.setter
    def timeout(self, seconds: float) -> None:
        self._client.timeout = seconds

    @property
    def retries(self) -> int:
        """The total number of retries over all requests."""
        return self._client.retries

    # -- requests ---------------------------------------------------------------------------------

    def propose(self, command: bytes, *, timeout: float | None = None) -> bytes:
        """Commit `command` and return the result of the state machine's `apply`.

        The command is applied exactly once, however often it is retried.
        """
        return self._loop_thread.run(lambda: self._client.propose(command, timeout=timeout), timeout)

    def propose_many(self, commands: Sequence[bytes], *, timeout: float | None = None) -> list[Result]:
        """Commit `commands` in order as one batch, and return their results.

        More than 2 MiB are split into consecutive batches. A command whose `apply` raised yields a
        `CommandError`.
        """
        return self._loop_thread.run(lambda: self._client.propose_many(commands, timeout=timeout), timeout)

    def query(
        self,
        request: bytes,
        consistency: Consistency = "linearizable",
        max_age: float | None = None,
        timeout: float | None = None,
    ) -> bytes:
        """Query the state machine with the given consistency.

        `"linearizable"` sees every write acknowledged before the call. So does `"lease"`, provided
        that clock drift is bounded. `"stale"` may see an older state, whose age `max_age` limits in
        seconds. Raises `QueryFailed` if the state machine rejects the request.
        """
        return self._loop_thread.run(
            lambda: self._client.query(request, consistency, max_age, timeout), timeout, reads=True
        )

    def read_barrier(self, *, timeout: float | None = None) -> Index:
        """Return the log index that a linearizable read starting now must observe."""
        return self._loop_thread.run(lambda: self._client.read_barrier(timeout=timeout), timeout, reads=True)

    def status(self, address: str | None = None, *, timeout: float | None = None) -> dict[str, Any]:
        """Return the status of the node at `address`, with the fields of `NodeStatus`.

        By default, ask the presumed leader.
        """
        return self._loop_thread.run(lambda: self._client.status(address, timeout=timeout))

    @property
    def leader_address(self) -> str:
        """The address of the presumed leader."""
        return self._client.leader_address

    # -- closing ----------------------------------------------------------------------------------

    def close(self) -> None:
        """Close the client and its sessions. Idempotent.

        Requests in flight in other threads fail with `OutcomeUnknown` or `Unavailable`.
        """
        with self._starting:
            self._is_closed = True
        if self._started is not None:
            self._started.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def __del__(self) -> None:
        close_forgotten(self, self._started)

    def __repr__(self) -> str:
        return f"<replog.blocking.ReplogClient {self.leader_address} {state_of(self._started)}>"

    @property
    def _loop_thread(self) -> LoopThread:
        return self._started or self._start()

    def _start(self) -> LoopThread:
        with self._starting:
            if self._is_closed:
                raise ClientClosed
            if self._started is None:
                thread = LoopThread("client", self._client.close, ClientClosed)
                thread.start()
                self._started = thread
            return self._started
