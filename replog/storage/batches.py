"""Concatenation of entry batches, in memory and for writing."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import groupby
from typing import Final

from replog.config import KIB
from replog.types import EntryFrames, Index, Origin, Term
from replog.wal import Log

_JOINED_BYTES_MAX: Final = 128 * KIB
"""Smaller batches are joined into one write, because copying is cheaper than a system call."""


def append_several(log: Log, batches: Sequence[EntryFrames]) -> None:
    """Write consecutive batches with few system calls."""
    for is_small, group in groupby(batches, lambda frames: frames.size_bytes < _JOINED_BYTES_MAX):
        run = list(group)
        if is_small and len(run) > 1:
            log.append_frames(b"".join([frames.buffer for frames in run]), join_ends(run))
        else:
            for frames in run:
                log.append_frames(frames.buffer, frames.ends)


def join(batches: Sequence[EntryFrames]) -> EntryFrames:
    """Concatenate one or more contiguous batches of the same codec."""
    assert batches
    if len(batches) == 1:
        return batches[0]
    first_index = expected = batches[0].first_index
    terms: list[tuple[Index, Term]] = []
    origins: list[Origin] = []
    payloads: list[bytes] = []
    for batch in batches:
        assert batch.first_index == expected
        expected += batch.count
        terms += batch.terms[1:] if terms and batch.terms and batch.terms[0][1] == terms[-1][1] else batch.terms
        origins += (
            batch.origins[1:]
            if origins and batch.origins and batch.origins[0][1:] == origins[-1][1:]
            else batch.origins
        )
        payloads += batch.payloads
    return EntryFrames(
        first_index,
        tuple(terms),
        tuple(origins),
        b"".join([b.kinds for b in batches]),
        b"".join([b.buffer for b in batches]),
        join_ends(batches),
        payloads,
    )


def join_ends(batches: Sequence[EntryFrames]) -> Sequence[int]:
    """Where each frame ends in the concatenated buffers of `batches`."""
    steps = {batch.ends.step if isinstance(batch.ends, range) else 0 for batch in batches}
    size = sum(len(batch.buffer) for batch in batches)
    step = steps.pop()
    if step and not steps:
        return range(step, size + 1, step)
    ends: list[int] = []
    base = 0
    for batch in batches:
        ends += [end + base for end in batch.ends] if base else batch.ends
        base += len(batch.buffer)
    return ends
