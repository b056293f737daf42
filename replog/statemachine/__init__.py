"""The interface that an application implements: a deterministic state machine."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Generator, Iterable, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from inspect import getattr_static
from typing import TYPE_CHECKING, Any, BinaryIO, Protocol

from replog.filesystem import OS_FILE_SYSTEM, path_text
from replog.statemachine.batches import answer_each, apply_each, check_apply_batch
from replog.system.directories import move_contents
from replog.system.interrupts import reraise_if_interrupt
from replog.types import CommandError, Entry, EntryKind, Index, SnapshotWriter, Term, Time

if TYPE_CHECKING:
    from concurrent.futures import Future

    from prometheus_client.metrics_core import Metric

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

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        check_apply_batch(cls.__name__, getattr_static(cls, "apply_batch"))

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

        It blocks the node. Decorate it with `replog.interruptible` to let the node end it when its
        caller's timeout has passed. The default raises `NotImplementedError`.
        """
        raise NotImplementedError(f"{type(self).__name__} answers no queries: it does not override StateMachine.query")

    def query_batch(self, requests: Sequence[bytes]) -> Sequence[bytes | Exception]:
        """Answer several requests from the same state.

        Returns, for each request, the response or the exception that `query` would raise. Override
        this if batching is cheaper.
        """
        return answer_each(self.query, requests)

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

    def node_services(self, context: Any) -> Sequence[Any]:
        """Create the services of a new node, which has not yet opened the state machine.

        `context` is a `replog.service.ServiceContext`, and the result is a list of
        `replog.service.Service`. A subclass of a built-in state machine must include
        `super().node_services(context)`. By default there are none.
        """
        # Services enforce roles, so this default must not hide those of a mixin that is listed
        # later, or of a state machine to which `__getattr__` forwards.
        hidden = getattr(super(), "node_services", None)
        if hidden is None and (forward := getattr(self, "__getattr__", None)) is not None:
            with suppress(AttributeError):
                hidden = forward("node_services")
        return hidden(context) if hidden is not None else ()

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
        of 0.1 s.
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
        If this raises, the command is not logged, and its caller gets `StateMachineFailed`.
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

    # These members are internal. They are here since a wrapper may reach them with `__getattr__`.

    _replog_may_use_threads = True
    """False in virtual time, where a query must not wait for a thread of the state machine."""
    _queries_on_loop = True
    """`_start_queries` may read the disk, so a large batch is passed in portions."""

    def _start_queries(self, requests: Sequence[bytes]) -> Sequence[object]:
        if type(self).start_query is DiskStateMachine.start_query or not self._replog_may_use_threads:
            return self.query_batch(requests)
        return answer_each(self.start_query, requests)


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

    The node still calls `snapshot` and `restore` for a copy that must stand alone, such as that of
    `Node.take_snapshot`.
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
