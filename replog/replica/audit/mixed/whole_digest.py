"""Digests the whole state for a change of code, as fast as possible, since writes wait for it.

The periodic digests may be samples, and a custom state machine need not have one. Neither can show
that two versions of the code have built the same state, which takes evidence that covers all that a
command can observe. The *strict* parts supply it. For a custom state machine they are the bytes of
a snapshot. Strict parts can differ between equal states, which only costs a transfer.

The snapshot of a `DiskStateMachine` must follow a flush, so it is used only in place of a missing
`state_digest`, and only if the node may store its state.
"""

from __future__ import annotations

import dis
from collections.abc import Generator, Iterator
from enum import Enum, auto
from functools import partial
from io import BufferedWriter, RawIOBase
from typing import Any, BinaryIO, Final, cast
from zlib import crc32

from replog.cluster_version import VERSION_14, VERSION_16
from replog.errors import LocalFailure, StateMachineFailed
from replog.replica.apply import Applier
from replog.replica.context import ReplicaContext
from replog.replica.effects import Compute, Effect
from replog.replica.inputs import Inputs
from replog.replica.stored_snapshots import StoredSnapshots
from replog.statemachine.digests import STRICT_PREFIX, Digest, Parts
from replog.types import Index, Time

SNAPSHOT_PART: Final = "the snapshot"
RESULTS_PART: Final = f"{STRICT_PREFIX}the cached results"
"""A retried call gets one of them, so they count as state where the tally does not cover them."""
EMPTY_SNAPSHOT: Final = {SNAPSHOT_PART: 0}
_NO_SNAPSHOT: Final = {"no snapshot": 0}
"""This is no evidence, so a leader logs it only if no snapshot could do better.

That is so if the program relies on the replay of its whole log, or if no node has the exact state.
"""
_STEP_SECONDS: Final = 0.02
_PARTS_MAX: Final = 64
"""More parts are folded into one, so that the log entry stays small."""


class Match(Enum):
    SAME = auto()
    DIFFERENT = auto()
    UNKNOWN = auto()
    """A part is missing, or only strict parts differ."""


def match_parts(own: Parts, logged: Parts, cluster_version: int) -> Match:
    """Compare this node's whole digest with the one that a leader has logged."""
    shared = own.keys() & logged.keys()
    differing = {name for name in shared if own[name] != logged[name]}
    if any(name != SNAPSHOT_PART and not name.startswith(STRICT_PREFIX) for name in differing):
        return Match.DIFFERENT
    is_covered = cluster_version < VERSION_14 or own.keys() - shared <= {RESULTS_PART}
    return Match.SAME if shared and is_covered and not differing else Match.UNKNOWN


