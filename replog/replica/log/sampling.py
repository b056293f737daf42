"""Checksums of entries that a peer's log should have too.

A leader that resumes from an image of its memory writes other entries under the same index, term
and nonce, so only their contents show the difference. That leader needs new connections, so the
response to a hello has samples. Its entries can spread further under a later leader, so a node also
needs a sample from each leader before it follows.
"""

from __future__ import annotations

import zlib
from contextlib import suppress
from typing import Final

from replog.errors import MalformedMessage, StorageError
from replog.history import Presence, Stamp
from replog.raft.core import RaftCore
from replog.replica.claims import SAMPLE_ENTRIES_MAX, Claim, Sample
from replog.replica.log.entries import Entries
from replog.storage.data_directory import data_directory_of
from replog.types import EntryFrames, Index, Term

_BYTES_MAX: Final = 64 * 1024
"""A sample ends with the entry that exceeds this size."""
_KEPT_MAX: Final = 128


def checksum(entry: EntryFrames) -> int:
    """That of one entry's time and payload. It is part of the protocol."""
    return zlib.crc32(entry.payloads[0], entry.origins[0].time & 0xFFFFFFFF)


class Sampler:
    """It is used during handshakes too, and so possibly while another thread writes the log."""

    def __init__(self, core: RaftCore, log: Entries) -> None:
        self._core = core
        self._timeline = log.timeline
        self._entries = log
        self._codec = log.codec
        self._storage = log.storage if data_directory_of(log.storage) else None
        """Any other cannot be read during a write, so only its cached entries are sampled."""
        self._kept: dict[tuple[Term, Stamp], Sample] = {}
        """Large samples, since a refused peer keeps dialling. They hold for the current term."""

    def samples_for(self, peer: Claim) -> tuple[Sample, ...]:
        """At the last shared entry, the last that both have committed, and the peer's two."""
        own = self._timeline.current()
        shared = own.shared_index(peer.timeline)
        committed = min(shared, self._timeline.committed_index, peer.recorded_at.index)
        ends = dict.fromkeys([own.stamp(shared), own.stamp(committed), *(each.last for each in peer.samples[:2])])
        return tuple(self._sample(last) for last in ends if last.nonce and own.find(last) is Presence.HELD)

    def latest(self) -> tuple[Sample, ...]:
        """At the last entry, for a peer whose log is not known."""
        own = self._timeline.current()
        last = own.stamp(own.last_index)
        return (self._sample(last),) if last.nonce else ()

    def _sample(self, last: Stamp) -> Sample:
        if (key := (self._core.term, last)) in self._kept:
            return self._kept[key]
        checksums, size_bytes = [], 0
        for index in range(last.index, last.index - SAMPLE_ENTRIES_MAX, -1):
            if size_bytes > _BYTES_MAX or (entry := self._read(index)) is None or entry.terms[0][1] != last.term:
                break
            checksums.append(checksum(entry))
            size_bytes += entry.size_bytes
        sample = Sample(last, tuple(checksums))
        if size_bytes > _BYTES_MAX:
            self._kept[key] = sample
            if len(self._kept) > _KEPT_MAX:
                del self._kept[next(iter(self._kept))]
        return sample

    def _read(self, index: Index) -> EntryFrames | None:
        """A write in progress changes only cached entries, and those that the core dropped."""
        storage = self._storage
        with suppress(StorageError, MalformedMessage):  # a corrupt disk or memory must not pass for a fork
            if (cached := self._entries.in_memory(index)) is not None:
                return self._codec.decode(bytes(cached.slice(index, index).buffer), index)
            if storage is not None and max(self._core.first_index, storage.first_index) <= index <= storage.last_index:
                return storage.read_frames(index, index, 1)
        return None
