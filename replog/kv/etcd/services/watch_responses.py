"""Incremental assembly of watch responses.

All events of a revision must arrive as one response, however many there are. etcd guarantees this,
and its clients rely on it: after a disconnect they resume after the last revision seen. Encoding a
million events takes seconds, though, so a response is encoded in parts::

    without fragments    | part | part | part |          one message: protobuf merges
                                                         concatenated messages
    with fragments       | part |  | part |  | part |    all but the last set `fragment`

The Go client discards the fragments it has collected if another response arrives between them.
"""

from __future__ import annotations

from types import TracebackType
from typing import TYPE_CHECKING, Final, Self

from replog.errors import Busy
from replog.net import streams
from replog.net.streams import Refused, Stream
from replog.rpc.etcd import api_pb2 as pb

if TYPE_CHECKING:
    from replog.net.quotas import Quota

_SMALL_BYTES: Final = 64 * 1024
"""Responses up to this size are not charged to the quota."""
_JOINED_BYTES_MAX: Final = 1024 * 1024
_FRAGMENT: Final = pb.WatchResponse(fragment=True).SerializeToString()


class WatchResponseBuilder:
    """Builds one `WatchResponse` from parts. Leaving its `with` block drops unsent parts."""

    def __init__(self, stream: Stream, answers: Quota, client: str) -> None:
        """`answers` is the quota for responses in flight, and `client` is the one charged."""
        self._stream = stream
        self._answers = answers
        self._client = client
        self._parts: list[bytes] = []
        self._size_bytes = 0
        """The total size of `_parts`."""
        self._counted_bytes = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._forget()

    async def add(self, data: bytes, *, in_fragments: bool) -> None:
        """Append `data`, an encoded `WatchResponse` with some of the events.

        Raises `Refused` if too much is buffered for slow clients. The client can then reconnect and
        resume.
        """
        if in_fragments and self._parts:
            self._parts.append(_FRAGMENT)
            await self.send()
        self._parts.append(data)
        self._size_bytes += len(data)
        if self._size_bytes > _SMALL_BYTES:
            more = self._size_bytes - self._counted_bytes
            try:
                self._answers.grow(self._client, self._counted_bytes, more)
            except Busy as busy:
                self._answers.requests_refused += 1
                raise Refused(streams.UNAVAILABLE, f"etcdserver: too many requests: {busy}") from None
            self._counted_bytes = self._size_bytes

    async def send(self) -> None:
        """Send the buffered parts, if any."""
        if self._parts:
            parts, self._parts = self._parts, []
            if self._size_bytes > _JOINED_BYTES_MAX:
                await self._stream.write_parts(parts)
            else:
                await self._stream.write(b"".join(parts))
            self._forget()

    def _forget(self) -> None:
        self._parts.clear()
        if self._counted_bytes:
            self._answers.add(self._client, -self._counted_bytes)
        self._size_bytes = self._counted_bytes = 0
