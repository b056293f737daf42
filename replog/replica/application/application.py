"""`Application`: the state machine as the replica sees it, whose methods cannot harm the node."""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from typing import Any, cast
from zlib import crc32

from replog.cluster_version import VERSION_2, VERSION_6, VERSION_17
from replog.replica.application.checkpoints import Checkpoints
from replog.replica.application.code_change import CodeChange, OwnCode
from replog.replica.application.commands import Commands
from replog.replica.application.failures import Failures, wrong_type
from replog.replica.application.guard import HookGuard
from replog.replica.application.loader import StateLoader
from replog.replica.application.restore_progress import RestoreProgress
from replog.replica.application.saver import StateSaver
from replog.replica.application.snapshot_digest import (
    OWN_PART,
    DigestBudget,
)
from replog.replica.application.start_progress import StartProgress
from replog.replica.sessions.format import Table
from replog.replica.sessions.table import Sessions
from replog.replica.sessions.tally import CHANGES
from replog.statemachine import (
    DiskStateMachine,
    HasMetrics,
    ScreensCommands,
    StateMachine,
    UsesWallClock,
)
from replog.statemachine.digests import Digest
from replog.statemachine.hooks import hooks_of
from replog.types import Index, Term, Time


class Application:
    """Has the state machine, what is replicated beside it, and the parts that call its methods."""

    def __init__(
        self,
        state_machine: StateMachine,
        failures: Failures,
        seconds: Callable[[], float],
        own_code: OwnCode,
        sessions: Sessions | None = None,
    ) -> None:
        """`seconds` is a monotonic clock. With a frozen one, no turn ends early."""
        self.state_machine = state_machine
        self.failures = failures
        self.guard = HookGuard(failures)
        self.now = seconds
        self.sessions = Sessions() if sessions is None else sessions
        """The session table, which is part of the replicated state and its snapshots."""
        self.cluster_version = VERSION_2
        """The cluster version in effect at the applied index."""

        self.is_durable = type(state_machine).durable_index is not StateMachine.durable_index
        """Whether the state machine has its own storage, and tells where a replay begins."""
        self.disk_machine = state_machine if isinstance(state_machine, DiskStateMachine) else None
        self.hooks = hooks_of(state_machine)
        self.versioned = self.hooks.objects
        self.is_built_in = self.hooks.steps is state_machine
        self.may_change = not self.hooks.traits.has_fixed_rules
        """Whether the application's code decides what a command does."""
        if self.versioned is not None:
            has_timers = self.versioned._replog_has_timers()
        else:
            has_timers = type(state_machine).advance is not StateMachine.advance
        self.has_timers = self.may_change and has_timers
        """Whether that code also runs when time passes, so that any entry can act as a command."""
        self.compares_results = self.hooks.traits.compares_results
        if self.disk_machine is not None or self.versioned is not None:
            self.hooks.steps._replog_use_clock(seconds)

        self.start = StartProgress()
        self.restoring = RestoreProgress()
        self.snapshot_digests = DigestBudget()
        self.code = CodeChange(self, own_code, self.start)
        self.commands = Commands(self, self.code)
        self.checkpoints = Checkpoints(self, self.disk_machine)
        self.saver = StateSaver(self, self.code, self.checkpoints)
        self.loader = StateLoader(self, self.code, self.start, self.restoring, self.checkpoints)

    @classmethod
    def quiet(
        cls, state_machine: StateMachine, own_code: OwnCode | None = None, sessions: Sessions | None = None
    ) -> Application:
        """Return an instance for offline work, which has no logging and a frozen clock."""
        return cls(state_machine, Failures("", lambda: 0.0, logs=False), lambda: 0.0, own_code or OwnCode(), sessions)

    # -- entries other than commands --------------------------------------------------------------

    def announce(self, versions: bytes, index: Index) -> bool:
        """See `ObjectHooks.announce`. A migrated object gets its first `advance` at `index`."""
        if self.versioned is not None:
            self.versioned._replog_before_advance(index)
        has_converted = self.versioned is not None and self.versioned.announce(versions, self.sessions.time)
        self.code.review()
        return has_converted

    def set_cluster_version(self, version: int, index: Index) -> None:
        """The entries after `index` are applied under `version`."""
        self.assume_cluster_version(version)
        self.guard.attempt("set_cluster_version", index, lambda: self.state_machine.set_cluster_version(version))

    def assume_cluster_version(self, version: int) -> None:
        """As `set_cluster_version`, without telling a state machine that is not at that index."""
        self.cluster_version = version
        if version >= VERSION_17:
            self.sessions.begin_keeping_keys()

    # -- time -------------------------------------------------------------------------------------

    def prepare_advance(self, time: Time) -> bool:
        """Whether `advance` may be called now. False: the state machine needs another turn."""
        return self.hooks.steps._replog_prepare_advance(time, lambda: self.commands.is_turn_over)

    def advance(self, time: Time, index: Index) -> None:
        """Advance the cluster time to `time`, at the entry `index`."""
        self.sessions.advance(time)
        machine = self.state_machine
        if self.versioned is not None:
            self.versioned._replog_before_advance(index)
        if type(machine).advance is not StateMachine.advance:
            self.guard.attempt("advance", index, lambda: machine.advance(time))

    def begin_window(self, after: Index) -> None:
        """Begin a new window of the audit's running checksums."""
        self.sessions.tally.begin_window(after)
        if self.versioned is not None:
            self.versioned._replog_begin_window()

    def window_effects(self) -> dict[str, int]:
        """Return the checksums of what each command has changed in this window, as audit parts."""
        effects = self.versioned._replog_window_effects() if self.versioned is not None else {}
        return {f"{CHANGES} after {self.sessions.tally.window_since} by {name}": each for name, each in effects.items()}

    @property
    def needs_wall_clock(self) -> bool:
        """Whether a leader must log its clock (`replog.replica.log.clock_records`)."""
        if isinstance(self.state_machine, UsesWallClock):
            return True
        return self.versioned is not None and self.versioned._replog_needs_clock()

    def set_wall_clock(self, offset_ms: int, seed: bytes, index: Index) -> None:
        """Apply the leader's record of its clock, at the entry `index`."""
        if self.versioned is not None:
            self.versioned._replog_set_clock(offset_ms, seed, self.sessions.time)
        if isinstance(machine := self.state_machine, UsesWallClock):
            self.guard.attempt("wall_clock_set", index, lambda: machine.wall_clock_set(offset_ms))

    def begin_term(self, term: Term, index: Index) -> None:
        """A new leader's term starts at the entry `index`."""
        self.sessions.begin_term(term)
        machine = self.state_machine
        if type(machine).begin_term is not StateMachine.begin_term:
            self.guard.attempt("begin_term", index, lambda: machine.begin_term(term))

    def after_recovery(self, floor: int, index: Index) -> None:
        """Committed entries before `index` may have been lost in a recovery."""
        self.guard.attempt("after_recovery", index, lambda: self.state_machine.after_recovery(floor))

    def wakes_at(self) -> Time | None:
        """When the state machine next has something to do without a command."""
        machine = self.state_machine
        if type(machine).wakes_at is StateMachine.wakes_at:
            return None
        time = self.guard.attempt("wakes_at", None, machine.wakes_at)
        if time is None or type(time) is int:
            return time
        self.failures.add("wakes_at", None, wrong_type("it", time, "an int or None"))
        return None

    # -- the other hooks --------------------------------------------------------------------------

    def durable_index(self) -> Index:
        """Raises `StateMachineFailed`."""
        if self.disk_machine is not None:
            return self.checkpoints.resumed_index
        found = self.guard.call("durable_index", None, self.state_machine.durable_index)
        if type(found) is not int or found < 0:
            raise self.guard.failed(
                "durable_index", None, f"it returned {type(found).__name__} {found!r:.40}, not an index"
            )
        return found

    def metrics(self) -> list[Any]:
        """The state machine's own metric families; none if the hook fails."""
        if not isinstance(machine := self.state_machine, HasMetrics):
            return []
        found: list[Any] = self.guard.attempt("state_metrics", None, lambda: list(machine.state_metrics()), [])
        return found

    def screen(self, payloads: Sequence[bytes], entry_bytes_max: int) -> Sequence[bytes]:
        """Call an application's `screen`. Raises `StateMachineFailed`.

        Each command must keep its place in its session, and followers would refuse a larger entry.
        """
        machine = cast("ScreensCommands", self.state_machine)
        found: list[bytes] = self.guard.call("screen", None, lambda: [*machine.screen([*payloads])])
        if len(found) != len(payloads) or not all(isinstance(each, bytes) for each in found):
            raise self.guard.failed("screen", None, "it must return one bytes object for each command")
        if max(map(len, found), default=0) > entry_bytes_max:
            raise self.guard.failed("screen", None, f"it returned a command above entry_bytes_max = {entry_bytes_max}")
        return found

    def frees_space(self, command: bytes) -> bool:
        """False if the hook fails."""
        return self.guard.attempt("frees_space", None, lambda: self.state_machine.frees_space(command)) is True

    def digest(self, index: Index, sweep: int | None, snapshot: object = None) -> Generator[None, None, Digest]:
        """See `BuiltInStateMachine._replog_digest`. A `state_digest` that fails is left out.

        Without a `sweep`, the digest covers the whole state. `snapshot` is a writer that has just
        captured the same state.
        """
        began = self.now()
        own = self.guard.attempt("state_digest", index, self.state_machine.state_digest, b"")
        self.snapshot_digests.note_blocking(self.now() - began)
        if not isinstance(own, bytes):
            self.failures.add("state_digest", index, wrong_type("it", own))
        steps = self.hooks.steps
        if sweep is None:
            found = yield from steps._replog_whole_digest()
        elif snapshot is None:
            found = yield from steps._replog_digest(sweep)
        else:
            found = yield from steps._replog_snapshot_digest(sweep, snapshot)
        if own and isinstance(own, bytes):
            return found._replace(parts={OWN_PART: crc32(own), **found.parts})
        return found

    def frozen_sessions(self, index: Index) -> Table:
        return self.sessions.freeze(index, with_tally=self.cluster_version >= VERSION_6)

    def close(self) -> None:
        """Never raises. A failure is logged."""
        if self.disk_machine is not None:
            self.checkpoints.close()
        else:
            self.guard.attempt("close", None, self.state_machine.close)
