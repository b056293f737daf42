"""The interface that an application implements: a deterministic state machine."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass
from enum import Enum
from typing import TYPE_CHECKING, Any, BinaryIO, Final, Literal, NamedTuple, Protocol, TypeVar

from replog.deprecated import apply_batch as old_apply_batch
from replog.errors import QueryFailed
from replog.filesystem import OS_FILE_SYSTEM, path_text
from replog.system.directories import move_contents, remove_numbered
from replog.system.interrupts import reraise_if_interrupt
from replog.text.escaping import readable
from replog.types import CommandError, Entry, EntryKind, Index, NodeId, SnapshotWriter, Term, Time

if TYPE_CHECKING:
    from concurrent.futures import Future

    from prometheus_client.metrics_core import Metric

_T = TypeVar("_T")

__all__ = [
    "AppliesInSteps",
    "BytesSnapshot",
    "Checkpoint",
    "CommandError",
    "DiskStateMachine",
    "HasMetrics",
    "HasStateFiles",
    "LongPolling",
    "ScreensCommands",
    "SnapshotWriter",
    "StateFile",
    "StateMachine",
    "UsesWallClock",
    "beyond_loss",
]


class BytesSnapshot:
    """A `SnapshotWriter` for a state that is small enough to serialize to bytes immediately."""

    __slots__ = ("_body",)

    def __init__(self, body: bytes) -> None:
        self._body = body

    def write(self, sink: BinaryIO) -> None:
        """Write the bytes to `sink`."""
        sink.write(self._body)


def beyond_loss(counter: int, floor: int) -> int:
    """A value for `counter` above any that it reached in the history lost by a recovery.

    `floor` is the time of the recovery in microseconds since the Unix epoch. No counter grows by a
    million per second, so all lost values are lower, even after repeated recoveries from one
    backup. A counter that is already above the floor, as after a recovery with a wrong clock, jumps
    by 2**40.
    """
    return floor if floor > counter else counter + (1 << 40)


def apply_each(
    apply: Callable[[Entry], bytes],
    first_index: Index,
    term: Term,
    time: Time,
    payloads: Sequence[bytes],
    *,
    seconds: Callable[[], float] = lambda: 0.0,
    until: float = 0.0,
) -> list[bytes | CommandError]:
    """Call `apply` for each command until the clock `seconds` passes `until`.

    Returns the results of the commands that were applied, at least one.
    """
    results: list[bytes | CommandError] = []
    for index, payload in enumerate(payloads, first_index):
        try:
            results.append(apply(Entry(index, term, EntryKind.COMMAND, payload, time)))
        except BaseException as error:  # noqa: BLE001 - any exception is the command's result
            reraise_if_interrupt(error)
            results.append(CommandError.of(error))
        if index & 1 and seconds() > until:  # halves the number of clock reads
            break
    return results


Parts = dict[str, int]


STRICT_PREFIX: Final = "strictly: "


class Digest(NamedTuple):
    """32-bit checksums of a state, by name. Nodes compare those that both have. Internal."""

    parts: Parts
    thread_seconds: float = 0.0
    """How long commands had to wait for it in another thread."""
    all_parts: Callable[[], Iterable[str]] | None = None
    """If a digest of this state may be only a sample: lists the names of all parts."""
    is_corrupt: bool = False
    """The state machine has found that its own memory has changed."""
    has_gaps: bool = False
    """Some of the state has no part, so equal parts do not verify it."""
    strict_parts: Parts | None = None
    """Checksums that also cover what `parts` ignore, such as the order of a dict.

    Only they show that no command could tell two states apart. They may differ between healthy
    nodes, so a mismatch proves nothing. None means that `parts` ignore nothing.
    """

    @property
    def with_strict_parts(self) -> Parts:
        return self.parts | {STRICT_PREFIX + name: each for name, each in (self.strict_parts or {}).items()}


def finish(steps: Generator[None, None, _T]) -> _T:
    """Run all `steps`, and return their result."""
    while True:
        try:
            next(steps)
        except StopIteration as end:
            result: _T = end.value
            return result


class MachineKind(Enum):
    """A family of state machines that share a format of data. The value names it in messages."""

    KEY_VALUE = "the key-value store"
    SQL_SERVICE = "the SQL service"
    EVENT_LOG = "the event log"
    SQLITE = "a SQLiteStateMachine"
    OBJECTS = "replicated objects"
    CUSTOM = "a custom StateMachine"


@old_apply_batch.of_state_machine
class StateMachine(ABC):
    """Base class of a replicated state machine. Implement `apply`, `snapshot` and `restore`.

    The state machine must be deterministic: the same log must produce the same state and results on
    every node. Do not use clocks, randomness, hash order or any input other than the entries. The
    node applies commands in log order, and never calls two methods concurrently.

    An exception in `apply`, or a return value other than bytes, makes that command fail with
    `CommandFailed`, and the node continues with the next one. There is no rollback, so validate
    before you modify the state.

    Exceptions in other methods are logged. Two errors stop the node instead: `LocalFailure`, if the
    state machine's own storage has failed, and `ApplicationOutdated` from `apply_batch`, if a
    command needs a newer version of the application.
    """

    _replog_kind = MachineKind.CUSTOM

    @abstractmethod
    def apply(self, entry: Entry) -> bytes:
        """Apply one committed command, and return the result for its proposer.

        Called once per command, in log order.
        """

    @abstractmethod
    def snapshot(self) -> SnapshotWriter:
        """Return a point-in-time view of the state, which is then written in another thread.

        This blocks the node, so return quickly. Later commands must not change the view.
        """

    @abstractmethod
    def restore(self, source: BinaryIO) -> None:
        """Replace the state with the snapshot in `source`, reading it to the end.

        Runs in a different thread than `apply`, but never concurrently with it. Thread-bound
        objects, such as a sqlite3 connection without `check_same_thread=False`, cannot be used
        here.
        """

    def apply_batch(
        self, first_index: Index, term: Term, time: Time, payloads: Sequence[bytes]
    ) -> list[bytes | CommandError]:
        """Apply consecutive commands that share a term and a time; return one result for each.

        Override this if batching is cheaper. It must be equivalent to calling `apply` for each
        command, wherever the batch boundaries fall. Report a failed command as a `CommandError` in
        the results.

        If it raises, it must leave the state unchanged; it is then called again for each command
        separately.
        """
        return apply_each(self.apply, first_index, term, time, payloads)

    def advance(self, time: Time) -> None:  # noqa: B027 - optional on purpose
        """Called when the cluster time advances to `time`, in milliseconds. Use it to expire state.

        It runs before the first command with that time is applied. Cluster time is identical on all
        nodes and monotonic, never runs faster than real time, and pauses while there is no leader.
        The default does nothing.
        """

    def begin_term(self, term: Term) -> None:  # noqa: B027 - optional on purpose
        """Called when a new leader's `term` begins, before its first command.

        Clients could not renew leases while there was no leader, so this is the place to extend
        them. The default does nothing.
        """

    def set_cluster_version(self, version: int) -> None:  # noqa: B027 - optional on purpose
        """Called with the cluster version under which the following entries are applied.

        It is called at the same log index on every node, and before `restore` with the snapshot's
        version, which may be lower. Until the first call the version is 2. A state machine that
        wraps another must forward this call. The default does nothing.
        """

    def after_recovery(self, floor: int) -> None:  # noqa: B027 - optional on purpose
        """Called after the cluster was recovered from an older state, and may have lost commands.

        Numbers that those commands issued must not be issued again. Set each counter that clients
        rely on (revisions, fencing tokens) to `replog.statemachine.beyond_loss(counter, floor)`. It
        is called at the same log index on every node. The default does nothing.
        """

    def wakes_at(self) -> Time | None:
        """The cluster time at which `advance` next has work to do, or `None` (the default).

        The leader advances the cluster time at that point even if no commands arrive.
        """
        return None

    def query(self, request: bytes) -> bytes:
        """Answer a read-only request from the current state, without modifying it.

        The default raises `NotImplementedError`.
        """
        raise NotImplementedError(f"{type(self).__name__} answers no queries: it does not override StateMachine.query")

    def query_batch(self, requests: Sequence[bytes]) -> Sequence[bytes | Exception]:
        """Answer several requests from the same state.

        Returns, for each request, the response or the exception that `query` would raise. Override
        this if batching is cheaper.
        """
        return _answer_each(self.query, requests)

    def queries_at_once(self, requests: Sequence[bytes]) -> int:
        """How many of the leading `requests` to pass to one call of `query_batch`.

        The node does other work, such as heartbeats, between calls, so a request that takes
        milliseconds should run alone. The default is 1, or all of them if `query_batch` is
        overridden.
        """
        return 1 if type(self).query_batch is StateMachine.query_batch else len(requests)

    def state_digest(self) -> bytes:
        """A short digest of the whole state, for divergence detection. Empty by default.

        Equal states must have equal digests, in every version of the application. Nodes compare it
        with their peers and after a replay. It blocks the node, which limits it to 2% of its time,
        so a digest that is maintained incrementally finds a divergence sooner.
        """
        return b""

    def frees_space(self, command: bytes) -> bool:  # noqa: ARG002 - for subclasses
        """Whether to accept `command` while disks or memory are nearly full. `False` by default.

        Return `True` for commands that shrink the state, such as deletions, so that the cluster can
        recover without more disk space. Other proposals then fail with `DiskFull`. It affects no
        result, so it need not be deterministic.
        """
        return False

    def durable_index(self) -> Index:
        """For a state machine with its own storage: the last index that it has stored durably.

        After a restart, replay begins after this index. Store the state and the index in one
        transaction, or a crash could apply a command twice or skip it. The default is 0, for
        in-memory state. `DiskStateMachine` also avoids periodic snapshots, and does not use this.
        """
        return 0

    def close(self) -> None:  # noqa: B027 - optional on purpose
        """Called once when the node stops."""


# New hooks are mixins, because an application's subclass may already use any name for itself.


class LongPolling(ABC):
    """A mixin for a `StateMachine` whose queries can wait for a change. See `Node.long_poll`."""

    @abstractmethod
    def long_poll_condition(self, request: bytes) -> Callable[[], object] | None:
        """What a long poll of `request` waits for. `None` answers it at once.

        The node calls the returned function now and after it has applied entries, until the result
        is true. It then answers with `query`. The function must be quick, and must not change the
        state. An exception in either ends the wait.
        """


class UsesWallClock(ABC):
    """A mixin for a `StateMachine` that needs timestamps, which are equal on all nodes."""

    @abstractmethod
    def wall_clock_set(self, offset_ms: int) -> None:
        """Called in log order with the leader's Unix time minus the cluster time, in milliseconds.

        Keep the offset in your state. `entry.time + offset_ms` is then a Unix time. Unlike cluster
        time, it may go back. Each leader logs its clock before its first command and after a drift
        of 0.1 s, from cluster version 10 on.
        """


class HasMetrics(ABC):
    """A mixin for a `StateMachine` that adds metrics to those of its node."""

    @abstractmethod
    def state_metrics(self) -> Iterable[Metric]:
        """Return metric families of `prometheus_client`, for each scrape of `/metrics`.

        If you serve the node's registry yourself, this runs in your thread, beside other methods.
        """


class AppliesInSteps(ABC):
    """A mixin for a `StateMachine` whose long commands let the node work between their steps."""

    _replog_unfinished: tuple[Index, Generator[None, None, bytes]] | None = None

    @abstractmethod
    def command_steps(self, entry: Entry) -> Generator[None, None, bytes]:
        """Like `apply`, as a generator that yields between short steps and returns the result.

        At each `yield`, queries and snapshots may run, and a restore may abandon the generator. So
        prepare the changes aside, and change the state only after the last `yield`.
        """

    def apply_in_steps(
        self, first_index: Index, term: Term, time: Time, payloads: Sequence[bytes], is_over: Callable[[], bool]
    ) -> list[bytes | CommandError]:
        """Like `apply_batch`, but it stops once `is_over()`, with fewer results or none.

        The next call resumes at the first command without a result. Override this if batching is
        cheaper. If it raises, it must leave the state unchanged.
        """
        results: list[bytes | CommandError] = []
        unfinished, self._replog_unfinished = self._replog_unfinished, None
        for index, payload in enumerate(payloads, first_index):
            try:
                if unfinished is not None and unfinished[0] == index == first_index:
                    steps = unfinished[1]
                else:
                    steps = self.command_steps(Entry(index, term, EntryKind.COMMAND, payload, time))
                next(steps)
                while not is_over():
                    next(steps)
                self._replog_unfinished = index, steps
                break
            except StopIteration as end:
                results.append(end.value)
            except BaseException as error:  # noqa: BLE001 - any exception is the command's result
                reraise_if_interrupt(error)
                results.append(CommandError.of(error))
            if is_over():
                break
        return results


class ScreensCommands(ABC):
    """A mixin for a `StateMachine` that inspects commands on the leader before they are logged."""

    @abstractmethod
    def screen(self, payloads: Sequence[bytes]) -> Sequence[bytes]:
        """Return what to log in the place of each proposed command.

        Only the result is replicated, so this may use local settings, such as a size limit. To
        refuse a command, replace it with one that `apply` rejects. A retry of a command that an
        earlier leader has logged still gets its first result. The state may lack earlier commands.
        A command for which this raises is logged unchanged.
        """


class Checkpoint(Protocol):
    """The node's part of the state at one index, which a `DiskStateMachine` stores with its own."""

    @property
    def index(self) -> Index:
        """The last applied index."""
        ...

    def encode(self) -> bytes:
        """The opaque record to store. It may be large, so call this in the flush.

        It holds the index, the cluster time and version, and the results of recent commands.
        """
        ...


