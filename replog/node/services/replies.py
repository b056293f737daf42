"""Encodes the replies of a session as protobuf.

Results too large for one reply are split over several, so requests that a client batched do not
share a size limit.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

from replog.config import MIB
from replog.errors import CommandFailed, QueryFailed, ReplogError
from replog.rpc import client_pb2 as pb
from replog.rpc.failures import failure_of
from replog.text.escaping import readable
from replog.types import CommandError, Index, Page, PageOfEpoch, Refusal

REPLIES_BYTES_TARGET: Final = 2 * MIB
"""Messages are sent, and replies are split, at this size."""
_REPLY_OVERHEAD_BYTES: Final = 32
_ITEM_OVERHEAD_BYTES: Final = 6
"""Tag and length of one result."""

_APPLIED_OVERHEAD_BYTES: Final = 24
"""The same for a command in the change feed, which also has an index and a time."""

Fill = Callable[[pb.Reply], int]
"""Fills in a reply, and returns its approximate size."""
Results = Sequence[bytes | CommandError | Exception]
ErrorClass = type[CommandFailed] | type[QueryFailed]
"""The error class for a result that cannot be sent."""


class ReplyPart(NamedTuple):
    """Results for one reply. Where `errors` names a position, its value is empty."""

    values: Sequence[bytes]
    errors: Sequence[pb.ItemError]
    size_bytes: int


def in_parts(results: Results, result_bytes_max: int, error: ErrorClass) -> list[ReplyPart]:
    """Split `results` into parts that each fit one reply.

    A result larger than `result_bytes_max` is replaced by an `error`.
    """
    if not set(map(type, results)) - {bytes}:  # the common case
        size = sum(map(len, results)) + len(results) * _ITEM_OVERHEAD_BYTES  # type: ignore[arg-type]  # all are bytes
        if size <= REPLIES_BYTES_TARGET:
            return [ReplyPart(results, (), size)]  # type: ignore[arg-type]  # as above
    return [*_cut(results, result_bytes_max, error)]


def _cut(results: Results, limit_bytes: int, error: ErrorClass) -> Iterator[ReplyPart]:
    """Split at the target size. A larger result gets a part of its own."""
    values: list[bytes] = []
    errors: list[pb.ItemError] = []
    size = 0
    for result in results:
        fits = isinstance(result, bytes) and len(result) <= limit_bytes
        failure = None if fits else _item_failure(result, limit_bytes, error)
        value = result if isinstance(result, bytes) and failure is None else b""
        item_bytes = len(value) + _ITEM_OVERHEAD_BYTES
        if failure is not None:
            item_bytes += failure.ByteSize() + _REPLY_OVERHEAD_BYTES
        if values and size + item_bytes > REPLIES_BYTES_TARGET:
            yield ReplyPart(values, errors, size)
            values, errors, size = [], [], 0
        if failure is not None:
            errors.append(pb.ItemError(position=len(values), failure=failure))
        values.append(value)
        size += item_bytes
    yield ReplyPart(values, errors, size)


def _item_failure(result: object, limit: int, error: ErrorClass) -> pb.Failure:
    if isinstance(result, Refusal):
        return failure_of(result.error)
    if isinstance(result, CommandError):
        return failure_of(CommandFailed(result.kind, result.message))
    if isinstance(result, QueryFailed) or (isinstance(result, ReplogError) and error is CommandFailed):
        return failure_of(result)
    if isinstance(result, Exception):
        return failure_of(QueryFailed(type(result).__name__, readable(result)))
    if isinstance(result, bytes):
        detail = f"executed, but the result of {len(result)} bytes exceeds the reply limit of {limit} bytes"
        return failure_of(error("ResultTooLarge", detail))
    return failure_of(
        error("TypeError", f"executed, but the state machine's result is a {type(result).__name__}, not bytes")
    )


def fill_results(part: ReplyPart, more: bool, index: Index, reply: pb.Reply) -> int:
    """`more`: another reply follows. `index`: 0 unless the client asked for it."""
    results = reply.results
    results.SetInParent()
    results.results.extend(part.values)
    if part.errors:
        results.errors.extend(part.errors)
    if more:
        results.more = True
    if index:
        results.index = index
    return part.size_bytes + _REPLY_OVERHEAD_BYTES


def fill_welcome(welcome: pb.Welcome, reply: pb.Reply) -> int:
    reply.welcome.CopyFrom(welcome)
    return _REPLY_OVERHEAD_BYTES


def fill_barrier(index: Index, reply: pb.Reply) -> int:
    reply.barrier.index = index
    return _REPLY_OVERHEAD_BYTES


def size_of(page: Page) -> int:
    """The approximate size of `page` in a reply."""
    return sum([len(each.payload) + _APPLIED_OVERHEAD_BYTES for each in page.commands])


def fill_page(page: Page, reply: pb.Reply) -> int:
    applied = reply.applied
    applied.upto = page.upto
    if isinstance(page, PageOfEpoch):
        applied.epoch = page.epoch
    if page.commands:
        indexes, times, payloads = zip(*page.commands, strict=True)
        applied.indexes.extend(indexes)
        applied.times.extend(times)
        applied.commands.extend(payloads)
    return size_of(page) + _REPLY_OVERHEAD_BYTES


def fill_failure(failure: pb.Failure, reply: pb.Reply) -> int:
    reply.failure.CopyFrom(failure)
    return failure.ByteSize()
