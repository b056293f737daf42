"""`Requests`: what a `Caller` needs from a node or a client in order to send a call."""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod

from replog.types import Consistency, Index


class Requests(ABC):
    """Implemented by `replog.bridge.access.ObjectAccess`, and used by its `Caller`."""

    @abstractmethod
    async def propose(self, command: bytes, *, timeout: float | None = None) -> bytes: ...

    @abstractmethod
    async def query(
        self,
        request: bytes,
        consistency: Consistency = "linearizable",
        max_age: float | None = None,
        timeout: float | None = None,
    ) -> bytes: ...

    @abstractmethod
    async def query_with_index(self, request: bytes, *, timeout: float | None = None) -> tuple[bytes, Index]:
        """Run a linearizable `query`; return its result and the log index of the state it read."""

    _objects_ready = True
    """If False, `_before_objects` must be awaited before objects are used."""

    async def _before_objects(  # noqa: B027 - a client has nothing to do
        self, timeout: float | None = None, *, reads: bool = False
    ) -> None:
        """Wait until this node's commands have been announced to the cluster.

        With `reads`, do not wait: queries need no announcement. Raises if the node cannot host
        objects.
        """

    _plain_until = 0.0

    def _makes_exact_calls(self) -> bool:
        """False if the cluster version is known to be below 4."""
        if self._plain_until and asyncio.get_running_loop().time() >= self._plain_until:
            self._plain_until = 0.0
        return not self._plain_until

    def _in_older_words(self, call: bytes) -> bytes | None:  # noqa: ARG002 - a client does not know the others' versions
        """Re-encode `call` for members that are not upgraded yet; None if that is impossible."""
        return None

    async def _replog_older_call(self, call: bytes, _timeout: float | None) -> bytes | None:
        """Run `_in_older_words` in the thread that applies commands."""
        return self._in_older_words(call)
