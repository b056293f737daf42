"""The client service: admits sessions and holds their shared quotas.

A session (`replog.node.handlers.session`) is a stream with many requests in flight, over replog's
frames or gRPC. Replies are sent in order of completion. Nothing here knows Raft: a proposal goes to
the node with a waiter, and a query is a read barrier followed by a call of the state machine.

The number of sessions is bounded, as are each session's requests and bytes in flight and the bytes
of all proposals. A session at its limit, or one that does not read its replies, is not read from
(backpressure). Beyond the shared limit, proposals fail with `Busy`.
"""

from __future__ import annotations

import asyncio
from typing import Final

from replog.errors import MalformedMessage
from replog.net import streams
from replog.net.frames import FrameStream
from replog.net.http1 import HttpRequest, Response
from replog.net.scheduling import Tasks
from replog.net.slots import ConnectionSlot
from replog.net.streams import Refused, Stream, StreamBroken
from replog.node.group import Group
from replog.node.handlers.roles import Roles
from replog.node.handlers.session import ServedStream, Shared
from replog.rpc.methods import CLIENT_PROTOCOL, FORWARDING_HEADER
from replog.text.loggers import named_logger
from replog.transport.limits import WireLimits

logger = named_logger("replog.client_service")

SESSIONS_MAX: Final = 10_000
"""Beyond this, the oldest idle session is ended."""
SILENCE_SECONDS_MAX: Final = 60.0
"""The keepalive timeout of client connections."""
_ANNOUNCEMENTS_PER_STEP: Final = 64


class ClientService:
    """Serves sessions over gRPC (`converse`) and over replog's frames (`upgrade`).

    Call `close` before stopping the listener, so that sessions end gracefully.
    """

    def __init__(self, group: Group, roles: Roles | None = None) -> None:
        self.malformed = 0
        self.deadlines_missed = 0
        self._sessions_refused = 0
        self.message_bytes_max = WireLimits.of(group.cluster).envelope_bytes_max
        self.shared = Shared(group, roles if roles is not None else Roles())
        self._sessions: dict[ServedStream, None] = {}
        """The oldest first."""
        self._unannounced: list[ServedStream] = []
        self._tasks = Tasks()
        self._closing = False

    @property
    def sessions(self) -> int:
        return len(self._sessions)

    @property
    def refused_for_room(self) -> int:
        """Requests and sessions rejected by a quota."""
        return self.shared.answers.requests_refused + self._sessions_refused

    def close(self) -> None:
        """Refuse new sessions, and end open ones once their requests are answered."""
        self._closing = True
        for session in self._sessions:
            session.stop_reading()

    def announce(self) -> None:
        """Tell the clients that the leader or the membership has changed."""
        if self._sessions and not self._unannounced:
            asyncio.get_running_loop().call_soon(self._announce_some)
        self._unannounced = [*self._sessions]

    def _announce_some(self) -> None:
        """The newest sessions come first, since their clients may be looking for the leader."""
        for _ in range(min(len(self._unannounced), _ANNOUNCEMENTS_PER_STEP)):
            self._unannounced.pop().announce()
        if self._unannounced:
            asyncio.get_running_loop().call_soon(self._announce_some)

    def upgrade(self, request: HttpRequest) -> asyncio.Protocol | Response:
        """Take over a connection that requests the client protocol."""
        if self._closing:
            return Response(503, b"this node is stopping\n")
        stream = FrameStream(
            request.peer,
            payload_bytes_max=self.message_bytes_max,
            silence_seconds_max=SILENCE_SECONDS_MAX,
            slot=request.slot,
        )
        self._tasks.start(self._converse_in_frames(stream, request.slot))
        return stream.frames

    def upgrade_for_node(self, request: HttpRequest) -> asyncio.Protocol | Response:
        """Like `upgrade`, at the peer address, which is all that a forwarding node knows."""
        if FORWARDING_HEADER not in request.headers:
            return Response(421, b"this address serves only peers; use the node's bind_address\n")
        return self.upgrade(request)

    async def _converse_in_frames(self, stream: FrameStream, slot: ConnectionSlot | None) -> None:
        try:
            await self.converse(stream, slot)
        except Refused as refused:
            stream.close(refused.status, refused.text)
            streams.drop_traceback(refused)
        except StreamBroken as error:
            if isinstance(error.__cause__, MalformedMessage):
                self.shared.roles.audit.refused(stream.peer, stream.caller, CLIENT_PROTOCOL, str(error))
            logger.debug("session of %s: %s", stream.peer, error)
            streams.drop_traceback(error)
        finally:
            stream.close()

    async def converse(self, stream: Stream, slot: ConnectionSlot | None = None) -> None:
        """Serve a session until the client ends it. Raises `Refused`.

        `slot` is given if the session has a connection to itself.
        """
        if self._closing:
            raise Refused(streams.UNAVAILABLE, "this node is stopping")
        if len(self._sessions) >= SESSIONS_MAX:
            self._evict_idle()
        session = ServedStream(self.shared, stream)
        self._sessions[session] = None
        if slot is not None:
            slot.drain_with(session.stop_reading)
        try:
            await session.run()
        except Refused as refused:
            self.deadlines_missed += refused.status == streams.DEADLINE_EXCEEDED
            raise
        except MalformedMessage as error:
            self.shared.roles.audit.refused(stream.peer, stream.caller, CLIENT_PROTOCOL, str(error))
            self.malformed += 1
            logger.warning("%s: ended the session of %s: %s", self.shared.node_id, stream.peer, error)
            raise Refused(streams.INVALID_ARGUMENT, f"MalformedMessage: {error}") from None
        finally:
            self._sessions.pop(session, None)
            if slot is not None:
                slot.drained()

    def _evict_idle(self) -> None:
        """End the oldest idle session. Raises `Refused` if none is idle."""
        for session in self._sessions:
            if session.is_idle:
                del self._sessions[session]
                session.stop_reading()
                return
        self._sessions_refused += 1
        raise Refused(streams.RESOURCE_EXHAUSTED, f"too many sessions: {SESSIONS_MAX} are active; use another node")
