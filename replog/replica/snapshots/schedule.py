"""`SnapshotSchedule`: decides when a node takes a snapshot that nobody has asked for."""

from __future__ import annotations

from typing import Final

from replog.cluster_version import VERSION_4
from replog.config import MIB
from replog.replica.apply import Applier
from replog.replica.context import ReplicaContext
from replog.replica.stored_snapshots import StoredSnapshots

RETRY_TICKS: Final = 50
"""The initial delay of the exponential backoff after a failed snapshot, as on a full disk."""
_RETRY_DOUBLINGS_MAX: Final = 6
_STAGGERED_ENTRIES_MIN: Final = 10_000
_STAGGERED_BYTES_MIN: Final = 4 * MIB
"""Snapshots that are more frequent than this are taken exactly at their thresholds."""
_PAUSE_DURATIONS: Final = 5
"""A snapshot that only shortens the replay waits for this many times the last one's duration."""
_DELAY_SECONDS_MAX: Final = 0.1
"""It is not taken if it would block the node, or repeat a command's work, for longer."""


class SnapshotSchedule:
    """A snapshot is due at the thresholds, and *early* if it would shorten a slow replay.

    All nodes apply the same entries, so they would all reach their thresholds, and slow down, at
    the same moment. Instead, each shortens its first interval by a different amount, and stays out
    of phase from then on. It does so again after a snapshot that it has not scheduled itself.
    """

    def __init__(self, context: ReplicaContext, applier: Applier, stored: StoredSnapshots) -> None:
        self.is_early = False
        """The latest snapshot was taken only to shorten the replay."""
        self._config = config = context.config
        self._core = context.core
        self._applier = applier
        self._application = applier.application
        self._stored = stored
        self._is_replaying = False
        """The state machine has not finished a bulk replay and the work that it deferred."""
        self._scheduled_index = stored.index if stored.meta and stored.meta.cluster_version >= VERSION_4 else -1
        """The index of the last staggered snapshot that was due here, or -1."""
        self._ranked: object = None
        self._share = 1.0
        """A cache of `_first_interval` for the members in `_ranked`."""
        self._recovered_index = context.storage.recovered.last_index
        self._is_staggered = not (
            0 < config.snapshot_entries < _STAGGERED_ENTRIES_MIN or 0 < config.snapshot_bytes < _STAGGERED_BYTES_MIN
        )
        self._tick_seconds = context.cluster.tick_ms / 1000
        self._now_ticks = 0
        self._began_tick = self._ended_tick = 0
        """When the last snapshot that this process has written began and ended."""
        self._failures = 0
        """The number of consecutive failed snapshots."""
        self._not_before_ticks = 0
        """The tick at which the backoff ends."""

    # -- events -----------------------------------------------------------------------------------

    def observe_time(self, now_ticks: int) -> None:
        self._now_ticks = now_ticks

    def begin_bulk_replay(self) -> None:
        self._is_replaying = True

    def end_bulk_replay(self) -> None:
        self._is_replaying = False

    def scheduled(self) -> None:
        """The snapshot at the applied index was due, so the next interval is a whole one."""
        self._scheduled_index = self._applier.applied_index

    def began(self, *, is_early: bool) -> None:
        self.is_early, self._began_tick = is_early, self._now_ticks

    def ended(self, *, has_failed: bool) -> None:
        self._ended_tick = self._now_ticks
        if has_failed:
            self._not_before_ticks = self._now_ticks + (RETRY_TICKS << min(self._failures, _RETRY_DOUBLINGS_MAX))
        self._failures = self._failures + 1 if has_failed else 0

    def flush_failed(self) -> None:
        self._not_before_ticks = self._now_ticks + RETRY_TICKS

    # -- decisions --------------------------------------------------------------------------------

    @property
    def is_backing_off(self) -> bool:
        return self._now_ticks < self._not_before_ticks

    @property
    def is_due(self) -> bool:
        """Whether the state machine needs a checkpoint, or the log has grown enough."""
        if self._application.disk_machine is not None and self._application.checkpoints.needs_checkpoint():
            return self._now_ticks >= self._not_before_ticks
        return self.has_log_grown

    @property
    def has_log_grown(self) -> bool:
        config, applier = self._config, self._applier
        grown = (applier.applied_index - self._stored.index) / config.snapshot_entries if config.snapshot_entries else 0
        if config.snapshot_bytes and applier.bytes_since_snapshot > grown * config.snapshot_bytes:
            grown = applier.bytes_since_snapshot / config.snapshot_bytes
        if grown < 0.5 or self._now_ticks < self._not_before_ticks:
            return False
        if not self._is_staggered:
            return grown >= 1
        is_reached = grown >= (1 if self._scheduled_index == self._stored.index else self._first_interval())
        return is_reached and not self._is_restarting

    @property
    def _is_restarting(self) -> bool:
        """A snapshot would slow down the replay after a restart."""
        return self._is_replaying or self._applier.applied_index < min(
            self._recovered_index, self._core.committed_index
        )

    @property
    def is_replay_long(self) -> bool:
        """Whether a snapshot would save a restart more time than it takes."""
        config, application = self._config, self._application
        seconds = application.commands.replay_seconds
        return (
            0 < config.snapshot_replay_seconds * self._first_interval() <= seconds
            and bool(config.snapshot_entries or config.snapshot_bytes)
            and seconds >= (self._ended_tick - self._began_tick) * self._tick_seconds
            and (application.disk_machine is not None or not application.is_durable)
        )

    @property
    def has_rested(self) -> bool:
        """Whether automatic snapshots are on, and a further one keeps their share of time small."""
        is_enabled = bool(self._config.snapshot_entries or self._config.snapshot_bytes)
        return is_enabled and self._now_ticks >= max(self._pause_ends, self._ended_tick + 1 / self._tick_seconds)

    @property
    def _pause_ends(self) -> int:
        return self._ended_tick + _PAUSE_DURATIONS * (self._ended_tick - self._began_tick)

    def is_cheap_now(self, *, is_full: bool) -> bool:
        """Whether a snapshot that nothing else requires would barely disturb the node."""
        application = self._application
        blocked_seconds = application.saver.snapshot_seconds if is_full else 0
        return (
            self._now_ticks >= max(self._pause_ends, self._not_before_ticks)
            and max(blocked_seconds, application.commands.paused_seconds) <= _DELAY_SECONDS_MAX
            and not (self._stored.is_writing or self._is_restarting)
        )

    def _first_interval(self) -> float:
        """This node's share of the thresholds, above a half and at most one."""
        members = self._applier.membership.members
        if members is not self._ranked:
            self._ranked = members
            self._share = 1 - sum(node < self._config.node_id for node in members) / (2 * len(members) + 1)
        return self._share
