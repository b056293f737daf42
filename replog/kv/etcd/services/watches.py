"""etcd's Watch service, which multiplexes many watches on one stream.

Responses are ordered: a watch's creation, its events, then its cancellation. A progress
notification is sent only after all events up to its revision.

All events of a revision must arrive as one response, however many there are. etcd guarantees this,
and its clients rely on it: after a disconnect they resume after the last revision seen. Encoding a
million events takes seconds, though, so a response is encoded in parts::

    without fragments    | part | part | part |          one message: protobuf merges
                                                         concatenated messages
    with fragments       | part |  | part |  | part |    all but the last set `fragment`

The Go client discards the fragments it has collected if another response arrives between them.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import groupby
from operator import attrgetter
from typing import Final, Self

from replog.errors import Busy, Unavailable
from replog.kv.commands import TO_THE_END
from replog.kv.etcd import errors
from replog.kv.etcd.backend import Backend, Handlers
from replog.kv.etcd.methods import CallContext, next_message, parse
from replog.kv.etcd.plain import Headers, event, watch_id
from replog.kv.versions.version import Version
from replog.kv.watch import Watch, WatchQueue, in_parts
from replog.net import streams
from replog.net.streams import Refused, Stream
from replog.rpc.etcd import api_pb2 as pb

_CONTROL_RESPONSES_MAX: Final = 1_000
"""Unsent control responses at which reading requests pauses (backpressure)."""
_STEP_ITEMS: Final = 500
"""More events than this are encoded in parts."""
_PART_BYTES: Final = 128 * 1024
_SMALL_BYTES: Final = 16 * 1024
"""Up to this size, events are sent inline: waking the stream's task costs more than an event."""
_RESPONSE_BYTES_MAX: Final = 4 * 1024 * 1024 - 1024
"""Events in one response. With the header they fit into gRPC's default receive limit."""
_RESPONSE_REVISIONS_MAX: Final = 1_000
"""Revisions in one response, as in etcd."""
_EVENT_BYTES: Final = 128
"""An upper bound for an encoded event, apart from its keys and values."""
_UNCHARGED_BYTES: Final = 64 * 1024
"""Responses up to this size are not charged to the quota."""
_JOINED_BYTES_MAX: Final = 1024 * 1024
_FRAGMENT: Final = pb.WatchResponse(fragment=True).SerializeToString()
_GO_CLIENT: Final = "client-api-version"
"""Metadata that etcd's Go client sends. That client accepts messages of up to 2 GiB."""
_CODES: Final = {
    streams.INVALID_ARGUMENT: "InvalidArgument",
    streams.PERMISSION_DENIED: "PermissionDenied",
    streams.UNAUTHENTICATED: "Unauthenticated",
}
_FILTERS: Final = frozenset(pb.WatchCreateRequest.FilterType.values())
"""Unknown filters are dropped, because a request may list very many."""
_NO_WATCH_ID: Final = -1
"""The watch ID of a failed creation, and of a progress notification for the whole stream."""


class WatchService(Handlers):
    def __init__(self, api: Backend) -> None:
        super().__init__(api)
        self._headers = Headers(api.header_begins)
        self._newest = 0, b""

    def _header(self, revision: int) -> bytes:
        """The encoded header of an event response, cached because many streams need the same."""
        if revision != self._newest[0]:
            self._newest = revision, self._headers.answer(revision, self._api.node.term)
        return self._newest[1]

    async def watch(self, stream: Stream, call: CallContext) -> None:
        """Serve a stream until the client disconnects. Watches outlive the client's half-close."""
        if self._api.guard.is_early_for(call.caller):  # a watch is authorized only once
            await self._api.read()
        try:
            await _Watching(self._api, stream, call, self._header).run()
        except ExceptionGroup as group:  # before Python 3.11.4, `except*` wraps what its handler raises
            if all(isinstance(each, Refused | streams.StreamBroken) for each in group.exceptions):
                raise group.exceptions[0] from None
            raise


class _Watched:
    """The client's options for one watch."""

    __slots__ = (
        "filters",
        "has_events",
        "in_fragments",
        "name",
        "number",
        "start",
        "wants_progress",
        "watch",
        "with_previous",
    )

    def __init__(self, number: int, watch: Watch, request: pb.WatchCreateRequest) -> None:
        self.number = number
        self.name = watch_id(number)
        self.watch = watch
        self.start = request.start_revision
        """No progress is reported below this revision: a client would resume from there."""
        self.filters = _FILTERS.intersection(request.filters)
        self.with_previous = request.prev_kv
        self.in_fragments = request.fragment
        self.wants_progress = request.progress_notify
        self.has_events = False
        """Whether it has had events since the last periodic progress notification."""

    def passes(self, version: Version) -> bool:
        filtered = pb.WatchCreateRequest.NOPUT if version.version else pb.WatchCreateRequest.NODELETE
        return filtered not in self.filters


