"""`RestoreProgress`: whether a running node is replacing its state with a snapshot."""

from __future__ import annotations

from enum import Enum, auto
from typing import Final

from replog.types import SnapshotMeta

_RETRY_TICKS: Final = 50
"""The initial delay of the exponential backoff after a failed restore."""
_RETRY_DOUBLINGS_MAX: Final = 6


class RestorePhase(Enum):
    IDLE = auto()
    """The state machine has a state."""
    RUNNING = auto()
    """A thread is restoring a snapshot, and the state is undefined."""
    FAILED = auto()
    """The state stays undefined until another restore succeeds."""


class RestoreProgress:
    """The phases follow each other like this::

        IDLE or FAILED  -- become_running -->  RUNNING  -- become_idle -->  IDLE
        RUNNING, or IDLE at the start  -- become_failed -->  FAILED

    Invariant: `snapshot` is set exactly in `RUNNING`, and `error` exactly in `FAILED`.
    """

    def __init__(self) -> None:
        self.phase = RestorePhase.IDLE
        self.snapshot: SnapshotMeta | None = None
        self.error: Exception | None = None
        self.read_bytes = 0
        """How far the restoring thread has read `snapshot`."""
        self._failures = 0
        """The number of consecutive failures."""
        self._retry_tick: int | None = None

    def become_running(self, snapshot: SnapshotMeta) -> None:
        assert self.phase is not RestorePhase.RUNNING
        self.phase, self.snapshot, self.error, self.read_bytes = RestorePhase.RUNNING, snapshot, None, 0

    def become_idle(self) -> None:
        assert self.phase is RestorePhase.RUNNING
        self.phase, self.snapshot, self._failures = RestorePhase.IDLE, None, 0

    def become_failed(self, error: Exception) -> None:
        assert self.phase is not RestorePhase.FAILED
        self.phase, self.snapshot, self.error = RestorePhase.FAILED, None, error
        self._failures, self._retry_tick = self._failures + 1, None

    def note_read(self, position: int) -> None:
        self.read_bytes = position

    def is_retry_due(self, now_ticks: int) -> bool:
        """Whether the backoff after the failure is over. It begins with the first call."""
        assert self.phase is RestorePhase.FAILED
        if self._retry_tick is None:
            self._retry_tick = now_ticks + (_RETRY_TICKS << min(self._failures - 1, _RETRY_DOUBLINGS_MAX))
        return now_ticks >= self._retry_tick
