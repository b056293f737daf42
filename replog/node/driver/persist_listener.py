"""`PersistListener`: connects the writes of a `Persister` with the rest of its node."""

from __future__ import annotations

from collections.abc import Callable

from replog.node.driver.inbox import Inbox
from replog.replica.flow_control import TurnSize, target_seconds
from replog.replica.replica import Replica


class PersistListener:
    """Implements `replog.node.driver.persist_thread.WriteListener`."""

    def __init__(self, replica: Replica, inbox: Inbox, observe_duration: Callable[[float], None]) -> None:
        self.on_duration = observe_duration
        self.shares_disk = replica.application.disk_machine is not None
        self._stored = replica.state.snapshots.stored
        self._inbox = inbox
        self._turn_size = TurnSize(replica.config.node.turn_bytes_max, target_seconds(replica.config.cluster))

    def is_flushing(self) -> bool:
        return self._stored.is_writing

    def on_large_write(self, size_bytes: int, seconds: float) -> None:
        self._turn_size.measured(size_bytes, seconds)
        self._inbox.limit_turns(self._turn_size.bytes)
