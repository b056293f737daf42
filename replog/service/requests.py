"""`Requests`: what a `Caller` needs from a node or a client in order to send a call."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Sequence
from functools import cached_property
from threading import get_ident
from typing import Any

from replog.service.check import ExpectedService, ServiceCheck
from replog.types import Consistency, Index


class Requests(ABC):
    """Implemented by `replog.client.object_access.ObjectAccess`, and used by its `Caller`."""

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

    def _replog_machine_kinds(self) -> Sequence[str] | None:
        """See `Welcome.machine_kinds`. Empty if they cannot be known; None before a connection."""
        return ()

    async def _replog_connect(self, timeout: float | None) -> None:  # noqa: B027 - a node has nothing to do
        """Wait until `_replog_machine_kinds` is not None."""

    _replog_checks: dict[tuple[ExpectedService, int], ServiceCheck] | None = None

    async def _replog_expect(self, service: ExpectedService, timeout: float | None) -> tuple[bool, float | None]:
        """Raise `WrongService` unless the cluster hosts `service`.

        Returns whether later requests may skip this call, and the timeout for the present one.
        """
        if self._replog_checks is None:
            self._replog_checks = {}
        # The event loops of several threads may share a `ThreadedNode`.
        check = self._replog_checks.setdefault((service, get_ident()), ServiceCheck(service))
        timeout = await check.wait(self, timeout)
        return check.is_over, timeout

    async def _replog_prepare_call(self, timeout: float | None, *, reads: bool = False) -> float | None:
        """Prepare for the use of objects, and return the timeout for the request that follows."""
        await self._replog_before_objects(timeout, reads=reads)
        return timeout

    _replog_objects_ready = True
    """If False, `_replog_prepare_call` must be awaited before objects are used."""

    async def _replog_before_objects(  # noqa: B027 - a client has nothing to do
        self, timeout: float | None = None, *, reads: bool = False
    ) -> None:
        """Wait until this node's commands have been announced to the cluster.

        With `reads`, do not wait: queries need no announcement. Raises if the node cannot host
        objects.
        """

    @cached_property
    def _replog_known_results(self) -> dict[Any, Any]:
        """See `replog.objects.results.KnownResults`."""
        return {}

    def _replog_history_id(self) -> str:
        """The id of the cluster's history, as in `NodeStatus`; empty if it is unknown."""
        return ""

    def _replog_in_older_words(self, call: bytes) -> bytes | None:  # noqa: ARG002 - a client does not know the others' versions
        """Re-encode `call` for members that are not upgraded yet; None if that is impossible."""
        return None

    async def _replog_older_call(self, call: bytes, _timeout: float | None) -> bytes | None:
        """Run `_replog_in_older_words` in the thread that applies commands."""
        return self._replog_in_older_words(call)