def _answer_each(query: Callable[[bytes], _T], requests: Sequence[bytes]) -> list[_T | Exception]:
    answers: list[_T | Exception] = []
    for request in requests:
        try:
            answers.append(query(request))
        except BaseException as error:  # noqa: BLE001 - any exception is the query's result
            reraise_if_interrupt(error)
            answers.append(
                error if isinstance(error, Exception) else QueryFailed(type(error).__name__, readable(error))
            )
    return answers


class DiskStateMachine(StateMachine):
    """Base class of a state machine that keeps its state in its own files.

    Implement `open` and `checkpoint` in addition to `apply`, `snapshot` and `restore`. The Raft log
    is the write-ahead log, so `apply` need not sync: it buffers its changes, and the durable state
    advances only in `checkpoint`. After a restart the node replays the log from there.

    The node compacts its log after a checkpoint. It calls `snapshot` only when a follower or a
    backup needs the whole state, and always directly after `checkpoint`. `restore` must durably
    remove the stored record before it changes any file; a checkpoint follows it. `close` must not
    flush the buffer.

    Raise `LocalFailure` if the disk fails, and `StateCorrupt` if the files are corrupt.
    """

    _may_use_threads = True
    """False in virtual time, where a query must not wait for a thread of the state machine."""
    _replog_sqlite_version = ""
    _queries_on_loop = True
    """`_start_queries` may read the disk, so a large batch is passed in portions."""

    @abstractmethod
    def open(self, directory: str) -> bytes | None:
        """Load the last checkpoint from `directory`, and return its record.

        Without one, return `None` and start empty. It is called in a worker thread before any other
        method, and again after `close` and `discard` if the node cannot use the files. The
        directory exists, and belongs to the state machine.
        """

    @abstractmethod
    def checkpoint(self, checkpoint: Checkpoint) -> Callable[[], None]:
        """Freeze the buffered changes, and return a function that flushes them.

        This blocks the node, so return quickly. The function runs in a worker thread while later
        commands are applied. It must store the frozen state and `checkpoint.encode()` atomically,
        and return only when both are durable. One flush runs at a time, but it may overlap the
        writing of an earlier snapshot.

        `LocalFailure` from either stops the node. After another exception, or if the function is
        never called, the next checkpoint must include these changes.
        """

    def start_query(self, request: bytes) -> bytes | Future[bytes]:
        """Begin a query that may be slow. The default answers it with `query`, on the event loop.

        To keep it from delaying heartbeats, take a consistent view of the state, submit the read to
        an executor, and return its `concurrent.futures.Future`. Commands, checkpoints, `restore`
        and `close` may run before it is done, and the node may cancel it. It must give the same
        response as `query`, which `Node.query_with_index` and the test tools call.

        The key-value store and `SQLiteStateMachine` schedule their own reads, and do not call this.
        """
        return self.query(request)

    def _start_queries(self, requests: Sequence[bytes]) -> Sequence[object]:
        if type(self).start_query is DiskStateMachine.start_query or not self._may_use_threads:
            return self.query_batch(requests)
        return _answer_each(self.start_query, requests)

    def needs_checkpoint(self) -> bool:
        """Whether to take a checkpoint now, as when the write buffer is large. `False` by default.

        Checkpoints are also taken at the thresholds `snapshot_entries` and `snapshot_bytes`, and
        when the node stops. This is polled on every tick, so it is also the place to raise a
        `LocalFailure` that a query has met.
        """
        return False

    def checkpoint_space_needed(self) -> int:
        """The free bytes needed for the next checkpoint, temporary files and one full snapshot.

        The node refuses writes before less is free, so the number must fall when data is deleted.
        It may be polled on every tick. The default is 0, which keeps only as much free as the log
        has grown since the last checkpoint.
        """
        return 0

    def discard(self, directory: str) -> None:
        """Empty `directory`, whose files are corrupt or outdated. Called after `close`.

        By default they are moved to a directory with the suffix `.discarded`. Files that are
        already there may be the last copy, so they are kept until the node starts with a state.
        """
        move_contents(directory, f"{path_text(directory)}.discarded")

    def _replog_remove_discarded(self, directory: str) -> None:
        remove_numbered(f"{directory}.discarded")


