"""`PeerTransport`: one outbound `Peer` per destination, and the inbound connections.

The transport has no port of its own. The node's listener hands it the connections that upgrade to
the peer protocol. A connecting node sends its advertised address, so that a node that has no
membership yet, or an outdated one, can reply to its leader.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from operator import attrgetter

from replog.net.certificates import Certificates
from replog.net.frames import LENGTH
from replog.net.http1 import HttpRequest, Response
from replog.net.scheduling import Tasks
from replog.replica.messages import Message, Pulse
from replog.security.audit import AuditLog
from replog.transport.inbound import InboundConnections
from replog.transport.interface import DecodeFrames, Handshake, LocalEnd, PeerDown, PeerLost, Receive
from replog.transport.limits import WireLimits
from replog.transport.peer import BACKOFF_SECONDS_MAX, Peer
from replog.transport.pulses import as_message, encode_pulse
from replog.types import NodeId

_target_of = attrgetter("target")


class PeerTransport:
    """The `Transport` over TCP. Use it only on the loop on which it was started."""

    def __init__(
        self,
        identity: Handshake,
        *,
        decode_frames: DecodeFrames,
        limits: WireLimits,
        outbox_bytes_max: int,
        silence_seconds_max: float,
        certificates: Certificates | None = None,
        audit: AuditLog | None = None,
        redial_seconds_max: float = BACKOFF_SECONDS_MAX,
    ) -> None:
        """`silence_seconds_max` is the keepalive timeout, after which a peer is reconnected."""
        self._local = LocalEnd(
            identity=identity,
            decode_frames=decode_frames,
            limits=limits,
            outbox_bytes_max=outbox_bytes_max,
            silence_seconds_max=silence_seconds_max,
            redial_seconds_max=redial_seconds_max,
            certificates=certificates,
            audit=audit if audit is not None else AuditLog(identity.node_id),
        )
        self.identity = identity
        self.counters = self._local.counters
        self._peers: dict[NodeId, Peer] = {}
        self._members: dict[NodeId, str] = {}
        self._callers: dict[NodeId, str] = {}
        """Advertised addresses of the nodes connected to us, for replies to non-members."""
        self.inbound = InboundConnections(
            self._local, on_connected=self._peer_connected, on_disconnected=self._forget, is_busy=self._is_busy
        )
        self.on_pulse: Callable[[NodeId, Pulse], None] | None = None
        self._stopping = Tasks()
        self._peer_lost: PeerLost | None = None
        self._peer_down: PeerDown | None = None

    def receive_pulses(self, receive: Callable[[NodeId, Pulse], None]) -> None:
        self.on_pulse = receive

    # -- Transport --------------------------------------------------------------------------------

    async def start(self, receive: Receive, peer_lost: PeerLost, peer_down: PeerDown | None = None) -> None:
        """Deliver to `receive` from now on, and connect to the peers that are set."""
        self.inbound.receive, self._peer_lost, self._peer_down = receive, peer_lost, peer_down
        self._reconcile()

    def send(self, messages: Sequence[Message]) -> None:
        """Queue each message for its `target`, or drop it if the address is unknown."""
        # Several messages for one peer share an envelope. Only those need its outbox.
        are_single = len(messages) == 1 or len({*map(_target_of, messages)}) == len(messages)
        queued: dict[Peer, None] = {}
        for message in messages:
            peer = self._peers.get(message.target) or self._answer_to(message.target)
            if peer is None:
                self.counters.messages_dropped += 1
            elif not (are_single and peer.write_at_once(message)):
                peer.outbox.put(message)
                queued[peer] = None
        for peer in queued:
            peer.flush()

    def set_peers(self, addresses: Mapping[NodeId, str]) -> None:
        """Set the members other than this node.

        Connections to non-members are closed, and reopened only to reply to one that connects to
        us.
        """
        assert self.identity.node_id not in addresses
        self._members = self.inbound.members = dict(addresses)
        self.inbound.close_replaced()
        if self.inbound.receive is not None:
            self._reconcile()

    async def stop(self) -> None:
        """Close every connection; nothing is delivered from now on."""
        self.inbound.receive = self._peer_lost = self._peer_down = None
        self._members.clear()
        self._callers.clear()
        self._reconcile()
        self.inbound.close_all()
        while self._stopping:
            await asyncio.wait(self._stopping)

    # -- PulseSender ------------------------------------------------------------------------------

    def send_pulse(self, pulse: Pulse, target: NodeId | None = None) -> None:
        """See `PulseSender`. A leader must not hold on to a peer that its messages cannot reach."""
        payload = encode_pulse(pulse)
        for node, peer in self._peers.copy().items():
            if target not in (None, node) or not peer.connected:
                continue
            if (writer := self.inbound.pulse_writer(node)) is not None:
                writer.write(LENGTH.pack(len(payload)) + payload)
            elif (message := as_message(pulse, self.identity.node_id, node)) is not None:
                with suppress(RuntimeError):  # the loop has just been closed
                    peer.loop.call_soon_threadsafe(peer.write_at_once, message)

    def partial_bytes(self) -> dict[NodeId, int]:
        return self.inbound.partial_bytes()

    def _report_pulse(self, node: NodeId, pulse: Pulse) -> None:
        if self.on_pulse is not None:
            self.on_pulse(node, pulse)

    def _is_arriving(self, node: NodeId) -> bool:
        return node in self.partial_bytes()

    def _is_busy(self, node: NodeId) -> bool:
        return node in self._peers and self._peers[node].is_busy

    # -- for the listener and the status ----------------------------------------------------------

    def upgrade(self, request: HttpRequest) -> asyncio.Protocol | Response:
        """Take over a connection that requests the peer protocol."""
        return self.inbound.upgrade(request)

    @property
    def connected(self) -> tuple[NodeId, ...]:
        """The peers that are connected now."""
        return tuple(sorted(node for node, peer in self._peers.items() if peer.connected))

    def peer_error(self, node: NodeId) -> str:
        """Why `node` is not connected; empty when it is, or when nothing has gone wrong yet."""
        peer = self._peers.get(node)
        return peer.last_error if peer is not None else "not a peer"

    def silent_seconds(self, node: NodeId) -> float:
        """How long `node` has been unreachable; 0 while connected."""
        peer = self._peers.get(node)
        return peer.silent_seconds if peer is not None else 0.0

    # -- outbound ---------------------------------------------------------------------------------

    def _reconcile(self) -> None:
        """Keep exactly one `Peer` for each member."""
        for node in [node for node, peer in self._peers.items() if self._members.get(node) != peer.address]:
            self._stopping.start(self._peers.pop(node).stop())
        for node, address in self._members.items():
            if node not in self._peers:
                self._open(node, address)

    def _answer_to(self, node: NodeId) -> Peer | None:
        """Open a `Peer` for a non-member that is connected to us; None for any other node."""
        address = self._callers.get(node)
        return self._open(node, address) if address is not None and self.inbound.receive is not None else None

    def _open(self, node: NodeId, address: str) -> Peer:
        peer = self._peers[node] = Peer(
            node, address, self._local, self._report_lost, self._report_down, self._report_pulse, self._is_arriving
        )
        return peer

    def _report_lost(self, node: NodeId) -> None:
        if self._peer_lost is not None:
            self._peer_lost(node)

    def _report_down(self, node: NodeId) -> None:
        """A peer that still sends to us is alive, whatever keeps us from reaching it."""
        if self._peer_down is not None and not self.inbound.is_connected(node):
            self._peer_down(node)

    # -- inbound ----------------------------------------------------------------------------------

    def _peer_connected(self, source: NodeId, address: str) -> None:
        """`source` has connected, advertising `address`."""
        if address and self._callers.get(source) != address:
            self._callers[source] = address
            self._end_answers_to(source)
        peer = self._peers.get(source)
        if peer is not None:
            peer.try_now()

    def _forget(self, source: NodeId) -> None:
        self._callers.pop(source, None)
        self.identity.on_disconnected(source)
        if source in self._peers:
            self._peers[source].skip_backoff()  # find out whether it is down
        self._end_answers_to(source)

    def _end_answers_to(self, node: NodeId) -> None:
        if node not in self._members and node in self._peers:
            self._stopping.start(self._peers.pop(node).stop())
