"""Keeps the `Timeline` of this node's log up to date."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from typing import Final

from replog import history
from replog.cluster_version import VERSION_5
from replog.errors import MalformedMessage
from replog.history import STARTS_MAX, Stamp, TermStart, Timeline
from replog.storage.changes import LogWrite
from replog.storage.codec import decode_history
from replog.storage.interface import Storage
from replog.types import EntryFrames, EntryKind, Index, SnapshotMeta, Term

_COMMAND: Final = int(EntryKind.COMMAND)
_SYSTEM: Final = int(EntryKind.SYSTEM)
_INTERNAL: Final = (EntryKind.NO_OP, EntryKind.MEMBERSHIP, EntryKind.SYSTEM)
_SEARCHED_MAX: Final = 100
_READ_BYTES: Final = 1 << 20


class LogTimeline:
    """The log as of the last `Ready`.

    A handshake can happen in the middle of a turn, when the core is ahead of that. So claims are
    made from this view alone, whose parts always agree.
    """

    def __init__(self, storage: Storage) -> None:
        found = storage.recovered
        self._timeline = Timeline()
        self.last_term: Term = 0
        snapshot = found.snapshot
        self.has_lost_id = snapshot is not None and _lacks_id(snapshot)
        """A `Storage` has dropped the timeline of a snapshot, whose history had a final id."""
        if snapshot is not None and (snapshot.timeline is not None or snapshot.index < found.first_index):
            self._install(snapshot)
        for index, term in found.terms[-STARTS_MAX:]:
            if term > self.last_term:
                self._begin_term(storage.read_frames(index, index, 1), index, term)
        if snapshot is not None and snapshot.cluster_version < VERSION_5 <= found.cluster_version:
            self._find_version_entry(storage, max(snapshot.index + 1, found.first_index))
        self.last_index: Index = found.last_index
        self.committed_index: Index = 0
        self.written_index = _written_index(storage)
        """No later entry is a client's command."""

    def upto(self, index: Index) -> Timeline:
        return self._timeline.upto(index)

    def current(self) -> Timeline:
        return replace(self._timeline, last_index=self.last_index)

    def commit(self, index: Index) -> None:
        self.committed_index = index

    def follow(self, write: LogWrite) -> None:
        """Call it for each write of a `Ready`, before its entries are sent."""
        if write.install is not None:
            self._install(write.install)
            self.last_index = self.committed_index = self.written_index = write.install.index
        if write.discard_from is not None:
            self.last_index = write.discard_from - 1
            self.written_index = min(self.written_index, self.last_index)
            self._timeline = self._timeline.upto(self.last_index)
            self.last_term = self._timeline.stamp(self.last_index).term
        for frames in write.frames:
            for index, term in frames.terms:
                if term > self.last_term:
                    self._begin_term(frames, index, term)
            if _SYSTEM in frames.kinds:
                self._note_histories(frames)
            self.last_index = frames.last_index
            if _COMMAND in frames.kinds:
                self.written_index = frames.last_index

    def _install(self, meta: SnapshotMeta) -> None:
        timeline = meta.timeline or Timeline()
        if timeline.stamp(meta.index).term != meta.term:  # before cluster version 5
            timeline = timeline.with_term(Stamp(meta.index, meta.term), None)
        self._timeline, self.last_term = timeline, meta.term
        self.has_lost_id = _lacks_id(meta)

    def _find_version_entry(self, storage: Storage, index: Index) -> None:
        while index <= storage.last_index:
            frames = storage.read_frames(index, storage.last_index, _READ_BYTES)
            if self._note_histories(frames):
                return
            index = frames.last_index + 1

    def _note_histories(self, frames: EntryFrames) -> bool:
        """Returns whether an entry that raises the cluster version has named one."""
        at, is_named = -1, False
        while (at := frames.kinds.find(_SYSTEM, at + 1)) >= 0:
            with suppress(MalformedMessage):
                if (named := decode_history(frames.payloads[at])) is not None:
                    self._timeline, is_named = self._timeline.with_history(frames.first_index + at, named), True
        return is_named

    def _begin_term(self, frames: EntryFrames, index: Index, term: Term) -> None:
        at, start = index - frames.first_index, TermStart()
        if frames.kinds[at] == EntryKind.NO_OP:
            with suppress(MalformedMessage):
                start = history.decode(frames.payloads[at], TermStart)
        self._timeline = self._timeline.with_term(Stamp(index, term, start.nonce), start.history)
        self.last_term = term


def _lacks_id(meta: SnapshotMeta) -> bool:
    return meta.cluster_version >= VERSION_5 and (meta.timeline is None or meta.timeline.history is None)


def _written_index(storage: Storage) -> Index:
    """The last command among the latest entries, or else the index before them."""
    last = storage.last_index
    first = max(storage.first_index, last - _SEARCHED_MAX + 1)
    indexes = range(last, first - 1, -1)
    return next((at for at in indexes if storage.read_frames(at, at, 1).kinds[0] not in _INTERNAL), first - 1)
