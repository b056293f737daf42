"""The warning that the cluster forgets idempotency keys early, whichever service has used them."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

from replog.text.loggers import named_logger
from replog.types import NodeId

_EVICTED: Final = (
    "the cluster has run out of client sessions, and forgets idempotency keys before their ten minutes are over, so a"
    " retry can run its command twice. Send fewer than 160 new keys per second, or retry only within a minute"
)

logger = named_logger("replog")


class EvictedKeys:
    def __init__(self, node_id: NodeId, clock: Callable[[], float]) -> None:
        self._node_id = node_id
        self._clock = clock
        self._until = -math.inf
        """The time until which a retry may come for a key that was evicted."""

    def note(self, retention_seconds: float) -> None:
        """Record that a new key has displaced an older one."""
        if self._clock() >= self._until:
            logger.warning("%s: %s", self._node_id, _EVICTED)
        self._until = self._clock() + retention_seconds

    def conditions(self) -> dict[str, str]:
        return {"idempotency_keys_evicted": _EVICTED if self._clock() < self._until else ""}