@dataclass(frozen=True, slots=True, kw_only=True)
class StateFile:
    """A file of a `HasStateFiles` state machine. Its first `size_bytes` never change."""

    name: str
    """Identifies the contents on every node, in at most 255 bytes. It is never used as a path."""
    path: str
    """Where the file is on this node."""
    size_bytes: int
    """The file may be longer, since the state machine may append to it."""
    sha256: bytes
    """The digest of those bytes. While it is empty, as for old data, snapshots are whole."""


class HasStateFiles(ABC):
    """A mixin for a `DiskStateMachine` that keeps most of its state in immutable files.

    A follower then receives only the files that it lacks, and the disk needs no room for a copy of
    the state. The scrub verifies the files, and the node repairs a corrupt one from its peers. For
    that, the same commands must give the same files on every node. To change a file's contents,
    write a new file with another name and path.

    The node uses these methods from cluster version 14 on. It still calls `snapshot` and `restore`
    for a copy that must stand alone, such as that of `Node.take_snapshot`.
    """

    @abstractmethod
    def state_files(self) -> Sequence[StateFile]:
        """The files of the last checkpoint that was flushed or opened.

        Store their hashes with that checkpoint. The node calls this often and from any thread, so
        keep the result in a tuple, and replace it at the end of a flush.
        """

    @abstractmethod
    def snapshot_without_files(self) -> SnapshotWriter:
        """As `snapshot`, but leave out what the files will hold after this checkpoint's flush."""

    @abstractmethod
    def restore_with_files(self, source: BinaryIO, files: Sequence[StateFile]) -> None:
        """As `restore`, for the output of `snapshot_without_files` and the files that it goes with.

        They are verified, and in the order of `state_files`. Move each from its `path` into your
        directory with `shutil.move`. You may delete your previous files first.
        """

    def corrupt_files(self) -> Iterable[StateFile]:
        """The files in which a read has met corruption since the last call. None by default.

        The node polls this on every tick, and repairs them. Meanwhile, let a query that needs such
        a file raise `RepairPending`, so that the client tries again. A command must raise
        `StateCorrupt` instead, since any other error would become its result on this node alone.
        """
        return ()

    def read_state_file(self, name: str, offset: int, size_bytes: int) -> bytes:
        """Read a part of the file that some node lists as `name`. Return less if it is not here.

        The default reads this node's file of that name. Override it if a node can produce files
        that it does not list. It runs in a worker thread, beside any other method, and need not
        verify what it returns.
        """
        for file in self.state_files():
            if file.name == name:
                with closing(OS_FILE_SYSTEM.open(file.path)) as opened:
                    return opened.pread(max(0, min(size_bytes, file.size_bytes - offset)), offset)
        return b""


