"""Answers peers' requests for the files of this node's state machine.

A request gets at most one window of chunks, within the rate limit of snapshots. The donor keeps no
state between requests, so the receiver can turn to another member at any time.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial

from replog.replica.application.state_files import StateFiles
from replog.replica.context import ReplicaContext
from replog.replica.effects import AfterRead, Effect, ReadAndSend
from replog.replica.messages import FileReply, FileRequest, Message
from replog.replica.snapshots.compression import compressed
from replog.replica.snapshots.coordinator import Snapshots
from replog.statemachine import StateFile
from replog.types import NodeId


class FileDonor:
    def __init__(self, context: ReplicaContext, files: StateFiles, snapshots: Snapshots) -> None:
        self._config = context.config
        self._core = context.core
        self._files = files
        self._snapshots = snapshots
        self._waiting: dict[NodeId, FileRequest] = {}
        """The latest request of each peer, until the rate limit allows a chunk."""
        self._was_short = False

    def receive(self, request: FileRequest) -> Iterator[Effect]:
        self._waiting[request.source] = request
        yield from self._answer()

    def tick(self) -> Iterator[Effect]:
        yield from self._answer()
        if self._was_short:  # what the peer has flushed may still be buffered here, and it will ask again
            self._was_short = False
            yield from self._snapshots.take_soon()

    def _answer(self) -> Iterator[ReadAndSend]:
        chunk_bytes, streams = self._config.snapshot_chunk_bytes, self._snapshots.streams
        for request in list(self._waiting.values()):
            size_bytes, wanted = 0, min(request.size_bytes, chunk_bytes * self._config.snapshot_chunks_in_flight)
            while size_bytes < wanted and streams.is_allowed(min(chunk_bytes, wanted - size_bytes)):
                size_bytes = min(size_bytes + chunk_bytes, wanted)
            if size_bytes or not wanted:
                del self._waiting[request.source]
                read = partial(self._read, request, self._core.term, size_bytes)
                yield ReadAndSend(read, self._on_read)

    def _read(self, request: FileRequest, term: int, size_bytes: int) -> list[Message]:
        file = StateFile(name=request.name, path="", size_bytes=0, sha256=request.sha256)
        replies: list[Message] = []
        offset, end, is_last = request.offset, request.offset + size_bytes, False
        while not is_last:
            data = self._files.read(file, offset, min(self._config.snapshot_chunk_bytes, end - offset))
            is_last = not data or offset + len(data) == end
            reply = FileReply(
                source=request.target,
                target=request.source,
                term=term,
                context=request.context,
                offset=offset,
                data=data,
                is_last=is_last,
                compressed=compressed(data) if request.may_compress else b"",
            )
            replies.append(reply)
            offset += len(data)
        return replies

    def _on_read(self, replies: Sequence[Message]) -> AfterRead:
        self._was_short |= any(isinstance(each, FileReply) and not each.data for each in replies)
        return replies, ()