class WholeDigest:
    """The digest of the current state. It is discarded when an entry is applied."""

    def __init__(
        self, context: ReplicaContext, applier: Applier, stored: StoredSnapshots, *, has_periodic_snapshots: bool
    ) -> None:
        self.snapshot_error: StateMachineFailed | None = None
        """Why the last digested state cannot be stored, unless the program relies on its log."""
        self._has_periodic_snapshots = has_periodic_snapshots
        self._without_snapshot = Parts()
        """The parts that were computed before that of the snapshot."""
        self.is_writing = False
        """A thread reads a snapshot of the state machine, so no other may be taken."""
        self.is_opaque: bool | None = None
        """The state machine has snapshots, but no digest. None until the first `get` has ended."""
        self._agenda = context.agenda
        self._core = context.core
        self._may_flush = False
        self._stored = stored
        self._applier = applier
        self._application = applier.application
        self._begun_at: tuple[Index, Time] | None = None
        self._steps: Generator[None, None, Digest] | None = None
        self._parts: Parts | None = None

    @property
    def is_busy(self) -> bool:
        return self._parts is None and self._begun_at == self._position

    @property
    def _position(self) -> tuple[Index, Time]:
        return self._applier.applied_index, self._application.sessions.time

    @property
    def needs_flush(self) -> bool:
        """Whether the state has no digest but that of a snapshot, which must follow a flush.

        A `HasStateFiles` is not worth it, since its transfer skips the files that are equal.
        """
        application = self._application
        has_snapshot = application.disk_machine is not None and application.checkpoints.files is None
        return has_snapshot and bool(self.is_opaque) and application.cluster_version >= VERSION_16

    def get(self, *, may_flush: bool) -> Parts | None:
        """Return the parts, which are empty if the state has no digest; or None until then."""
        was_denied = may_flush and not self._may_flush and self._parts == {} and self.needs_flush
        self._may_flush = may_flush  # the flush may have to wait, and the latest answer counts
        if self._begun_at != self._position or was_denied:
            self._begun_at, self._parts, self.snapshot_error = self._position, None, None
            self._steps = self._application.digest(self._applier.applied_index, None)
            self._agenda.after_writes.add(self._step)
        return self._parts

    def discard(self) -> None:
        self._begun_at = self._steps = self._parts = None

    def _step(self, inputs: Inputs) -> Iterator[Effect]:
        application, steps = self._application, self._steps
        if steps is None or not self.is_busy:
            self._steps = None
            return
        ends = application.now() + _STEP_SECONDS
        try:
            next(steps)
            while application.now() < ends:
                next(steps)
        except StopIteration as end:
            self._steps, digest = None, end.value
        else:
            self._agenda.after_writes.add(self._step)
            return
        parts, is_strict = _folded(digest.parts), application.cluster_version >= VERSION_14
        if parts and is_strict:
            parts |= {STRICT_PREFIX + name: each for name, each in _folded(digest.strict_parts or {}).items()}
            if not application.compares_results:
                parts[RESULTS_PART] = application.sessions.results_checksum()
        # Nothing tells what a custom `state_digest` leaves out. A state on disk must rely on it all
        # the same, since its snapshot would need a checkpoint.
        is_enough = bool(parts) and (application.is_built_in or application.is_durable or not is_strict)
        if is_enough or application.disk_machine is not None:
            self.is_opaque = not parts
            if not (self._may_flush and self.needs_flush):
                self._parts = parts
                return
        self._without_snapshot = parts
        yield from self._digest_snapshot(inputs)

    def _digest_snapshot(self, _inputs: Inputs) -> Iterator[Effect]:
        if not self.is_busy or self._steps is not None:
            return
        if self.is_writing or self._stored.is_writing or self._stored.is_flushing:
            self._agenda.on_tick.add(self._digest_snapshot)
            return
        application, index = self._application, self._applier.applied_index
        is_on_disk, term = application.disk_machine is not None, self._core.term_at(index)
        if is_on_disk and not (term and self._may_flush):
            self._parts = {}
            return
        try:
            flush = application.checkpoints.checkpoint(index, term) if is_on_disk and term else None
            write = application.saver.state_writer(index)
        except StateMachineFailed as error:
            self._snapshot_failed(error)
            return
        begun_at, sink, errors = self._begun_at, _ChecksumSink(), list[StateMachineFailed]()
        disk_failures = list[LocalFailure]()

        def work() -> None:
            try:
                if flush is not None:
                    flush()
                with BufferedWriter(sink) as buffered:
                    write(cast("BinaryIO", buffered))
            except StateMachineFailed as error:
                errors.append(error)
            except LocalFailure as error:
                disk_failures.append(error)
                raise

        def done() -> None:
            if disk_failures:  # `is_writing` stays set, since no further flush may follow
                self._agenda.after_writes.add(partial(_stop_node, disk_failures[0]))
                return
            self.is_writing, self.is_opaque = False, is_on_disk or (bool(sink.checksum) and not errors)
            if self._begun_at is begun_at and errors:
                self._snapshot_failed(errors[0])
            elif self._begun_at is begun_at:
                self._parts = {**self._without_snapshot, SNAPSHOT_PART: sink.checksum}

        self.is_writing = True
        yield Compute(work, done)

    def _snapshot_failed(self, error: StateMachineFailed) -> None:
        if self._application.disk_machine is not None:  # the states stay uncompared, as without a flush
            self._parts = {}
            return
        is_stub = error.__cause__ is None or isinstance(error.__cause__, NotImplementedError)
        if self._stored.meta is None:
            # The program has always replayed its log. To wait for a snapshot protects nothing if
            # a digest compares the states, or if there can never be one.
            is_stub |= bool(self._without_snapshot) or _never_returns(self._application.state_machine.snapshot)
        if self._application.is_built_in or (self._has_periodic_snapshots and not is_stub):
            self.snapshot_error = error
        self._parts, self.is_opaque = self._without_snapshot | _NO_SNAPSHOT, False


def _stop_node(error: LocalFailure, _inputs: Inputs) -> Iterator[Effect]:
    raise error


def _never_returns(function: object) -> bool:
    code = getattr(function, "__code__", None)
    return code is not None and not any(each.opname.startswith("RETURN") for each in dis.get_instructions(code))


def _folded(parts: Parts) -> Parts:
    if len(parts) <= _PARTS_MAX:
        return dict(parts)
    return {"all parts": sum(crc32(name.encode(errors="replace"), each) for name, each in parts.items())}


class _ChecksumSink(RawIOBase):
    checksum = 0

    def writable(self) -> bool:
        return True

    def write(self, data: Any, /) -> int:
        self.checksum = crc32(data, self.checksum)
        return len(data)
