"""What the node asks of replog's own state machines, beyond the public contract. Internal.

Each class below groups the hooks for one purpose. A state machine implements a group by inheriting
from it, and the node finds the groups with `hooks_of`. The hooks are not part of `StateMachine`,
since an application's class may use their names for something else. Applications also extend the
built-in classes, so a new hook needs a name that starts with `_replog_`.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from dataclasses import dataclass
from typing import Any, BinaryIO, Literal

from replog.statemachine import AppliesInSteps, StateMachine
from replog.statemachine.digests import Digest
from replog.statemachine.kinds import HasTraits, Traits, traits_of
from replog.statemachine.object_hooks import ObjectHooks
from replog.system.directories import remove_numbered
from replog.types import Entry, SnapshotWriter, Time


class FormatHooks:
    """Recognizes data and requests that an older or a newer release has written."""

    def check_snapshot(self, source: BinaryIO) -> None:
        """Raise `FormatUnknown` if a newer release wrote this state. Changes nothing."""

    def ambiguity(self, payload: bytes) -> str:  # noqa: ARG002 - for subclasses
        """Why builds without a cluster version disagree on this command; empty: they agree."""
        return ""


class SpaceHooks:
    """Tells the node how much memory and disk space the state needs, and frees some of it."""

    _replog_copied_bytes = 0
    """Set by `screen`: how much stored data its commands may duplicate."""

    def _replog_memory_needed(self) -> int | None:
        """The most that a snapshot or a deletion allocates. None: enough for an encoded state."""
        return None

    def _replog_snapshot_bytes_min(self) -> int:
        """A lower bound for the size of a snapshot, if the state can outgrow its log."""
        return 0

    def _replog_shed(self) -> bool:
        """Space is short: drop some of what a snapshot need not have. True: call again."""
        return False


class ReplayHooks:
    """Lets a state machine rebuild its state from the log, at a start or for a backup."""

    def _replog_begin_replay(self) -> None:
        """The node replays its log at startup. Work that is cheaper in bulk may be deferred."""

    def _replog_end_replay(self) -> Iterator[None]:
        """The steps of the deferred work. Commands and queries may run between them."""
        return iter(())

    def _replog_blank_type(self) -> type[StateMachine] | None:
        """A class whose new instances have this state, if known. Called before the node starts."""
        return None


class BuiltInStateMachine(StateMachine, HasTraits, FormatHooks):
    """A state machine of replog whose rules and formats follow the cluster version.

    Its own hooks divide long work into short steps, so that the event loop is never blocked.
    """

    _step_clock: Callable[[], float] = float
    """The node's clock, for timing steps. Without a node it stands still."""

    def _replog_use_clock(self, seconds: Callable[[], float]) -> None:
        self._step_clock = seconds

    def _replog_digest(self, sweep: int) -> Generator[None, None, Digest]:  # noqa: ARG002 - for subclasses
        """Digest the state in short steps, the first of which captures it.

        `sweep` selects the parts if there is no time for all.
        """
        yield from ()
        return Digest({})

    def _replog_snapshot_digest(self, sweep: int, snapshot: object) -> Generator[None, None, Digest]:  # noqa: ARG002 - for subclasses
        """Like `_replog_digest`, for the state that `snapshot` has just captured."""
        return self._replog_digest(sweep)

    def _replog_whole_digest(self) -> Generator[None, None, Digest]:
        """Digest the whole state in short steps, with one part per table or attribute.

        The result has no parts if something could not be covered. No command may be applied until
        the last step, but queries and checkpoints may run, and the caller may abandon the steps.
        """
        return self._replog_digest(0)

    def _replog_prepare_advance(self, time: Time, is_over: Callable[[], bool]) -> bool:  # noqa: ARG002 - for subclasses
        """Precompute for `advance` without changing state, until `is_over()`. False: call again."""
        return True

    def _replog_run_background_step(self) -> None:
        """Do a short step of local work that changes no result. Called on every tick."""

    def _replog_call_in_thread(self) -> tuple[int, object] | None:
        """The id of the thread that is running a command or query off the event loop, if any.

        The second value is the command's `Entry`, or another object that stands for the query. The
        watchdog calls this from its own thread.
        """
        return None

    def _replog_needs_only_flush(self) -> bool:
        """Whether `needs_checkpoint` is true for the sake of readers, and not of the log's size."""
        return False


class NullMachine(BuiltInStateMachine):
    """It has no state, and its commands and internal hooks do nothing."""

    def apply(self, entry: Entry) -> bytes:  # noqa: ARG002 - the interface
        return b""

    def snapshot(self) -> SnapshotWriter:
        raise NotImplementedError

    def restore(self, source: BinaryIO) -> None:
        raise NotImplementedError


@dataclass(frozen=True, slots=True, kw_only=True)
class MachineHooks:
    """The hooks of one state machine, by purpose.

    Each group is the state machine itself if it implements that group, and otherwise the defaults.
    """

    traits: Traits
    steps: BuiltInStateMachine
    formats: FormatHooks
    space: SpaceHooks
    replay: ReplayHooks
    objects: ObjectHooks | None
    """This group has no defaults, so it is None unless the state machine hosts objects."""


def hooks_of(machine: object) -> MachineHooks:
    """Find the hooks of `machine`. Those of a state machine that it wraps do not count."""
    return MachineHooks(
        traits=traits_of(machine.__class__),
        steps=machine if isinstance(machine, BuiltInStateMachine) else NullMachine(),
        formats=machine if isinstance(machine, FormatHooks) else FormatHooks(),
        space=machine if isinstance(machine, SpaceHooks) else SpaceHooks(),
        replay=machine if isinstance(machine, ReplayHooks) else ReplayHooks(),
        objects=machine if isinstance(machine, ObjectHooks) else None,
    )


def forwarded_hook(machine: object, name: Literal["_apply_format_1", "_start_queries", "_queries_on_loop"]) -> Any:
    """A hook that `machine` has, or forwards to a built-in one with `__getattr__`; or None.

    A default in `StateMachine` would hide the wrapped hook, and so change such a wrapper's results.
    """
    return getattr(machine, name, None)


def abandon_steps(machine: AppliesInSteps) -> None:
    """Drop a paused command, which was prepared on a state that is being replaced."""
    machine._replog_unfinished = None


def remove_discarded(directory: str) -> None:
    """Delete the files that the default `DiskStateMachine.discard` has moved out of `directory`."""
    remove_numbered(f"{directory}.discarded")
