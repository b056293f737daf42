"""Inbound peer connections: a handshake, then messages until the connection ends.

Each peer has one connection to this node. A newer one replaces the older, which may be half-open.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Callable, Container
from typing import Final

from replog.errors import MalformedMessage
from replog.net import streams
from replog.net.frames import FramedConnection
from replog.net.http1 import HttpRequest, Response
from replog.net.side_writer import SideWriter
from replog.replica.messages import Message
from replog.rpc import raft_pb2 as pb
from replog.rpc.methods import PEER_PROTOCOL
from replog.security.callers import Principal
from replog.text.loggers import named_logger
from replog.transport.handshake import describe
from replog.transport.interface import LocalEnd, Receive
from replog.transport.limits import CONNECTIONS_INBOUND_MAX
from replog.transport.messages import Gateway, parse_envelope
from replog.types import NodeId

logger = named_logger("replog.transport")

REFUSALS_REMEMBERED_MAX: Final = 256
"""Refused peers can claim any id. At this many, the set is cleared and each is logged again."""
HELLO_SECONDS_MAX: Final = 5.0
_BUSY_SECONDS_MAX: Final = 60.0
"""The longest silence of a busy peer. It may be running many slow calls behind a dead stream."""


class InboundConnections:
    """Accepts upgrades to the peer protocol while `receive` is set.

    `on_connected` gets the id and address of a peer that has connected, `on_disconnected` the id of
    one that has disconnected. A silent peer keeps its connection while `is_busy` says so.
    """

    def __init__(
        self,
        local: LocalEnd,
        *,
        on_connected: Callable[[NodeId, str], None],
        on_disconnected: Callable[[NodeId], None],
        is_busy: Callable[[NodeId], bool],
    ) -> None:
        self.local = local
        self.is_busy = is_busy
        self.identity, self.counters = local.identity, local.counters
        self.members: Container[NodeId] = ()
        """Current members, whose membership need not be rechecked for each message."""
        self.receive: Receive | None = None
        self._on_connected = on_connected
        self._on_disconnected = on_disconnected
        self._newest: dict[NodeId, _Inbound] = {}
        self._open: dict[_Inbound, None] = {}  # ordered, to keep simulations deterministic
        self._refusals: dict[NodeId, str] = {}
        """The last logged reason for refusing each node."""

    def close_all(self) -> None:
        for inbound in [*self._open]:
            inbound.close(streams.UNAVAILABLE, "this node is stopping")

    def close_replaced(self) -> None:
        """Close the connections of directories that the membership no longer records.

        If this node's own data has changed, all peers must validate it again.
        """
        for source, inbound in [*self._newest.items()]:
            if inbound.generation != self.identity.generation:
                inbound.close(streams.ABORTED, "this node needs a new handshake")
            elif self.identity.expected_incarnation(source) not in (None, 0, inbound.incarnation):
                inbound.close(streams.PERMISSION_DENIED, "another data directory is now recorded for this member")

    def upgrade(self, request: HttpRequest) -> asyncio.Protocol | Response:
        """Take over a connection that requests the peer protocol."""
        if self.receive is None:
            return Response(503, b"this node is starting or stopping\n")
        if len(self._open) >= CONNECTIONS_INBOUND_MAX:
            text = f"{len(self._open)} connections from peers are open, the limit is {CONNECTIONS_INBOUND_MAX}\n"
            self.local.audit.refused(request.peer, request.caller, PEER_PROTOCOL, text.strip())
            return Response(503, text.encode())
        if request.slot is not None:
            request.slot.carries_raft = True
        inbound = _Inbound(self, request)
        self._open[inbound] = None
        return inbound.frames

    def is_connected(self, source: NodeId) -> bool:
        return source in self._newest

    def partial_bytes(self) -> dict[NodeId, int]:
        return {source: size for source, each in self._newest.items() if (size := each.frames.partial_bytes)}

    def pulse_writer(self, source: NodeId) -> SideWriter | None:
        """None unless `source` is connected. Any thread may call this."""
        inbound = self._newest.get(source)
        return inbound.pulse_writer if inbound is not None else None

    # -- for its connections ----------------------------------------------------------------------

    def accept(self, source: NodeId, address: str, inbound: _Inbound) -> None:
        """Make `inbound` the current connection of `source`."""
        self._refusals.pop(source, None)
        older, self._newest[source] = self._newest.get(source), inbound
        if older is not None:
            older.close(streams.ABORTED, "replaced by a newer connection from the same peer")
        self._on_connected(source, address)

    def ended(self, source: NodeId | None, inbound: _Inbound) -> None:
        self._open.pop(inbound, None)
        if source is not None and self._newest.get(source) is inbound:
            del self._newest[source]
            self._on_disconnected(source)

    def report_malformed(self, where: str, caller: Principal, error: MalformedMessage) -> None:
        self.counters.malformed += 1
        self.local.audit.refused(where, caller, PEER_PROTOCOL, str(error))
        logger.warning("%s: dropped the connection of %s: %s", self.identity.node_id, where, error)

    def report_refused(self, source: NodeId, where: str, caller: Principal, reason: str) -> None:
        """Count a refusal. The node keeps reconnecting, so each reason is a warning only once."""
        self.counters.refused += 1
        self.local.audit.refused(where, caller, PEER_PROTOCOL, f"{source}: {reason}")
        is_news = self._refusals.get(source) != reason
        if len(self._refusals) >= REFUSALS_REMEMBERED_MAX and source not in self._refusals:
            self._refusals.clear()
        self._refusals[source] = reason
        level = logging.WARNING if is_news else logging.DEBUG
        logger.log(level, "%s: refused %s at %s: %s", self.identity.node_id, source, where, reason)


class _Inbound:
    def __init__(self, inbounds: InboundConnections, request: HttpRequest) -> None:
        self._all = inbounds
        self._where = request.peer
        self._caller = request.caller
        self._slot = request.slot
        self._source: NodeId | None = None
        self.incarnation = self.generation = 0
        self._gateway: Gateway | None = None
        """Set once the peer is accepted."""
        self._excused_since = self._excused_at = -math.inf
        self.pulse_writer: SideWriter | None = None
        self.frames = FramedConnection(
            payload_bytes_max=inbounds.local.limits.envelope_bytes_max,
            silence_seconds_max=inbounds.local.silence_seconds_max,
            deliver=self._deliver,
            ended=self._ended,
            is_waiting=lambda: True,  # always expect heartbeats, so that a dead peer frees its slot
            gives_up=self._gives_up,
            slot=request.slot,
        )
        self._deadline = asyncio.get_running_loop().call_later(HELLO_SECONDS_MAX, self._too_late)

    def close(self, status: int, text: str) -> None:
        self._stop_serving()
        self.frames.close(status, text)

    def _stop_serving(self) -> None:
        self._gateway = None
        if self.pulse_writer is not None:
            self.pulse_writer.close()

    def _gives_up(self) -> bool:
        """Called at each keepalive check for as long as the connection is silent."""
        now = asyncio.get_running_loop().time()
        if now - self._excused_at > self.frames.silence_seconds_max / 2:  # data has arrived in between
            self._excused_since = now
        self._excused_at = now
        is_busy = self._source is not None and self._all.is_busy(self._source)
        return not is_busy or now - self._excused_since > _BUSY_SECONDS_MAX

    def _too_late(self) -> None:
        if self._slot is not None:
            self._slot.count_timeout()
        self.close(streams.DEADLINE_EXCEEDED, f"no hello within {HELLO_SECONDS_MAX} s")

    def _ended(self, error: Exception | None) -> None:
        self._deadline.cancel()
        self._stop_serving()
        if isinstance(error, MalformedMessage):
            self._all.report_malformed(self._where, self._caller, error)
        self._all.ended(self._source, self)

    def _deliver(self, payloads: list[bytes]) -> None:
        """Handle a batch of payloads. Those before a malformed one are delivered."""
        inbounds = self._all
        try:
            if self._source is None:
                self._greet(payloads.pop(0))
            gateway, receive = self._gateway, inbounds.receive
            if gateway is None or receive is None:
                return
            if (
                gateway.source not in inbounds.members
                and inbounds.identity.expected_incarnation(gateway.source) is None
            ):
                reason = "no longer a member of the cluster"
                inbounds.report_refused(gateway.source, self._where, self._caller, reason)
                self.close(streams.PERMISSION_DENIED, reason)
                return
            messages: list[Message] = []
            try:
                for data in payloads:
                    messages += gateway.decode(data)
                    inbounds.counters.bytes_received += len(data)
            finally:
                if messages:
                    inbounds.counters.messages_received += len(messages)
                    receive(messages)
        except MalformedMessage as error:
            self._all.report_malformed(self._where, self._caller, error)
            self.close(streams.INVALID_ARGUMENT, f"MalformedMessage: {error}")

    def _greet(self, first: bytes) -> None:
        """Check the hello and reply to it."""
        envelope = parse_envelope(first)
        if not envelope.HasField("hello") or envelope.messages:
            raise MalformedMessage("the first envelope of a connection must contain only a hello")
        hello, inbounds = envelope.hello, self._all
        shown = self._caller.identity
        refused = inbounds.identity.validate_hello(hello, shown.name if shown is not None else None)
        self._deadline.cancel()
        if refused is not None:
            inbounds.report_refused(hello.source, self._where, self._caller, describe(refused))
            self.frames.write((pb.Notice(refused=refused).SerializeToString(),))
            self.frames.close()
            return
        self._source, self.incarnation = hello.source, hello.incarnation
        identity, local = inbounds.identity, inbounds.local
        self.generation = identity.generation
        self._gateway = Gateway(hello.source, identity.node_id, local.limits, local.decode_frames, identity.reach)
        self.frames.write((pb.Notice(accepted=identity.accepted(hello.source)).SerializeToString(),))
        self.pulse_writer = self.frames.side_writer()
        inbounds.accept(hello.source, hello.address, self)