class _Watching:
    """One stream and its watches."""

    def __init__(self, api: Backend, stream: Stream, call: CallContext, header: Callable[[int], bytes]) -> None:
        self._api = api
        self._header = header
        self._stream = stream
        self._call = call
        self._queue = WatchQueue(api.hub, call.client)
        self._watched: dict[int, _Watched] = {}
        self._by_watch: dict[Watch, _Watched] = {}
        self._next_number = 0
        self._control_responses: deque[pb.WatchResponse] = deque()
        """Pending control responses, which are sent before events."""
        self._response = _ResponseBuilder(stream, api, call.client)
        self._control_response_sent = asyncio.Event()
        self._progress_requests = 0
        self._seen = 0
        """The store's revision at the last request. Progress is never reported below it."""
        self._is_time = False
        """Whether periodic progress notifications are due."""

    async def run(self) -> None:
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self.write())
                tasks.create_task(self.notify_progress())
                await self.read()
        except (asyncio.CancelledError, ExceptionGroup) as error:
            error.__traceback__ = None  # in Python 3.11 the group's frame has the error: a cycle
            raise
        finally:
            self._queue.hub.forget_all(self._by_watch)
            self._by_watch.clear()
            self._watched.clear()

    # -- requests ---------------------------------------------------------------------------------

    async def read(self) -> None:
        while (data := await next_message(self._stream, self._api.options)) is not None:
            while len(self._control_responses) >= _CONTROL_RESPONSES_MAX:
                self._control_response_sent.clear()
                await self._control_response_sent.wait()
            self._take(data)
            del data  # an idle stream keeps no message

    def _take(self, data: bytes) -> None:
        request = parse(pb.WatchRequest, data)
        match request.WhichOneof("request_union"):
            case "create_request":
                self._create(request.create_request)
            case "cancel_request":
                self._cancel(request.cancel_request.watch_id)
            case "progress_request":
                self._progress_requests = min(self._progress_requests + 1, _CONTROL_RESPONSES_MAX)
        self._seen = self._api.store.revision
        self._queue.wake()

    def _create(self, request: pb.WatchCreateRequest) -> None:
        """Create a watch. The response promises every event after its header's revision."""
        header = self._api.header()
        key, end = request.key or b"\0", request.range_end
        if reason := self._refusal(request, key, end):
            self._refuse(header, reason)
            return
        try:
            watch = self._queue.watch(key, end, request.start_revision)
        except Busy as busy:
            self._refuse(header, f"etcdserver: {busy}")
            return
        number = request.watch_id
        if not number:
            while self._next_number in self._watched:
                self._next_number += 1
            number = self._next_number
            self._next_number += 1
        self._watched[number] = self._by_watch[watch] = _Watched(number, watch, request)
        self._control_responses.append(pb.WatchResponse(header=header, watch_id=number, created=True))

    def _refuse(self, header: pb.ResponseHeader, reason: str) -> None:
        self._control_responses.append(
            pb.WatchResponse(header=header, watch_id=_NO_WATCH_ID, created=True, canceled=True, cancel_reason=reason)
        )

    def _refusal(self, request: pb.WatchCreateRequest, key: bytes, end: bytes) -> str:
        """Why the watch cannot be created, checked in etcd's order; empty if it can."""
        if request.start_revision < 0:
            return errors.COMPACTED[1]
        try:
            self._api.guard.check_range(self._call, key, end)
        except Refused as refused:
            self._api.audit_refusal("Watch/Watch", self._call, refused)
            # The Go client matches this exact text to refresh its token.
            return f"rpc error: code = {_CODES[refused.status]} desc = {refused.text}"
        if end and end != TO_THE_END and key >= end:
            return "mvcc: watcher range is empty"
        if request.watch_id and request.watch_id in self._watched:
            return "mvcc: duplicate watch ID provided on the WatchStream"
        return ""

    def _cancel(self, number: int) -> None:
        watched = self._watched.pop(number, None)
        if watched is not None:
            self._forget(watched)
            self._control_responses.append(pb.WatchResponse(header=self._api.header(), watch_id=number, canceled=True))

    def _forget(self, watched: _Watched) -> None:
        self._watched.pop(watched.number, None)
        del self._by_watch[watched.watch]
        self._queue.forget(watched.watch)

    # -- responses --------------------------------------------------------------------------------

    async def write(self) -> None:
        queue = self._queue
        while True:
            while self._control_responses:
                await self._send(self._control_responses.popleft())
                self._control_response_sent.set()
            if queue or queue.behind:
                # Some clients resume after the header's revision, so it must not cover unsent
                # events.
                revision = queue.hub.delivered if queue.hub.has_delivered(queue) else 0
                for watch, versions in queue.take().items():
                    await self._send_events(watch, versions, revision or versions[-1].revision)
                if queue.behind:
                    await self._api.query_time.wait()  # thousands of streams may be behind
                if queue.behind and not self._control_responses:
                    await self._catch_up(next(iter(queue.behind)))
            elif (self._progress_requests or self._is_time) and self._is_hub_behind():
                queue.hub.poll()
                await asyncio.sleep(0)
            elif self._progress_requests and queue.hub.has_delivered(queue):
                await self._answer_progress_requests()
            elif self._is_time and queue.hub.has_delivered(queue):
                self._is_time = False
                await self._notify_idle_watches()
            else:
                wake, queue.on_events = queue.on_events, self._take_events
                try:
                    await queue.wait()
                finally:
                    queue.on_events = wake

    def _take_events(self) -> None:
        """Send small events inline while `write` is idle, or else wake it."""
        queue = self._queue
        if not self._control_responses and not queue.behind and queue.queued_bytes <= _SMALL_BYTES:
            taken = queue.take()
            if self._send_inline(taken):
                return
            queue.put_back(taken)
        queue.wake()

    def _send_inline(self, taken: dict[Watch, list[Version]]) -> bool:
        """Send all of `taken` without blocking, or nothing. Returns which."""
        header = self._header(self._api.hub.delivered)
        messages = []
        for watch, versions in taken.items():
            watched, events = self._by_watch[watch], b""
            if self._reads_disk(watched):
                return False
            for version in versions:
                if not watched.filters or watched.passes(version):
                    events += event(version, with_previous=watched.with_previous)
                    if len(events) > _SMALL_BYTES:
                        return False
            if watched.in_fragments and len(versions) > 1:
                return False
            if events:
                watched.has_events = True
                messages.append(header + watched.name + events)
        return not messages or self._stream.write_if_free(messages)

    def _reads_disk(self, watched: _Watched) -> bool:
        """Whether its events need previous values that may not be in memory."""
        return watched.with_previous and self._api.store.versions.read_cost > 1

    async def _catch_up(self, watch: Watch) -> None:
        """Send some history to a watch that started in the past or fell behind."""
        watched = self._by_watch[watch]
        with self._response as response, self._api.hub.history_budget() as budget_bytes:
            while self._api.hub.has_history_of(watch):
                # From disk, a part is loaded before its events are checked against the free memory.
                is_tight = self._api.store.versions.read_cost > 1 and not self._api.can_grow(2 * budget_bytes)
                bytes_max = min(budget_bytes, _PART_BYTES) if is_tight else budget_bytes
                steps = self._api.store._in_steps(self._queue.catch_up_in_steps(watch, bytes_max), watch.next)
                try:
                    versions = await self._api.query_time.finish(steps)
                except Unavailable:  # a snapshot has replaced the state; read this part from the new one
                    versions = None
                    await asyncio.sleep(0)
                if watch not in self._by_watch:
                    return  # cancelled meanwhile
                if versions is None:
                    continue
                is_whole = not watch.skipped
                is_cut = _GO_CLIENT not in self._call.metadata
                await self._send_batches(watched, versions, watch.next - is_whole, is_cut_by_size=is_cut)
                if is_whole:
                    await response.send()
                    await asyncio.sleep(0)
                    return
                await self._api.query_time.wait()
                if watch not in self._by_watch:
                    return
        compacted = self._api.store.versions.compacted
        self._forget(watched)
        header = self._api.header(0)
        await self._send(
            pb.WatchResponse(header=header, watch_id=watched.number, canceled=True, compact_revision=compacted)
        )

    async def _send_events(self, watch: Watch, versions: list[Version], revision: int) -> None:
        watched = self._by_watch.get(watch)
        if watched is not None:  # it may be cancelled meanwhile
            with self._response as response:
                await self._send_batches(watched, versions, revision)
                await response.send()

    async def _send_batches(
        self, watched: _Watched, versions: list[Version], revision: int, *, is_cut_by_size: bool = True
    ) -> None:
        """Send all responses but the last, which the caller may extend within its revision."""
        if watched.filters:
            versions = [version for version in versions if watched.passes(version)]
        if not versions:
            return
        watched.has_events = True
        if self._reads_disk(watched):
            time = self._api.query_time
            await time.wait()
            await time.finish(self._api.store.versions.paced(versions, partial(_event_bytes, watched=watched)))
        *earlier, last = _batches(versions, watched, is_cut_by_size=is_cut_by_size and not watched.in_fragments)
        for batch in earlier:
            await self._add_events(watched, batch, batch[-1].revision)
            await self._response.send()
        await self._add_events(watched, last, revision)

    async def _add_events(self, watched: _Watched, versions: list[Version], revision: int) -> None:
        begins, with_previous = self._header(revision) + watched.name, watched.with_previous
        parts: Iterable[list[Version]] = (versions,)
        if watched.in_fragments or with_previous or len(versions) > _STEP_ITEMS:
            bytes_max = self._api.options.request_bytes_max if watched.in_fragments else _PART_BYTES
            parts = in_parts(versions, bytes_max, with_previous=with_previous)
        for position, part in enumerate(parts):
            if position:
                await self._api.query_time.wait()
            data = b"".join([begins, *[event(version, with_previous=with_previous) for version in part]])
            await self._response.add(data, in_fragments=watched.in_fragments)

    async def _send(self, response: pb.WatchResponse) -> None:
        await self._stream.write(response.SerializeToString())

    # -- progress ---------------------------------------------------------------------------------

    def _progress(self) -> pb.ResponseHeader:
        """Nothing is queued or behind, so all events up to this revision have been sent."""
        return self._api.header(self._api.hub.delivered)

    def _is_hub_behind(self) -> bool:
        """Whether the hub has yet to deliver writes that preceded the stream's last request."""
        return self._api.hub.delivered < min(self._seen, self._api.store.revision)

    async def _answer_progress_requests(self) -> None:
        """Progress must hold for all watches of the stream; as in etcd, none is sent otherwise."""
        header = self._progress()
        if self._watched and all(watched.start <= header.revision for watched in self._watched.values()):
            self._progress_requests -= 1
            await self._send(pb.WatchResponse(header=header, watch_id=_NO_WATCH_ID))
            await self._api.query_time.wait()
        else:
            self._progress_requests = 0

    async def notify_progress(self) -> None:
        while True:
            await asyncio.sleep(self._api.options.progress_seconds)
            self._is_time = True
            self._queue.wake()

    async def _notify_idle_watches(self) -> None:
        header = self._progress()  # taken once, up front: events may be queued while sending
        for watched in [*self._watched.values()]:
            if watched.wants_progress and not watched.has_events and watched.start <= header.revision:
                await self._send(pb.WatchResponse(header=header, watch_id=watched.number))
            watched.has_events = False


