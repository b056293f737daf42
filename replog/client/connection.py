"""A connection to one node, with many calls in flight. Replies are matched by request id.

Calls submitted in one loop iteration, or while the socket is blocked, are written together. So
batches grow with the load and add no latency without it. If the connection breaks, all its calls
fail.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Final, Protocol

from google.protobuf.message import DecodeError

from replog.client.call import Call
from replog.client.retry import NotSent
from replog.client.silence import SilenceTimer
from replog.config import MIB
from replog.errors import PeerRefused, Unavailable
from replog.net import streams
from replog.net.certificates import Certificates
from replog.net.dial import CertificateRejected, ConnectFailed, dial
from replog.net.frames import FramedConnection
from replog.net.streams import Refused
from replog.rpc import client_pb2 as pb
from replog.rpc.methods import CLIENT_PROTOCOL, FORWARDING_HEADER, OLDEST_VERSION, PROTOCOL_VERSION

MESSAGE_BYTES_MAX: Final = 80 * MIB
"""Limit on a message from a node. The node's own limit is lower."""
REQUESTS_BYTES_TARGET: Final = 2 * MIB
REQUEST_OVERHEAD_BYTES: Final = 32
"""Upper bound on the size of a request without its items."""
SILENCE_SECONDS_MIN: Final = 1.0
"""Floor of the election timeout that a client assumes, being farther from a node than its peers."""
SILENCE_SECONDS_MAX: Final = 60.0
_SILENCE_SECONDS_UNKNOWN: Final = 2.0
"""Used if the node does not announce its election timeout; equals the default one."""
_HELLO_ID: Final = 0


class TooLate(NotSent):
    """The handshake timed out; the node may be up."""


class Pool(Protocol):
    """The owner of a connection."""

    def on_welcome(self, connection: NodeConnection) -> None:
        """The node has repeated its welcome."""

    def on_check(self, connection: NodeConnection) -> None:
        """Called periodically while the connection waits for the node, and once afterwards."""

    def on_broken(self, connection: NodeConnection) -> None:
        """The connection has ended, and its calls have failed."""


