"""`Application`: wraps a state machine, and contains the failures of its methods."""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from contextlib import suppress
from io import SEEK_SET, BufferedIOBase, BufferedReader, BufferedWriter, BytesIO, RawIOBase
from typing import Any, BinaryIO, Final, NamedTuple, cast
from zlib import crc32

from replog.cluster_version import VERSION_2, VERSION_6, VERSION_9, VERSION_14, VERSION_15
from replog.errors import (
    ApplicationOutdated,
    IncompatibleSchema,
    LocalFailure,
    MalformedMessage,
    ReplogError,
    StateCorrupt,
    StateMachineFailed,
)
from replog.replica.application.checkpoint_record import FrozenCheckpoint, StoredCheckpoint, decode_record
from replog.replica.application.code_identity import CodeIdentity
from replog.replica.application.failures import Failures, wrong_type
from replog.replica.application.file_list import FileList, read_file_list
from replog.replica.application.snapshot_digest import (
    CONTINUING,
    OWN_PART,
    REFUSING,
    DigestBudget,
    SnapshotDigest,
    describe_difference,
    describe_mismatch,
)
from replog.replica.application.state_files import StateFiles
from replog.replica.effects import Result
from replog.replica.sessions.format import Table, read_table
from replog.replica.sessions.ranges import Ranges
from replog.replica.sessions.table import Sessions, add_snapshot_digest
from replog.statemachine import (
    AppliesInSteps,
    CommandError,
    DiskStateMachine,
    HasMetrics,
    HasStateFiles,
    ScreensCommands,
    StateFile,
    StateMachine,
    UsesWallClock,
)
from replog.statemachine.batches import apply_each
from replog.statemachine.digests import Digest, finish
from replog.statemachine.hooks import forwarded_hook, hooks_of, remove_discarded
from replog.storage import format_1
from replog.system.interrupts import reraise_if_interrupt
from replog.text.escaping import readable
from replog.types import Declined, Index, NodeId, SnapshotWriter, Term, Time

APPLY_BATCH_MAX: Final = 512
"""The maximum batch for one `apply_batch`, which blocks the node and cannot be preempted."""
_TURN_SECONDS: Final = 0.005
"""The time budget for applying in one turn, which keeps heartbeats on time."""
_CALL_SECONDS: Final = 0.02
"""The target duration of one call. Batches are sized to it from recent timings."""
_FULL_BATCH_SECONDS: Final = _CALL_SECONDS / APPLY_BATCH_MAX
"""Commands that take at most this long each allow the largest batch."""
_SLOW_SECONDS: Final = 0.25
"""Slower calls are logged."""
_READ_BUFFER_BYTES: Final = 1 << 16
_ONLY_BYTES: Final = {bytes}
_CHANGE_STATE: Final = frozenset({"advance", "wall_clock_set", "begin_term", "set_cluster_version", "after_recovery"})
"""The hooks that apply a log entry, so that the node cannot continue after a `LocalFailure`."""
_STOP_NODE: Final = _CHANGE_STATE | {"open", "checkpoint", "needs_checkpoint"}
"""With those of a `DiskStateMachine`, whose durable state is in doubt after one."""


def _comes_from_replog(error: BaseException) -> bool:
    """Whether the error was raised in replog code that the application called."""
    frame = error.__traceback__
    while frame is not None and frame.tb_next is not None:
        frame = frame.tb_next
    return frame is not None and str(frame.tb_frame.f_globals.get("__name__", "")).startswith("replog.")


class View(NamedTuple):
    """What a suspended node has loaded of a newer release's snapshot."""

    refusal: IncompatibleSchema
    is_readable: bool