class _ResponseBuilder:
    """Builds one `WatchResponse` from parts. Leaving its `with` block drops unsent parts."""

    def __init__(self, stream: Stream, api: Backend, client: str) -> None:
        """`client` is the one charged for responses in flight."""
        self._stream = stream
        self._api = api
        self._answers = api.answers
        self._client = client
        self._parts: list[bytes] = []
        self._size_bytes = 0
        """The total size of `_parts`."""
        self._counted_bytes = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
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
        if self._size_bytes > _UNCHARGED_BYTES:
            more = self._size_bytes - self._counted_bytes
            await self._api._replog_check_memory(self._counted_bytes, more)
            try:
                self._answers.grow(self._client, self._counted_bytes, more)
            except Busy as busy:
                self._answers.count_refused()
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


def _batches(versions: list[Version], watched: _Watched, *, is_cut_by_size: bool) -> Iterator[list[Version]]:
    """The events of each response. A revision is never split, however large it is."""
    if versions[0].revision == versions[-1].revision:
        yield versions
        return
    batch: list[Version] = []
    batch_bytes = revisions = 0
    for _, group in groupby(versions, attrgetter("revision")):
        events = [*group]
        size_bytes = sum(_event_bytes(each, watched) for each in events) if is_cut_by_size else 0
        if batch and (revisions == _RESPONSE_REVISIONS_MAX or batch_bytes + size_bytes > _RESPONSE_BYTES_MAX):
            yield batch
            batch, batch_bytes, revisions = [], 0, 0
        batch += events
        batch_bytes, revisions = batch_bytes + size_bytes, revisions + 1
    yield batch


def _event_bytes(version: Version, watched: _Watched) -> int:
    previous = version.previous if watched.with_previous else None
    return _EVENT_BYTES + version.size_bytes + (previous.size_bytes if previous is not None else 0)
