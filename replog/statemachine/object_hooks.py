"""What the node asks of the state machine that hosts replicated objects. Internal."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import BinaryIO

from replog.types import CommandError, Index, NodeId, Time


class ObjectHooks(ABC):
    """The hooks of replicated objects, whose code and schema change in rolling upgrades.

    `replog.objects.machine` implements them, and `replog.objects.evolution.versions` explains the
    announcements.
    """

    _replog_results_before_refusal: Sequence[bytes | CommandError] = ()
    """After `apply_batch` has raised `IncompatibleSchema`: the results of the commands before."""

    # -- the application's code --

    @property
    @abstractmethod
    def description(self) -> str:
        """A description of its schema, for display and for `are_alike`."""

    @abstractmethod
    def _replog_hosted_classes(self) -> Iterable[tuple[str, type]]:
        """The application's classes that this machine runs, each with a name for its role."""

    @abstractmethod
    def _replog_has_timers(self) -> bool:
        """Whether `advance` runs the application's code."""

    @abstractmethod
    def _replog_code_changed(self) -> None:
        """Another code version is in force from the next entry on."""

    @abstractmethod
    def _replog_has_skipped(self) -> bool:
        """Whether commands were skipped on purpose since the last call, as `UnknownCall`."""

    @abstractmethod
    def _replog_mistyped_attributes(self) -> tuple[str, ...]:
        """Name the attributes that are known to hold a value that contradicts its annotation."""

    # -- what commands have changed, from cluster version 17 on --

    @abstractmethod
    def _replog_begin_window(self) -> None:
        """The audit begins a new window of results (`replog.replica.sessions.tally`)."""

    @abstractmethod
    def _replog_window_effects(self) -> Mapping[str, int]:
        """By command, a checksum of its changes in that window. It depends on the code."""

    @abstractmethod
    def _replog_before_advance(self, index: Index) -> None:
        """The next `advance` is for the time of the entry at `index`."""

    @abstractmethod
    def _replog_indirect_changes(self, since: Index, upto: Index) -> Iterable[tuple[Index, str, str]]:
        """The changes that one object has made to another after `since`; see `IndirectChange`."""

    @abstractmethod
    def _replog_forget_changes(self, upto: Index) -> None:
        """The log no longer has the entries up to this index."""

    # -- the wall clock --

    @abstractmethod
    def _replog_needs_clock(self) -> bool:
        """Whether the leader must log its wall clock, for `_replog_set_clock`."""

    @abstractmethod
    def _replog_set_clock(self, offset_ms: int, seed: bytes, time: Time) -> None:
        """From `time` on, Unix time is cluster time plus `offset_ms`, and `seed` is the seed."""

    # -- announcements and schema switches --

    @abstractmethod
    def known_commands(self) -> bytes:
        """The commands that this node supports, as advertised to its peers."""

    @abstractmethod
    def announcement(
        self, members: Sequence[NodeId], known: Mapping[NodeId, bytes], cluster_version: int, *, follows_code: bool
    ) -> bytes | None:
        """On the leader: the payload to log for `announce`, or None if the state is up to date.

        `known` holds the `known_commands` of the members that have connected. `cluster_version` is
        logged, but may not be applied yet. With `follows_code`, changes of the recorded state are
        left to `_replog_schema_switch`.
        """

    @abstractmethod
    def announce(self, news: bytes, time: Time) -> bool:
        """Apply the leader's announcement, and return whether a switch has converted the state.

        It is called in log order. If it raises `IncompatibleSchema`, it has changed nothing.
        """

    @abstractmethod
    def _replog_is_switch_due(self) -> bool:
        """Whether the recorded schema must change before this code decides a command."""

    @abstractmethod
    def _replog_schema_switch(self, node: NodeId, members: Sequence[NodeId], last_command: Index) -> bytes:
        """On the leader `node`: rehearse the due switch, and return the payload for `announce`.

        Raises `IncompatibleSchema` if the rehearsal fails. A smaller switch may then be due.
        """

    @abstractmethod
    def _replog_is_unmigrated(self) -> bool:
        """Whether the code that holds the state has a migration for it that has not run."""

    @abstractmethod
    def _replog_query_for(self, node: NodeId, request: bytes) -> bytes:
        """Re-encode a query of this code for the code of `node`. It is unchanged if none fits."""

    @abstractmethod
    def _replog_failed_migrations(self) -> Sequence[str]:
        """Describe the migrations that the latest `announcement` left out, because they raised."""

    # -- a state that other code has written --

    @abstractmethod
    def preview(
        self, announcements: Sequence[tuple[Index, bytes]], commands: Callable[[Index, Index | None], Iterable[bytes]]
    ) -> None:
        """At startup: raise `ApplicationOutdated` if the log after the snapshot cannot be replayed.

        `commands` reads the commands from one index up to another, or to the end of the log.
        """

    @abstractmethod
    def _replog_may_suspend(
        self, node: NodeId, announcements: Sequence[tuple[Index, bytes]], *, has_other_code: bool
    ) -> bool:
        """After `preview` has raised: whether `node` should start all the same, and keep its vote.

        That is so if it still awaits its upgrade, or if it only lacks a command of the code in
        force. Code that would discard stored data must be refused before it replaces a majority.
        """

    @abstractmethod
    def _replog_restore_view(self, source: BinaryIO, node: NodeId, *, is_provisional: bool = False) -> bool | None:
        """After `restore` has raised `IncompatibleSchema`: load what this code can read of it.

        Returns whether the objects now show that state, or None if `node` must not be suspended.
        `is_provisional` says that other code than the one in force has built the state.
        """

    @abstractmethod
    def _replog_changed_by_loading(self, source: BinaryIO) -> str:
        """After `restore`: name a part of the state that differs from its snapshot, if any does."""

    @abstractmethod
    def _replog_would_lose_state(self) -> bool:
        """Whether a snapshot would lack state that the previous version of the code needs."""

    @abstractmethod
    def _replog_discard(self, paths: Sequence[str]) -> None:
        """Receive `NodeConfig.discard`, before the state is restored."""

    @abstractmethod
    def _replog_is_discarding(self) -> bool:
        """Whether `NodeConfig.discard` leaves out part of the state that the cluster still has."""
