"""What a node's own calls need of the service that hosts its replicated objects. Internal.

The node tests its service against `HostedObjects`. That class is not in `replog.objects`, since a
node with another state machine must not load that package.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import Any, Protocol


class HostingMachine(Protocol):
    """`replog.objects.machine.ObjectMachine` implements this, and documents each member."""

    @property
    def cluster_version(self) -> int: ...

    @property
    def own_objects(self) -> Sequence[Any]: ...

    def in_older_words(self, payload: bytes) -> bytes | None: ...


class HostedObjects(ABC):
    """`replog.objects.service.ObjectService` implements this."""

    machine: HostingMachine

    @abstractmethod
    async def until_announced(self, timeout: float | None, *, waits: bool) -> bool:
        """Return whether the cluster knows this node's commands, after waiting if `waits`."""

    @abstractmethod
    async def wait_for(self, seconds: float, request: bytes) -> object:
        """Wait until a local query returns a true value, and return it; None after `seconds`."""