class Application:
    """Calls a state machine safely. `restore` and snapshot writers run in another thread."""

    def __init__(self, state_machine: StateMachine, failures: Failures, seconds: Callable[[], float]) -> None:
        """`seconds` is a monotonic clock. With a frozen one, no turn ends early."""
        self.state_machine = state_machine
        self.failures = failures
        self.now = seconds
        self._turn_ends = 0.0
        self.batch_size = APPLY_BATCH_MAX
        """The batch size for the next `apply`."""
        self.replay_seconds = 0.0
        """The time spent on commands since the last snapshot, which a restart would spend again."""
        self.paused_seconds = 0.0
        """The time spent so far on a command that continues in a later turn."""
        self.snapshot_seconds = 0.0
        """How long the state machine's last `snapshot` blocked the node."""
        self.is_durable = type(state_machine).durable_index is not StateMachine.durable_index
        """Whether the state machine has its own storage, and tells where a replay begins."""
        self.sessions = Sessions()
        """The session table, which is part of the replicated state and its snapshots."""
        self.cluster_version = VERSION_2
        """The cluster version in effect at the applied index."""
        self.disk_machine = state_machine if isinstance(state_machine, DiskStateMachine) else None
        self._stepping = state_machine if isinstance(state_machine, AppliesInSteps) else None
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
        self.code = CodeIdentity()
        """Identifies that code (`replog.replica.rollout`)."""
        self.checks_code = True
        """False if the operator has turned comparisons off, and so accepts any outcome."""
        self.is_read_directly = False
        """The program holds the objects, and may read them without asking the node."""
        self.is_switch_due = False
        """The recorded schema is not this code's, so a command's values could be reset later."""
        self.is_unmigrated = False
        """That switch has a migration, without which this code may misread the state."""
        self.in_flight_at_stop = range(0)
        """The entries that this node had stored, but not applied, when it last stopped cleanly."""
        self.declined_at: Index = 0
        """The last of them that was declined, because this code's migration had not run."""
        self.is_discarding = False
        """`NodeConfig.discard` leaves out part of the state that the cluster still has."""
        self.has_discarded = False
        """The discarded data is deleted, but a restart needs `discard` until the next snapshot."""
        self.suspendable_as: NodeId = ""
        """This node's id, if it may be suspended at a snapshot that its code cannot hold."""
        self.view: View | None = None
        """Describes the state for as long as it is only a view of such a snapshot."""
        self.compares_results = self.hooks.traits.compares_results
        self.start_problem = ""
        """Why the start could not use the state machine's files (`replog.replica.disk_state`)."""
        self.is_state_missing = False
        """The start could not rebuild the state either, so a peer must send it."""
        self.restored_bytes = 0
        """How far `restore`, in its thread, has read the snapshot."""
        self.snapshot_digests = DigestBudget()
        self.snapshot_mismatch = ""
        """How the state that was restored last differs from its snapshot's digest, if it does."""
        self.accepts_mismatch: Callable[[], bool] = lambda: False
        """Tells whether an operator has accepted this node's state as its code loads it."""
        self.has_accepted_mismatch = False
        """The state differs from its snapshot, so a restart needs a newer one."""
        self.backup_index: Index = 0
        """The index of a backup's snapshot, if the node has not served it before this start."""
        self.files: StateFiles | None = None
        """The files of a `HasStateFiles`, once its directory is known."""
        self.flushed_index: Index = 0
        """The index of the checkpoint that a `DiskStateMachine` has stored."""
        self._resumed_index: Index = 0
        self._is_open = self.disk_machine is None
        if self.disk_machine is not None or self.versioned is not None:
            self.hooks.steps._step_clock = seconds

    @classmethod
    def quiet(cls, state_machine: StateMachine) -> Application:
        """An instance with no logging and a frozen clock."""
        return cls(state_machine, Failures("", lambda: 0.0, logs=False), lambda: 0.0)

    @property
    def code_version(self) -> str:
        """The version of this node's code; empty if the code is fixed or unknown."""
        record = self.sessions.code
        if self.code.version in record.hosts.fingerprints.values():
            return record.version
        return self.code.name(record.version, self.cluster_version)

    @property
    def has_other_code(self) -> bool:
        """Whether the code in force at the applied index is known not to be this node's."""
        in_force = self.sessions.code.version
        if in_force == self.code.version or self.code.version in self.sessions.code.hosts.fingerprints.values():
            return False
        return bool(in_force and self.code.version) and self.checks_code and not self.code.matches(in_force)

    # -- commands ---------------------------------------------------------------------------------

    def begin_turn(self) -> None:
        """Start a new time budget for applying."""
        self._turn_ends = self.now() + _TURN_SECONDS

    @property
    def turn_seconds(self) -> float:
        """The time since `begin_turn`."""
        return self.now() - self._turn_ends + _TURN_SECONDS

    @property
    def is_turn_over(self) -> bool:
        return self.now() > self._turn_ends

    def apply(
        self, first: Index, term: Term, time: Time, payloads: list[bytes], may_pause: bool = True
    ) -> tuple[list[Result], bool]:
        """Apply the commands from the index `first` on.

        Returns the results, which cover only a prefix if the time budget runs out, and whether they
        are all bytes. With `may_pause` there may be none: a long command takes several turns.
        """
        if self.is_unmigrated and self.has_other_code and self.cluster_version >= VERSION_15:
            # After a stop of all nodes, this replay becomes the cluster's state. New code would
            # store such a call in cents, and its migration would then convert it a second time.
            if first in self.in_flight_at_stop:
                self.declined_at = first
                return [CommandError("UpgradePending", "the call was in flight when a migration was deployed")], False
            if first < self.in_flight_at_stop.start:
                payloads = payloads[: self.in_flight_at_stop.start - first]
        machine, count = self.state_machine, len(payloads)
        began = self.now()
        results: Any
        stepping = self._stepping if may_pause else None
        if stepping is None and type(machine).apply_batch is StateMachine.apply_batch:
            results = apply_each(machine.apply, first, term, time, payloads, seconds=self.now, until=self._turn_ends)
            count = len(results)
        else:
            try:
                if stepping is not None:
                    results = stepping.apply_in_steps(first, term, time, payloads[:], lambda: self.is_turn_over)
                    if type(results) in (list, tuple) and (done := len(results)) < count and not (count := done):
                        self.paused_seconds += self.now() - began
                        return [], True
                else:
                    results = machine.apply_batch(first, term, time, payloads[:])  # it may modify its list
            except IncompatibleSchema:
                results = list(self.versioned._replog_results_before_refusal) if self.versioned is not None else []
                if not (count := len(results)):  # otherwise the next batch begins with the refused command
                    raise
            except (ApplicationOutdated, LocalFailure):
                raise  # the errors that stop the node
            except BaseException as error:  # noqa: BLE001 - any exception is the command's result
                reraise_if_interrupt(error)
                results = self._apply_singly(first, term, time, payloads, error)
        are_bytes = type(results) is list and len(results) == count and set(map(type, results)) == _ONLY_BYTES
        if not are_bytes:
            results = self._checked(first, results, count)
        self._measure(first, count, self.now() - began)
        return results, are_bytes

    def apply_format_1(self, first: Index, term: Term, time: Time, payloads: list[bytes]) -> tuple[list[Result], bool]:
        """As `apply`, for commands that were proposed under data format 1.

        They are ordinary commands, except to the key-value store, whose encoding has changed.
        """
        apply = forwarded_hook(self.state_machine, "_apply_format_1")
        if apply is None:
            return self.apply(first, term, time, payloads, may_pause=False)
        results = self._checked(first, apply(first, payloads[:]), len(payloads))
        # A subscriber to the log would decode them as commands of today: its history begins later.
        self.sessions.without_effect = Ranges(first + len(results) - 1)
        return results, set(map(type, results)) == _ONLY_BYTES

    def _apply_singly(
        self, first: Index, term: Term, time: Time, payloads: Sequence[bytes], error: BaseException
    ) -> list[Result]:
        """After `apply_batch` raised, retry each command alone to find those that fail.

        Batch boundaries differ between nodes, so results must not depend on them. This is correct
        if `apply_batch` raises before changing anything, as its contract requires.
        """
        if len(payloads) == 1:
            return [CommandError.of(error)]
        self.failures.add("apply_batch", first, error)
        results: list[Result] = []
        for index, payload in enumerate(payloads, first):
            results += self.apply(index, term, time, [payload], may_pause=False)[0]
        return results

    def _checked(self, first: Index, results: Any, count: int) -> list[Result]:
        """Validate the results, converting and logging anything other than bytes as an error."""
        if type(results) not in (list, tuple) or len(results) != count:
            found = f"{len(results)} results" if type(results) in (list, tuple) else type(results).__name__
            text = f"apply_batch returned {found} for {count} command{'s' if count > 1 else ''}"
            self.failures.add("apply_batch", first, text, count=count)
            return [CommandError("TypeError", text) for _ in range(count)]
        return [
            result if type(result) is bytes else self._result(index, result)
            for index, result in enumerate(results, first)
        ]

    def _result(self, index: Index, result: Any) -> Result:
        """What `apply` returned in place of bytes, as bytes or as an error."""
        if issubclass(type(result), CommandError) and isinstance(result.cause, LocalFailure):
            raise result.cause
        try:
            if isinstance(result, CommandError):
                if not isinstance(result, Declined):
                    cause = result.cause if result.cause is not None else f"{result.kind}: {result.message}"
                    self.failures.add("apply", index, cause)
                # Drop the cause, which keeps the call's frames alive.
                return CommandError(result.kind, result.message)
            if isinstance(result, (bytes, bytearray, memoryview)):
                return bytes(memoryview(result))
            text = wrong_type("apply", result)
        except BaseException as error:  # noqa: BLE001 - inspecting the result may run application code
            reraise_if_interrupt(error)
            text = f"apply returned {type(result).__name__}, which cannot be read: {type(error).__name__}"
        self.failures.add("apply", index, text)
        return CommandError("TypeError", text)

    def _measure(self, first: Index, count: int, seconds: float) -> None:
        self.replay_seconds += seconds + self.paused_seconds
        self.paused_seconds = 0.0
        if seconds >= _SLOW_SECONDS:
            self.failures.slow(
                "apply", f"index {first}" if count == 1 else f"the {count} commands from index {first} on", seconds
            )
        if seconds > count * _FULL_BATCH_SECONDS or self.batch_size < APPLY_BATCH_MAX:
            fitting = int(count * _CALL_SECONDS / seconds) if seconds > 0 else APPLY_BATCH_MAX
            self.batch_size = max(1, min(fitting, 2 * self.batch_size, APPLY_BATCH_MAX))

    def screen(self, payloads: Sequence[bytes]) -> Sequence[bytes]:
        """Call an application's `screen`. Each command must keep its place in its session."""
        machine = cast("ScreensCommands", self.state_machine)
        found: list[bytes] | None = self._try("screen", None, lambda: [*machine.screen([*payloads])])
        if found is not None:
            if len(found) == len(payloads) and all(isinstance(each, bytes) for each in found):
                return found
            self.failures.add("screen", None, "it must return one bytes object for each command")
        return payloads if len(payloads) <= 1 else [self.screen([each])[0] for each in payloads]

    def announce(self, versions: bytes) -> bool:
        """See `ObjectHooks.announce`."""
        has_converted = self.versioned is not None and self.versioned.announce(versions, self.sessions.time)
        self.review_schema()
        return has_converted

    def review_schema(self) -> None:
        self.is_switch_due = self.checks_code and self.versioned is not None and self.versioned._replog_is_switch_due()
        self.is_unmigrated = (
            self.is_switch_due and self.versioned is not None and self.versioned._replog_is_unmigrated()
        )
        has_needed_setting = self.is_discarding or self.has_discarded
        self.is_discarding = self.versioned is not None and self.versioned._replog_is_discarding()
        self.has_discarded = has_needed_setting and not self.is_discarding

    def set_cluster_version(self, version: int, index: Index) -> None:
        """The entries after `index` are applied under `version`."""
        self.cluster_version = version
        self._try("set_cluster_version", index, lambda: self.state_machine.set_cluster_version(version))

    # -- time -------------------------------------------------------------------------------------

    def prepare_advance(self, time: Time) -> bool:
        """Whether `advance` may be called now. False: the state machine needs another turn."""
        return self.hooks.steps._prepare_advance(time, lambda: self.is_turn_over)

    def advance(self, time: Time, index: Index) -> None:
        """Advance the cluster time to `time`, at the entry `index`."""
        self.sessions.advance(time)
        machine = self.state_machine
        if type(machine).advance is not StateMachine.advance:
            self._try("advance", index, lambda: machine.advance(time))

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
            self._try("wall_clock_set", index, lambda: machine.wall_clock_set(offset_ms))

    def begin_term(self, term: Term, index: Index) -> None:
        """A new leader's term starts at the entry `index`."""
        self.sessions.begin_term(term)
        machine = self.state_machine
        if type(machine).begin_term is not StateMachine.begin_term:
            self._try("begin_term", index, lambda: machine.begin_term(term))

    def after_recovery(self, floor: int, index: Index) -> None:
        """Committed entries before `index` may have been lost in a recovery."""
        self._try("after_recovery", index, lambda: self.state_machine.after_recovery(floor))

    def wakes_at(self) -> Time | None:
        """When the state machine next has something to do without a command."""
        machine = self.state_machine
        if type(machine).wakes_at is StateMachine.wakes_at:
            return None
        time = self._try("wakes_at", None, machine.wakes_at)
        if time is None or type(time) is int:
            return time
        self.failures.add("wakes_at", None, wrong_type("it", time, "an int or None"))
        return None

    # -- a state machine with its own files --------------------------------------------------------

    def locate_files(self, directory: str) -> None:
        """Set `files`. That calls no hook, so the state machine need not be open."""
        if isinstance(machine := cast("object", self.disk_machine), HasStateFiles) and self.files is None:
            self.files = StateFiles(machine, directory, lambda hook, *rest: self._try(hook, None, *rest))

    def open(self, directory: str) -> StoredCheckpoint | None:
        """Raises `StateMachineFailed`, `LocalFailure` or `FormatUnknown`."""
        machine = self.disk_machine
        assert machine is not None
        self._is_open = True
        self.locate_files(directory)
        record = self._call("open", None, lambda: machine.open(directory))
        if record is not None and not isinstance(record, bytes):
            raise self._failed("open", None, wrong_type("it", record, "bytes or None"))
        return decode_record(record, directory) if record is not None else None

    def resume(self, stored: StoredCheckpoint) -> None:
        """Continue from the checkpoint that `open` has returned."""
        self.sessions.restore(BytesIO(stored.sessions), stored.last_index)
        self.set_cluster_version(stored.cluster_version, stored.last_index)
        self._resumed_index = self.flushed_index = stored.last_index

    def discard(self, directory: str) -> None:
        """Close the state machine, and have it empty `directory`. Raises `StateMachineFailed`."""
        machine = self.disk_machine
        assert machine is not None
        self.close()
        self._call("discard", None, lambda: machine.discard(directory))

    def remove_discarded(self, directory: str) -> None:
        """`directory` holds a usable state, so only the latest discarded files are kept."""
        assert self.disk_machine is not None
        remove_discarded(directory)

    def needs_checkpoint(self) -> bool:
        """False if the hook fails. Raises `LocalFailure`."""
        if self.disk_machine is None:
            return False
        try:
            return bool(self._call("needs_checkpoint", None, self.disk_machine.needs_checkpoint))
        except StateMachineFailed:
            return False

    def checkpoint(self, index: Index, term: Term) -> Callable[[], None]:
        """Returns the flush. Both it and this raise `StateMachineFailed` or `LocalFailure`."""
        machine = self.disk_machine
        assert machine is not None
        sessions = self.frozen_sessions(index)
        frozen = FrozenCheckpoint(index=index, term=term, cluster_version=self.cluster_version, sessions=sessions)
        flush = self._call("checkpoint", index, lambda: machine.checkpoint(frozen))
        if not callable(flush):
            raise self._failed("checkpoint", index, wrong_type("it", flush, "a function"))

        def checked_flush() -> None:
            self._call("checkpoint", index, flush)
            self.flushed_index = index

        return checked_flush

    def listed_files(self) -> Sequence[StateFile] | None:
        """The files that a snapshot may list in place of their contents; None if it must not."""
        return self.files.for_snapshot() if self.files is not None and self.cluster_version >= VERSION_14 else None

    @property
    def spared_bytes(self) -> int:
        """The part of `checkpoint_space_needed` that such snapshots make unnecessary."""
        return self.files.spared_bytes() if self.files is not None and self.cluster_version >= VERSION_14 else 0

    def checkpoint_now(self, index: Index, term: Term) -> None:
        """Take a checkpoint and flush it, if the state machine has files. It blocks."""
        if self.disk_machine is not None:
            self.checkpoint(index, term)()

    # -- the other hooks --------------------------------------------------------------------------

    def durable_index(self) -> Index:
        """Raises `StateMachineFailed`."""
        if self.disk_machine is not None:
            return self._resumed_index
        found = self._call("durable_index", None, self.state_machine.durable_index)
        if type(found) is not int or found < 0:
            raise self._failed("durable_index", None, f"it returned {type(found).__name__} {found!r:.40}, not an index")
        return found

    def checkpoint_space_needed(self) -> int:
        """0 if the hook fails."""
        if self.disk_machine is None:
            return 0
        found = self._try("checkpoint_space_needed", None, self.disk_machine.checkpoint_space_needed, 0)
        if isinstance(found, int | float) and 0 <= found < 2**63:
            return int(found)
        self.failures.add("checkpoint_space_needed", None, wrong_type("it", found, "a number of bytes"))
        return 0

    def metrics(self) -> list[Any]:
        """The state machine's own metric families; none if the hook fails."""
        if not isinstance(machine := self.state_machine, HasMetrics):
            return []
        found: list[Any] = self._try("state_metrics", None, lambda: list(machine.state_metrics()), [])
        return found

    def frees_space(self, command: bytes) -> bool:
        """False if the hook fails."""
        return self._try("frees_space", None, lambda: self.state_machine.frees_space(command)) is True

    def digest(self, index: Index, sweep: int | None) -> Generator[None, None, Digest]:
        """See `BuiltInStateMachine._replog_digest`. A `state_digest` that fails is left out.

        Without a `sweep`, the digest covers the whole state.
        """
        began = self.now()
        own = self._try("state_digest", index, self.state_machine.state_digest, b"")
        self.snapshot_digests.blocking_seconds = self.now() - began
        if not isinstance(own, bytes):
            self.failures.add("state_digest", index, wrong_type("it", own))
        steps = self.hooks.steps
        found = yield from steps._replog_whole_digest() if sweep is None else steps._replog_digest(sweep)
        if own and isinstance(own, bytes):
            return found._replace(parts={OWN_PART: crc32(own), **found.parts})
        return found

    def frozen_sessions(self, index: Index) -> Table:
        return self.sessions.freeze(index, with_tally=self.cluster_version >= VERSION_6)

    def snapshot(
        self, index: Index, *, may_be_empty: bool = True, with_digest: bool = True, listing: FileList | None = None
    ) -> _Writer:
        """A view of the current state. It and its `write` raise `StateMachineFailed`.

        With a `listing`, it leaves out the state's files. The caller adds them to that list between
        the flush and the `write`.
        """
        began = self.now()
        files = self.files if listing is not None else None
        writer = self._call(
            "snapshot", index, files.machine.snapshot_without_files if files else self.state_machine.snapshot
        )
        if not callable(getattr(writer, "write", None)):
            raise self._failed("snapshot", index, f"it returned {type(writer).__name__}, which has no method `write`")
        digest = self._begin_snapshot_digest(index) if with_digest else None
        self.snapshot_seconds = self.now() - began
        return _Writer(self, index, writer, digest, listing, may_be_empty=may_be_empty)

    def _begin_snapshot_digest(self, index: Index) -> Callable[[], Digest] | None:
        """Capture the state, and return the rest of the work for the snapshot's thread."""
        is_wanted = self.cluster_version >= VERSION_9 and self.may_change and self.checks_code
        if not (is_wanted and self.snapshot_digests.take(self.now())):
            return None
        steps = self.digest(index, index)
        try:
            next(steps)
        except StopIteration as end:
            digest: Digest = end.value
            return lambda: digest
        return lambda: finish(steps)

    def state_writer(self, index: Index) -> Callable[[BinaryIO], None]:
        """As `snapshot`, without the session table."""
        return self.snapshot(index, with_digest=False)._write_state

    def would_lose_state(self) -> bool:
        """Whether a snapshot would lack state that the previous version of the code needs."""
        return self.versioned is not None and self.versioned._replog_would_lose_state()

    def check_snapshot(self, source: BinaryIO) -> None:
        """Raise `FormatUnknown` if a newer release wrote this body. `restore` reports the rest."""
        with suppress(MalformedMessage):
            read_table(source)
            self.hooks.formats.check_snapshot(source)

    def restore(
        self, index: Index, source: BinaryIO, *, cluster_version: int = VERSION_2, sessions_only: bool = False
    ) -> None:
        """Replace the state with the snapshot at `index`.

        Raises `StateMachineFailed`, after which the state is undefined.
        """
        try:
            self.sessions.restore(source, index)
        except MalformedMessage:
            if cluster_version != VERSION_2:
                raise
            # The body has passed its checksum, so it is intact and has no session table: it was
            # exported under data format 1, whose header is that of format 2.
            source.seek(0)
            self.sessions.restore(BytesIO(format_1.NO_SESSIONS), index)
        if sessions_only:
            self.cluster_version = cluster_version
            return
        if self._stepping is not None and not self.is_built_in:
            self._stepping._replog_unfinished = None  # it was prepared on the state that is replaced
        self.set_cluster_version(cluster_version, index)
        restore = self._restore_hook(index, source)
        state = cast("BinaryIO", BufferedReader(_Remainder(source, self._note_restored), _READ_BUFFER_BYTES))
        try:
            self._call("restore", index, lambda: restore(state), reads_or_writes=True)
            self.view = None
        except IncompatibleSchema as refusal:
            if self.versioned is None or not self.suspendable_as or index == self.backup_index:
                raise
            state.seek(0)
            is_provisional = bool(self.sessions.code.provisional_from)
            is_readable = self.versioned._replog_restore_view(state, self.suspendable_as, is_provisional=is_provisional)
            if is_readable is None:
                raise
            self.view = View(refusal.with_traceback(None), is_readable)
        self.review_schema()
        self.snapshot_mismatch = ""
        if self.sessions.snapshot_digest and self.checks_code and self.view is None:
            self._compare_restored(index, SnapshotDigest.unpack(self.sessions.snapshot_digest))
        elif self.versioned is not None and self.has_other_code and self.view is None:  # a large state has no digest
            state.seek(0)
            if part := self.versioned._replog_changed_by_loading(state):
                self._refuse_mismatch(index, describe_difference(index, part), self.sessions.code.version)

    def _refuse_mismatch(self, index: Index, finding: str, writer: str) -> None:
        """A backup and a provisional state pass, since they are not served without a comparison."""
        if index == self.backup_index or self.sessions.code.provisional_from:
            return
        if not self.accepts_mismatch():
            raise IncompatibleSchema([finding + REFUSING.format(writer)])
        self.has_accepted_mismatch = True

    def _restore_hook(self, index: Index, source: BinaryIO) -> Callable[[BinaryIO], None]:
        """The method that takes the rest of `source`, once its files are read, if it has any."""
        listing = read_file_list(source) if self.cluster_version >= VERSION_14 else None
        if listing is None:
            return self.state_machine.restore
        if self.files is None:
            raise self._failed("restore", index, "the snapshot is from a state machine with `HasStateFiles`")
        machine, files = self.files.machine, self.files.for_restore(listing, source)
        return lambda state: machine.restore_with_files(state, files)

    def _compare_restored(self, index: Index, stored: SnapshotDigest) -> None:
        """A backup that differs becomes a contradicted state, which only an operator can accept."""
        is_backup = index == self.backup_index
        # Any code must reproduce a backup's digest, or an unrelated edit would let lost data pass.
        parts = stored.parts if is_backup else stored.comparable(self.code_version)
        if not parts or not (finding := describe_mismatch(index, parts, finish(self.digest(index, index)).parts)):
            return
        is_other_code = stored.code_version != self.code_version and not self.code.matches(stored.code_version)
        is_deployment = self.versioned is not None and is_other_code and stored.code_version and self.code.version
        if is_deployment:
            self._refuse_mismatch(index, finding, stored.code_version)
        self.snapshot_mismatch = finding if is_backup else finding + CONTINUING
        if is_backup:
            self.sessions.code.set_provisional_from(index)
            self.sessions.code.differs_at = index

    def backup_problem(self) -> str:
        """Why the state from a backup must not be served; empty if it may be."""
        record = self.sessions.code
        if not self.backup_index or record.differs_at != self.backup_index:
            return ""
        # A `DiskStateMachine` restores only at its first start, and then resumes with that record.
        finding = self.snapshot_mismatch or "the state restored from the backup is not the one that was saved."
        return (
            f"{finding} Code version {record.needed_version} wrote the backup. Fix the code, and repeat the restore"
            " with --force."
        )

    def _note_restored(self, position: int) -> None:
        self.restored_bytes = position

    def close(self) -> None:
        """Never raises. A failure is logged."""
        if not self._is_open:
            return
        self._is_open = self.disk_machine is None
        self._try("close", None, self.state_machine.close)

    def _try(self, hook: str, index: Index | None, call: Callable[[], Any], default: object = None) -> Any:
        """As `_call`, but a failure is only logged. In a log entry it is the same on every node."""
        try:
            return self._call(hook, index, call)
        except StateMachineFailed:
            return default

    def _call(self, hook: str, index: Index | None, call: Callable[[], Any], *, reads_or_writes: bool = False) -> Any:
        """Call a hook, and wrap any exception in `StateMachineFailed`.

        With `reads_or_writes`, errors from the snapshot file that it was given propagate unchanged.
        """
        try:
            return call()
        except BaseException as error:
            reraise_if_interrupt(error)
            if isinstance(error, LocalFailure) and hook in _STOP_NODE:
                raise
            if isinstance(error, StateCorrupt) and hook == "snapshot":
                raise
            if reads_or_writes and isinstance(error, (ReplogError, OSError)) and _comes_from_replog(error):
                raise
            raise self._failed(hook, index, error) from error

    def _failed(self, hook: str, index: Index | None, error: BaseException | str) -> StateMachineFailed:
        self.failures.add(hook, index, error)
        return StateMachineFailed(
            hook, index, error if isinstance(error, str) else f"{type(error).__name__}: {readable(error)}"
        )


