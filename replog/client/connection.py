"""One session with one node: calls go out as the connection takes them, answers find their call by
number.

What is proposed in one iteration of the loop leaves together, and so does what is proposed while a
write waits. So batches grow with the load, and with none there is no wait. Many calls are in flight
at a time.

A session ends for all of its calls or for none.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Final, Protocol

from google.protobuf.message import DecodeError

from replog.client.retry import NotSent
from replog.config import MIB
from replog.errors import PeerRefused, ReplogError
from replog.net import streams
from replog.net.certificates import Certificates
from replog.net.dial import CertificateRejected, ConnectFailed, dial
from replog.net.frames import Frames, Goodbye
from replog.rpc import client_pb2 as pb
from replog.rpc.methods import CLIENT_PROTOCOL, OLDEST_VERSION, PROTOCOL_VERSION

REQUESTS_BYTES_TARGET: Final = 2 * MIB
REQUEST_OVERHEAD_BYTES: Final = 32
"""Of a request beside its items, at most."""
SILENCE_SECONDS_MIN: Final = 1.0
"""A client is less close to a node than its peers are, so it never judges within less than this."""
SILENCE_SECONDS_MAX: Final = 60.0
_SILENCE_SECONDS_UNKNOWN: Final = 2.0
"""For a node that does not say its election timeout: the default one."""
_HELLO_ID: Final = 0
_TOO_MANY_REQUESTS: Final = 429


class TurnedAway(NotSent):
    """The node works, but takes no more sessions now."""


class TooLate(NotSent):
    """The node may work, but did not greet us in time."""


class Sendable(Protocol):
    """What a connection carries; see `replog.client.call.Call`."""

    over: bool
    size_bytes: int
    sent_to: str

    def fits(self, welcome: pb.Welcome) -> bool: ...

    def take(self, request: pb.Request) -> None: ...

    def answered(self, reply: pb.Reply) -> bool: ...

    def failed(self, error: ReplogError) -> None: ...


class Connection:
    """Made open by `open`. `broken` when it is of no more use: then all its calls have failed."""

    def __init__(
        self,
        address: str,
        cluster_id: str,
        message_bytes_max: int,
        *,
        on_broken: Callable[[Connection], None],
        may_leave: Callable[[], bool] = lambda: True,
        certificates: Certificates | None = None,
    ) -> None:
        """`may_leave`: whether there is another node to go to, should this one fall silent."""
        self.address = address
        self.broken = False
        self.fell_silent = False
        """That is why it is broken."""
        self.welcome = pb.Welcome()
        """What the node said when it was greeted."""
        self._leader_told = False
        self._on_broken = on_broken
        self._may_leave = may_leave
        self._cluster_id = cluster_id
        self._certificates = certificates
        self._queue: deque[Sendable] = deque()
        self._awaited: dict[int, Sendable] = {}
        self._next_id = _HELLO_ID + 1
        self._greeted: asyncio.Future[bytes] | None = None
        """The answer to the hello."""
        self._is_writing_later = False
        self._frames = Frames(
            payload_bytes_max=message_bytes_max,
            silence_seconds_max=_SILENCE_SECONDS_UNKNOWN,
            deliver=self._deliver,
            ended=self._end,
            writable=self._write,
            is_waiting=lambda: bool(self._awaited or self._queue),
            gives_up=self._gives_up,
        )

    async def open(self, seconds: float) -> None:
        """Connect and greet. Raises `TooLate` when that takes longer than `seconds`, `NotSent` when
        there is nobody, `PeerRefused` when it is not one of ours. Then it is closed again.
        """
        try:
            async with asyncio.timeout(seconds):
                await self._greet()
        except TimeoutError:
            await self.close()
            raise TooLate(f"no answer from {self.address} within {seconds:g} s") from None
        except BaseException:
            await self.close()
            raise
        said = self.welcome.election_timeout_ms / 1000 or _SILENCE_SECONDS_UNKNOWN
        self._frames.silence_seconds_max = min(max(said, SILENCE_SECONDS_MIN), SILENCE_SECONDS_MAX)

    async def _greet(self) -> None:
        self._greeted = asyncio.get_running_loop().create_future()
        try:
            await dial(self.address, CLIENT_PROTOCOL, self._frames, self._certificates)
        except CertificateRejected as error:
            raise PeerRefused(str(error)) from None
        except ConnectFailed as error:
            raise (TurnedAway if error.status == _TOO_MANY_REQUESTS else NotSent)(str(error)) from None
        versions = pb.Hello(version=PROTOCOL_VERSION, oldest_version=OLDEST_VERSION, cluster_id=self._cluster_id)
        hello = pb.Request(id=_HELLO_ID, hello=versions)
        self._frames.write((pb.Requests(requests=[hello]).SerializeToString(),))
        try:
            replies = pb.Replies.FromString(await self._greeted).replies
        except DecodeError:
            raise PeerRefused(f"{self.address} answered with what is no reply of replog") from None
        if len(replies) != 1 or replies[0].WhichOneof("content") != "welcome":
            raise PeerRefused(f"{self.address} did not answer the hello with a welcome")
        self.welcome = replies[0].welcome

    def _gives_up(self) -> bool:
        """Whether to leave a node that has fallen silent.

        The only node may just be busy, and answer later. But once a call has waited in vain, the
        connection may as well be dead, and all later calls would wait in vain too.
        """
        return self._may_leave() or any(call.over for call in self._awaited.values())

    def take_leader(self) -> tuple[str, str]:
        """Who leads and where, as the node said when it was greeted. Only once: later its word is
        old.
        """
        if self._leader_told:
            return "", ""
        self._leader_told = True
        return self.welcome.leader, self.welcome.leader_address

    def submit(self, call: Sendable) -> None:
        """Queue `call`. It leaves at the end of this iteration of the loop, or behind a write that
        waits.
        """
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
        """Nobody waits for anything here."""
        return not self._queue and all(call.over for call in self._awaited.values())

    async def close(self) -> None:
        """End the session; what was under way fails."""
        if self._greeted is not None:
            self._greeted.cancel()  # unless it is there, nobody waits for it any more
        self._break("closed by this client")
        self._frames.close()

    # -- what goes out ----------------------------------------------------------------------------

    def _write(self) -> None:
        self._is_writing_later = False
        frames, queue = self._frames, self._queue
        while queue and frames.is_open and not frames.is_blocked:
            try:
                data = self._take()
            except Exception as error:  # noqa: BLE001 - a mistake of ours: the calls are told, and not left waiting
                self._break(repr(error))
                frames.close()
                return
            if data:
                frames.write((data,))

    def _take(self) -> bytes:
        """What is queued, up to the target, as one message. Only a call that is larger by itself
        goes over it.
        """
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
            size += call.size_bytes + REQUEST_OVERHEAD_BYTES
        return requests.SerializeToString()

    # -- what comes in ----------------------------------------------------------------------------

    def _deliver(self, payloads: list[bytes]) -> None:
        greeted = self._greeted
        if greeted is not None and not greeted.done():
            greeted.set_result(payloads[0])
            payloads = payloads[1:]
        awaited = self._awaited
        for data in payloads:
            try:
                replies = pb.Replies.FromString(data).replies
            except DecodeError:
                self._break(f"{len(data)} bytes that are no reply")
                self._frames.close()
                return
            for reply in replies:
                call = awaited.get(reply.id)
                if call is not None and call.answered(reply):
                    awaited.pop(reply.id, None)

    def _end(self, error: Exception | None) -> None:
        """The connection is over."""
        self.fell_silent = isinstance(error, TimeoutError)
        reason = str(error) if error is not None else "the node ended the session"
        greeted = self._greeted
        if greeted is not None and not greeted.done():
            greeted.set_exception(self._refusal(error, reason))
        self._break(reason)

    def _refusal(self, error: Exception | None, reason: str) -> ReplogError:
        """What the end means for somebody who waits to be greeted."""
        if isinstance(error, Goodbye):
            if error.status == streams.INVALID_ARGUMENT:
                return PeerRefused(f"{self.address} refused this client: {reason}")
            if error.status == streams.RESOURCE_EXHAUSTED:
                return TurnedAway(f"{self.address}: {reason}")
        return NotSent(f"{self.address}: {reason}")

    def _break(self, reason: str) -> None:
        """Fail all calls: those that left have an unknown outcome, which they know themselves."""
        if self.broken:
            return
        self.broken = True
        error = NotSent(f"the session with {self.address} broke: {reason}")
        calls = [*self._awaited.values(), *self._queue]
        self._awaited.clear()
        self._queue.clear()
        for call in calls:
            call.failed(error)
        self._on_broken(self)
