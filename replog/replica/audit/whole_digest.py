"""Digests the whole state for a change of code, as fast as possible, since writes wait for it.

The periodic digests may be samples, and a custom state machine need not have one. Neither can show
that two versions of the code have built the same state. Without a `state_digest`, the bytes of a
snapshot stand in. Those can differ between equal states, which only costs a transfer.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from contextlib import suppress
from io import BufferedWriter, RawIOBase
from typing import Any, BinaryIO, Final, cast
from zlib import crc32

from replog.errors import StateMachineFailed
from replog.replica.agenda import Agenda
from replog.replica.apply import Applier
from replog.replica.effects import Compute, Effect
from replog.replica.inputs import Inputs
from replog.statemachine import Digest, Parts
from replog.types import Index, Time

SNAPSHOT_PART: Final = "the snapshot"
EMPTY_SNAPSHOT: Final = {SNAPSHOT_PART: 0}
_NO_SNAPSHOT: Final = {"no snapshot": 0}
"""A program that relies on the replay of its whole log can compare only its results."""
_STEP_SECONDS: Final = 0.02
_PARTS_MAX: Final = 64
"""More parts are folded into one, so that the log entry stays small."""


class WholeDigest:
    """The digest of the current state. It is discarded when an entry is applied."""

    def __init__(self, agenda: Agenda, applier: Applier) -> None:
        self.is_writing = False
        """A thread reads a snapshot of the state machine, so no other may be taken."""
        self.may_snapshot: Callable[[], bool] = lambda: True
        self.is_opaque: bool | None = None
        """The state machine has snapshots, but no digest. None until the first `get` has ended."""
        self._agenda = agenda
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

    def get(self) -> Parts | None:
        """Return the parts, which are empty if the state has no digest; or None until then."""
        if self._begun_at != self._position:
            self._begun_at, self._parts = self._position, None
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
            self._steps, parts = None, end.value.parts
        else:
            self._agenda.after_writes.add(self._step)
            return
        if len(parts) > _PARTS_MAX:
            parts = {"all parts": sum(crc32(name.encode(errors="replace"), each) for name, each in parts.items())}
        if parts or application.disk_machine is not None:  # its snapshot would need a checkpoint
            self._parts, self.is_opaque = parts, not parts
        else:
            yield from self._digest_snapshot(inputs)

    def _digest_snapshot(self, _inputs: Inputs) -> Iterator[Effect]:
        if not self.is_busy or self._steps is not None:
            return
        if self.is_writing or not self.may_snapshot():
            self._agenda.on_tick.add(self._digest_snapshot)
            return
        try:
            write = self._application.state_writer(self._applier.applied_index)
        except StateMachineFailed:
            self._parts, self.is_opaque = _NO_SNAPSHOT, False
            return
        begun_at, parts = self._begun_at, Parts()

        def work() -> None:
            sink = _ChecksumSink()
            with suppress(StateMachineFailed):
                with BufferedWriter(sink) as buffered:
                    write(cast("BinaryIO", buffered))
                parts[SNAPSHOT_PART] = sink.checksum

        def done() -> None:
            self.is_writing, self.is_opaque = False, bool(parts.get(SNAPSHOT_PART))
            if self._begun_at is begun_at:
                self._parts = parts

        self.is_writing = True
        yield Compute(work, done)


class _ChecksumSink(RawIOBase):
    checksum = 0

    def writable(self) -> bool:
        return True

    def write(self, data: Any, /) -> int:
        self.checksum = crc32(data, self.checksum)
        return len(data)