@dataclass(frozen=True, slots=True, kw_only=True)
class ActiveAlarm:
    """An alarm of the key-value store, as in `NodeStatus.alarms`."""

    kind: str
    """`NOSPACE` or `CORRUPT`."""
    member_id: int
    """The ID, in etcd's API, of the member that has raised it."""
    text: str
    """The effect and the remedy."""


class BuiltInStateMachine(StateMachine):
    """A state machine of replog whose rules and formats follow the cluster version. Internal."""

    _step_clock: Callable[[], float] = float
    """The node's clock, for timing steps. Without a node it stands still."""
    _replog_has_fixed_rules = False
    """What a command does depends only on the cluster version, and not on application code."""
    _replog_compares_results = True
    """False: only whether a command failed is compared, since the digest covers its effect."""
    _replog_decodes_snapshots = False
    """A snapshot is verified by decoding it, which takes as much memory as the state."""
    _replog_copied_bytes = 0
    """Set by `screen`: how much stored data its commands may duplicate."""

    def _replog_digest(self, sweep: int) -> Generator[None, None, Digest]:  # noqa: ARG002 - for subclasses
        """Digest the state in short steps, the first of which captures it.

        `sweep` selects the parts if there is no time for all.
        """
        yield from ()
        return Digest({})

    def _replog_whole_digest(self) -> Generator[None, None, Digest]:
        """Digest the whole state in short steps, with one part per table or attribute.

        The result has no parts if something could not be covered. No command may be applied until
        the last step, but queries and checkpoints may run, and the caller may abandon the steps.
        """
        return self._replog_digest(0)

    def _replog_hosted_classes(self) -> Iterable[tuple[str, type]]:
        """The application's classes that this machine runs, each with a name for its role."""
        return ()

    def _replog_has_timers(self) -> bool | None:
        """Whether `advance` runs the application's code. None: it does if it is overridden."""
        return None

    def _replog_needs_clock(self) -> bool:
        """Whether the leader must log its wall clock, for `_replog_set_clock`."""
        return False

    def _replog_set_clock(self, offset_ms: int, seed: bytes, time: Time) -> None:
        """From `time` on, Unix time is cluster time plus `offset_ms`, and `seed` is the seed."""

    def _replog_code_changed(self) -> None:
        """Another code version is in force from the next entry on."""

    def _replog_blank_type(self) -> type[StateMachine] | None:
        """A class whose new instances have this state, if known. Called before the node starts."""
        return None

    def _replog_has_skipped(self) -> bool:
        """Whether commands were skipped on purpose since the last call, as `UnknownCall`."""
        return False

    def _replog_would_lose_state(self) -> bool:
        """Whether a snapshot would lack state that the previous version of the code needs."""
        return False

    def _replog_call_in_thread(self) -> tuple[int, object] | None:
        """The id of the thread that is running a command or query off the event loop, if any.

        The second value is the command's `Entry`, or another object that stands for the query. The
        watchdog calls this from its own thread.
        """
        return None

    def _prepare_advance(self, time: Time, is_over: Callable[[], bool]) -> bool:  # noqa: ARG002 - for subclasses
        """Precompute for `advance` without changing state, until `is_over()`. False: call again."""
        return True

    def _begin_replay(self) -> None:
        """The node replays its log at startup. Work that is cheaper in bulk may be deferred."""

    def _end_replay(self) -> Iterator[None]:
        """The steps of the deferred work. Commands and queries may run between them."""
        return iter(())

    def _replog_needs_only_flush(self) -> bool:
        """Whether `needs_checkpoint` is true for the sake of readers, and not of the log's size."""
        return False

    def _run_background_step(self) -> None:
        """Do a short step of local work that changes no result. Called on every tick."""

    def _replog_memory_needed(self) -> int | None:
        """The most that a snapshot or a deletion allocates. None: enough for an encoded state."""
        return None

    def _replog_snapshot_bytes_min(self) -> int:
        """A lower bound for the size of a snapshot, if the state can outgrow its log."""
        return 0

    def _shed(self) -> bool:
        """Space is short: drop some of what a snapshot need not have. True: call again."""
        return False

    def ambiguity(self, payload: bytes) -> str:  # noqa: ARG002 - for subclasses
        """Why builds without a cluster version disagree on this command; empty: they agree."""
        return ""

    def is_of_format_1(self, request: bytes, *, is_query: bool) -> bool:  # noqa: ARG002 - as above
        """Whether this may be a request of a format 1 client that has another meaning today."""
        return False

    def check_snapshot(self, source: BinaryIO) -> None:
        """Raise `FormatUnknown` if a newer release wrote this state. Changes nothing."""