class _Writer:
    """Writes the session table, then calls the application's `SnapshotWriter` safely."""

    def __init__(
        self,
        application: Application,
        index: Index,
        writer: SnapshotWriter,
        digest: Callable[[], Digest] | None,
        listing: FileList | None,
        *,
        may_be_empty: bool,
    ) -> None:
        self._listing = listing
        self._digest = digest
        self._may_be_empty = may_be_empty
        self._application = application
        self._index = index
        self._writer = writer
        self._sessions = application.frozen_sessions(index)

    def write(self, sink: BinaryIO) -> None:
        digest, self._digest = self._digest, None
        if digest is not None and (parts := digest().parts):
            stored = SnapshotDigest(code_version=self._application.code_version, parts=parts)
            add_snapshot_digest(self._sessions, stored.pack())
        self._sessions.write(sink)
        if self._listing is not None:
            sink.write(self._listing.encode())
        if self._may_be_empty:
            self._write_state(sink)
            return
        watched = _WatchedSink(sink)
        with BufferedWriter(watched) as buffered:
            self._write_state(cast("BinaryIO", buffered))
        if watched.is_empty:
            raise StateMachineFailed("snapshot", self._index, "it wrote nothing")

    def _write_state(self, sink: BinaryIO) -> None:
        self._application._call("snapshot", self._index, lambda: self._writer.write(sink), reads_or_writes=True)


class _WatchedSink(RawIOBase):
    def __init__(self, sink: BinaryIO) -> None:
        super().__init__()
        self._sink = sink
        self.is_empty = True

    def writable(self) -> bool:
        return True

    def write(self, data: Any, /) -> int:
        self.is_empty &= not len(data)
        return self._sink.write(data)


class _Remainder(RawIOBase):
    """The rest of a snapshot body after the session table, as a file that begins at position 0.

    `on_read` is given the position in `body` after each read. Closing it leaves `body` open.
    """

    def __init__(self, body: BinaryIO, on_read: Callable[[int], None]) -> None:
        super().__init__()
        self._body = cast("BufferedIOBase", body)
        self._start = body.tell()
        self._on_read = on_read

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def readinto(self, buffer: Any, /) -> int:
        size_bytes = self._body.readinto(buffer)
        self._on_read(self._body.tell())
        return size_bytes

    def readall(self) -> bytes:
        return self._body.read()

    def seek(self, offset: int, whence: int = SEEK_SET, /) -> int:
        before = self._body.tell()
        position = self._body.seek(offset + self._start if whence == SEEK_SET else offset, whence) - self._start
        if position < 0:
            self._body.seek(before)
            raise ValueError(f"negative seek position {position}")
        return position