class NodeConnection:
    """Usable after `open`. Once it is `broken`, all its calls have failed."""

    def __init__(
        self,
        address: str,
        cluster_id: str,
        pool: Pool,
        *,
        certificates: Certificates | None,
        forwards_for: Callable[[], str] | None,
    ) -> None:
        """If a node forwards proposals on this connection, `forwards_for` returns its history."""
        self.address = address
        self.broken = False
        self.when_broken: Callable[[], None] | None = None
        self.has_shared_name = False
        """The host name stands for several machines, so a new connection may reach another node."""
        self.welcome = pb.Welcome()
        """The latest one."""
        self.round_trip_seconds = 0.0
        """The median time of the last three hellos, so that one outlier does not count."""
        self._pool = pool
        self._is_asked = False
        self._asked_at = 0.0
        self._round_trips: deque[float] = deque(maxlen=3)
        self._has_named_leader = False
        self._cluster_id = cluster_id
        self._certificates = certificates
        self._forwards_for = forwards_for
        self._queue: deque[Call] = deque()
        self._awaited: dict[int, Call] = {}
        self._withdrawn: set[int] = set()
        self._next_id = _HELLO_ID + 1
        self._hello_reply: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        self._is_writing_later = False
        self._frames = FramedConnection(
            payload_bytes_max=MESSAGE_BYTES_MAX,
            silence_seconds_max=0,
            deliver=self._deliver,
            ended=self._end,
            writable=self._write,
        )
        self._timer = SilenceTimer(
            self._frames, lambda: bool(self._awaited or self._queue or self._is_asked), self._on_check
        )
        self.silence, self.watch = self._timer.silence, self._timer.watch

    async def open(self, seconds: float) -> None:
        """Connect and handshake. On failure, the connection is closed.

        Raises `TooLate` after `seconds`, `NotSent` if the node is unreachable, and `PeerRefused` if
        it belongs to another cluster.
        """
        try:
            async with asyncio.timeout(seconds):
                await self._handshake()
        except TimeoutError:
            self.close()
            raise TooLate(f"no answer from {self.address} within {seconds:g} s") from None
        except BaseException:
            self.close()
            raise
        announced = self.welcome.election_timeout_ms / 1000 or _SILENCE_SECONDS_UNKNOWN
        self._timer.election_seconds = min(max(announced, SILENCE_SECONDS_MIN), SILENCE_SECONDS_MAX)

    def _on_shared_name(self) -> None:
        self.has_shared_name = True

    async def _handshake(self) -> None:
        headers = [(FORWARDING_HEADER, "1")] if self._forwards_for is not None else []
        try:
            await dial(
                self.address,
                CLIENT_PROTOCOL,
                self._frames,
                self._certificates,
                headers=headers,
                on_shared_name=self._on_shared_name,
            )
        except CertificateRejected as error:
            raise PeerRefused(str(error)) from None
        except ConnectFailed as error:
            raise NotSent(str(error)) from None
        clock = asyncio.get_running_loop().time
        sent_at = clock()
        self._send_hello()
        try:
            replies = pb.Replies.FromString(await self._hello_reply).replies
        except DecodeError:
            raise PeerRefused(f"{self.address}: the response is not a replog reply") from None
        if len(replies) != 1 or replies[0].WhichOneof("content") != "welcome":
            raise PeerRefused(f"{self.address} did not answer the hello with a welcome")
        if self.broken:
            raise NotSent(f"{self.address}: the node ended the session")
        if not self.welcome.node:  # a newer one may have arrived in the same read
            self.welcome = replies[0].welcome
        self._timer.round_trip_seconds = clock() - sent_at
        self._note_round_trip(self._timer.round_trip_seconds)

    def _note_round_trip(self, seconds: float) -> None:
        self._round_trips.append(seconds)
        self.round_trip_seconds = sorted(self._round_trips)[(len(self._round_trips) - 1) // 2]

    def _send_hello(self) -> None:
        hello = pb.Hello(version=PROTOCOL_VERSION, oldest_version=OLDEST_VERSION, cluster_id=self._cluster_id)
        hello.wants_leader = hello.wants_changes = True
        self._frames.write((pb.Requests(requests=[pb.Request(id=_HELLO_ID, hello=hello)]).SerializeToString(),))

    def ask(self) -> None:
        """Ask the node for a new welcome, unless it owes one."""
        if not self._is_asked:
            self._is_asked, self._asked_at = True, asyncio.get_running_loop().time()
            self._send_hello()
            if self._timer.handle is None:
                self._timer.start()

    def _on_check(self) -> None:
        self._withdraw_queries()
        self._pool.on_check(self)

    def _withdraw_queries(self) -> None:
        """Tell the node of the queries that have timed out.

        A node starts a query's timeout when it reads the request. If it is busy until then, it
        would run every attempt of a caller that polls a slow query, and never catch up.
        """
        before = self._withdrawn
        self._withdrawn = {number for number, call in self._awaited.items() if call.over and call.may_block_node}
        if numbers := sorted(self._withdrawn - before):
            requests = [pb.Request(id=number, withdraws=True) for number in numbers]
            self._frames.write((pb.Requests(requests=requests).SerializeToString(),))

    def take_leader(self) -> tuple[str, str]:
        """The leader's id and address. Returned only once, as it may be unreachable from here."""
        leader = "" if self._has_named_leader else self.welcome.leader
        self._has_named_leader = True
        return leader, self.welcome.leader_address

    def submit(self, call: Call) -> None:
        """Queue `call`. It is sent at the end of this loop iteration, or once the socket drains."""
        call.sent_to = self.address
        if self.broken:
            call.failed(NotSent(f"the session with {self.address} is closed"))
            return
        self._queue.append(call)
        if not self._is_writing_later and not self._frames.is_blocked:
            self._is_writing_later = True
            asyncio.get_running_loop().call_soon(self._write)

    @property
    def is_idle(self) -> bool:
        return not self._queue and all(call.over for call in self._awaited.values())

    @property
    def is_awaited(self) -> bool:
        """Whether there are calls, and none of them has timed out."""
        calls = [*self._awaited.values(), *self._queue]
        now = asyncio.get_running_loop().time()
        return not self.is_idle and not any(call.is_overdue or call.deadline <= now for call in calls)

    @property
    def is_forwarding(self) -> bool:
        """Whether the node is forwarding a command, which the leader may have logged already."""
        return self.is_awaited and any(call.needs_forwarding for call in self._awaited.values())

    @property
    def is_to_follower(self) -> bool:
        """Whether the node is known to follow another one."""
        return self.welcome.leader not in ("", self.welcome.node)

    def explain_delay(self, delay: str) -> None:
        """Add `delay` to the error of each call in flight, should it time out."""
        for call in self._awaited.values():
            call.delay = delay

    def abandon(self) -> None:
        """Fail the calls, so that they are retried, and close unless queries have to stay."""
        staying = self._take_blocking_calls()
        reason = "the node has stopped responding"
        if staying:
            self._fail_calls(reason)
            self._awaited.update(staying)
        else:
            self._frames.abort(TimeoutError(reason))  # flushing would deliver the calls a second time
            self._break(reason)

    def _take_blocking_calls(self) -> dict[int, Call]:
        """Remove and return the queries if the node is stuck in one, as the next would be."""
        silence = self.silence()
        if silence is None or silence.busy is None or not silence.busy.runs_query:
            return {}
        numbers = [number for number, call in self._awaited.items() if call.may_block_node and not call.over]
        return {number: self._awaited.pop(number) for number in numbers}

    def close(self) -> None:
        """Close the connection, failing the calls in flight."""
        self._break("closed by this client")

    # -- sending ----------------------------------------------------------------------------------

    def _write(self) -> None:
        self._is_writing_later = False
        frames, queue = self._frames, self._queue
        if self._timer.handle is None and queue:
            self._timer.start()
        while queue and frames.is_open and not frames.is_blocked:
            try:
                data = self._take()
            except Exception as error:  # noqa: BLE001 - a bug: fail the calls instead of leaving them waiting
                self._break(repr(error))
                return
            if data:
                frames.write((data,))

    def _take(self) -> bytes:
        """Serialize queued calls into one message. Only a single large call exceeds the target."""
        requests = pb.Requests()
        size = 0
        queue, awaited = self._queue, self._awaited
        while queue and (not size or size + queue[0].size_bytes <= REQUESTS_BYTES_TARGET):
            call = queue.popleft()
            if call.over or not call.fits(self.welcome):
                continue
            request = requests.requests.add()
            request.id = number = self._next_id
            self._next_id = number + 1
            awaited[number] = call
            call.take(request)
            if self._forwards_for is not None and request.HasField("propose"):
                request.propose.history = self._forwards_for()
            size += call.size_bytes + REQUEST_OVERHEAD_BYTES
            if call.ends_message:
                break
        return requests.SerializeToString()

    # -- receiving --------------------------------------------------------------------------------

    def _deliver(self, payloads: list[bytes]) -> None:
        if not self._hello_reply.done():
            self._hello_reply.set_result(payloads[0])
            payloads = payloads[1:]
        awaited = self._awaited
        for data in payloads:
            try:
                replies = pb.Replies.FromString(data).replies
            except DecodeError:
                self._break(f"{len(data)} bytes do not parse as a reply")
                return
            for reply in replies:
                call = awaited.get(reply.id)
                if call is None:
                    if reply.HasField("welcome"):
                        if self._is_asked:
                            self._note_round_trip(asyncio.get_running_loop().time() - self._asked_at)
                        self.welcome, self._is_asked = pb.Welcome(), False
                        self.welcome.CopyFrom(reply.welcome)  # it would keep the whole message in memory
                        self._pool.on_welcome(self)
                elif call.answered(reply):
                    awaited.pop(reply.id, None)

    def _end(self, error: Exception | None) -> None:
        reason = str(error) if error is not None else "the node ended the session"
        if not self._hello_reply.done():
            if isinstance(error, Refused) and error.status == streams.INVALID_ARGUMENT:
                self._hello_reply.set_exception(PeerRefused(f"{self.address} refused this client: {reason}"))
            else:
                self._hello_reply.set_exception(NotSent(f"{self.address}: {reason}"))
        self._break(reason)

    def _break(self, reason: str) -> None:
        """Close, and fail all calls. Those that were in flight have an unknown outcome."""
        self._frames.close()
        if self.broken:
            return
        self.broken = True
        self._hello_reply.cancel()  # no effect if the handshake is complete
        self._timer.stop()
        for call in self._take_blocking_calls().values():
            call.end(Unavailable(f"{call.what}: {reason}; it is not repeated, because {call.delay}"))
        self._fail_calls(reason)
        self._pool.on_broken(self)
        if self.when_broken is not None:
            self.when_broken()

    def _fail_calls(self, reason: str) -> None:
        error = NotSent(f"the session with {self.address} broke: {reason}")
        calls = [*self._awaited.values(), *self._queue]
        self._awaited.clear()
        self._queue.clear()
        for call in calls:
            call.failed(error)