class NullMachine(BuiltInStateMachine):
    """It has no state, and its commands and internal hooks do nothing."""

    def apply(self, entry: Entry) -> bytes:  # noqa: ARG002 - the interface
        return b""

    def snapshot(self) -> SnapshotWriter:
        raise NotImplementedError

    def restore(self, source: BinaryIO) -> None:
        raise NotImplementedError


def internal_hooks(machine: object) -> BuiltInStateMachine:
    """`machine` if it is built in, and otherwise the defaults.

    The hooks are not part of `StateMachine`, since applications may use their names.
    """
    return machine if isinstance(machine, BuiltInStateMachine) else NullMachine()


def forwarded_hook(machine: object, name: Literal["_apply_format_1", "_start_queries", "_queries_on_loop"]) -> Any:
    """A hook that `machine` has, or forwards to a built-in one with `__getattr__`; or None.

    A default in `StateMachine` would hide the wrapped hook, and so change such a wrapper's results.
    """
    return getattr(machine, name, None)


class VersionedStateMachine(BuiltInStateMachine):
    """A state machine that supports rolling application upgrades (`evolution.versions`)."""

    _replog_results_before_refusal: Sequence[bytes | CommandError] = ()
    """After `apply_batch` has raised `IncompatibleSchema`: the results of the commands before."""

    @property
    @abstractmethod
    def description(self) -> str:
        """A description of its schema, for display and for `are_alike`."""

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
    def _replog_is_switch_due(self) -> bool:
        """Whether the recorded schema must change before this code decides a command."""

    @abstractmethod
    def _replog_schema_switch(self, node: NodeId, members: Sequence[NodeId], last_command: Index) -> bytes:
        """On the leader `node`: rehearse the due switch, and return the payload for `announce`.

        Raises `IncompatibleSchema` if the rehearsal fails. A smaller switch may then be due.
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

    def _replog_is_unmigrated(self) -> bool:
        """Whether the code that holds the state has a migration for it that has not run."""
        return False

    @abstractmethod
    def _replog_changed_by_loading(self, source: BinaryIO) -> str:
        """After `restore`: name a part of the state that differs from its snapshot, if any does."""

    def _replog_discard(self, paths: Sequence[str]) -> None:
        """Receive `NodeConfig.discard`, before the state is restored."""

    def _replog_is_discarding(self) -> bool:
        """Whether `NodeConfig.discard` leaves out part of the state that the cluster still has."""
        return False

    def _replog_mistyped_attributes(self) -> tuple[str, ...]:
        """Name the attributes that are known to hold a value that contradicts its annotation."""
        return ()

    def _replog_failed_migrations(self) -> Sequence[str]:
        """Describe the migrations that the latest `announcement` left out, because they raised."""
        return ()

    @abstractmethod
    def announce(self, news: bytes, time: Time) -> bool:
        """Apply the leader's announcement, and return whether a switch has converted the state.

        It is called in log order. If it raises `IncompatibleSchema`, it has changed nothing.
        """

    @abstractmethod
    def preview(
        self, announcements: Sequence[tuple[Index, bytes]], commands: Callable[[Index, Index | None], Iterable[bytes]]
    ) -> None:
        """At startup: raise `ApplicationOutdated` if the log after the snapshot cannot be replayed.

        `commands` reads the commands from one index up to another, or to the end of the log.
        """


OBJECTS: Final = "objects "
"""The prefix of a `VersionedStateMachine.description` that lists replicated objects."""


def describe_objects(objects: dict[str, str]) -> str:
    """Describe `objects` (name to class name), for display and for `are_alike`."""
    each = (name if name == cls else f"{name} ({cls})" for name, cls in sorted(objects.items()))
    return OBJECTS + ", ".join(each)


def are_alike(one: str, other: str) -> bool:
    """Whether two state machines may share a cluster, judging by their descriptions.

    One may have a superset of the other's objects, because upgrades add or remove objects.
    """
    if not (one.startswith(OBJECTS) and other.startswith(OBJECTS)):
        return one == other
    first, second = (set(each.removeprefix(OBJECTS).split(", ")) for each in (one, other))
    return first <= second or second <= first
