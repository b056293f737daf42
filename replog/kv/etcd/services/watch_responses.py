"""What one watch is told at a time.

All that a revision has changed must come as one, however many keys these are. So does etcd, and its
clients rely on it: after a break they go on behind the last revision that they have seen. But to
make a message of a million events takes seconds. So it is made in parts::

    without fragments    | part | part | part |          one message: protobuf takes what follows
                                                         each other as one
    with fragments       | part |  | part |  | part |    all but the last one say `fragment`

Go's client forgets the fragments that it has when another answer comes between them.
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
"""Answers up to this size are not counted."""
_JOINED_BYTES_MAX: Final = 1024 * 1024
_GOES_ON: Final = pb.WatchResponse(fragment=True).SerializeToString()


class WatchResponseBuilder:
    """Use it as a context: what was not sent then is forgotten."""

    def __init__(self, stream: Stream, answers: Quota, client: str) -> None:
        """`answers`: the bytes of those that are under way. `client`: whose these are."""
        self._stream = stream
        self._answers = answers
        self._client = client
        self._parts: list[bytes] = []
        self._size_bytes = 0
        """Of `parts`."""
        self._counted_bytes = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._forget()

    async def add(self, data: bytes, *, in_fragments: bool) -> None:
        """`data`: a `WatchResponse` with some of the events.

        Raises `Refused` if too much waits for slow clients.

        This one may come again then, and goes on where it was.
        """
        if in_fragments and self._parts:
            self._parts.append(_GOES_ON)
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
        """Send what is there, if there is anything."""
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
