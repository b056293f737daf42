"""Reports the repairs of a running node: in its log, its status and its metrics."""

from __future__ import annotations

from collections import Counter, deque
from typing import Final

from replog.storage.repairs import Repair, RepairKind
from replog.text.loggers import named_logger
from replog.types import NodeId

logger = named_logger("replog")

_RECENT_MAX: Final = 20


class RepairJournal:
    """Counts every repair, and keeps the descriptions of the latest ones."""

    def __init__(self, node_id: NodeId) -> None:
        self._node_id = node_id
        self.recent: deque[Repair] = deque(maxlen=_RECENT_MAX)
        self.counts: Counter[str] = Counter()
        """By the value of `RepairKind`."""

    def report(self, kind: RepairKind, text: str) -> None:
        """Record one repair. `text` tells the operator what happened."""
        self.recent.append(Repair(kind.value, text))
        self.counts[kind.value] += 1
        logger.warning("%s: %s", self._node_id, text)
