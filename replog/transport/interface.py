"""The transport interface: non-blocking sends, and callbacks for what arrives."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Protocol

from replog.net.certificates import Certificates
from replog.replica.messages import Message, Pulse
from replog.rpc import raft_pb2 as pb
from replog.security.audit import AuditLog
from replog.transport.limits import WireLimits
from replog.types import EntryFrames, Index, NodeId, Term

Receive = Callable[[Sequence[Message]], None]
"""Called on the loop with a batch of messages in the sender's order. Must not block."""
PeerLost = Callable[[NodeId], None]
"""Called when a peer's connection broke or messages to it were dropped, so that its progress must
be probed again. Further drops are not reported until there is a new connection.
"""
PeerDown = Callable[[NodeId], None]
"""Called when a redial has failed, and the peer has no connection to this node either."""
DecodeFrames = Callable[[bytes, Index], EntryFrames]
"""Verifies the frames of a batch that starts at an index. Raises `MalformedMessage`.

It is injected because the transport does not know the log format.
"""


@dataclass(slots=True)
class Counters:
    """Totals over all peers since the start, for the metrics."""

    bytes_received: int = 0
    bytes_sent: int = 0
    connects: int = 0
    malformed: int = 0
    messages_dropped: int = 0
    messages_received: int = 0
    messages_sent: int = 0
    refused: int = 0


class Handshake(Protocol):
    """This node's side of the handshake with which each connection begins."""

    node_id: NodeId
    address: str
    """The advertised `host:port`. If none is configured, empty until the listener is bound."""

    @property
    def generation(self) -> int:
        """Rises when the connections that were accepted so far must be opened again."""
        ...

    def hello(self, target: NodeId) -> pb.Hello:
        """The hello for the next connection to `target`."""
        ...

    def validate_hello(self, hello: pb.Hello, certified: NodeId | None = None) -> pb.Refused | None:
        """Return None if the sender of `hello` is accepted, or else the mismatching field.

        `certified` is the node id in the peer's certificate; None without TLS. Raises
        `MalformedMessage` for an invalid hello.
        """
        ...

    def accepted(self, source: NodeId = "") -> pb.Accepted:
        """The reply to the valid hello of `source`."""
        ...

    def validate_accepted(self, accepted: pb.Accepted, target: NodeId) -> None:
        """Raise `PeerError` unless the node that accepted us is a valid `target`."""
        ...

    def refused_by(self, node: NodeId, refused: pb.Refused) -> None:
        """Learn from being refused by `node`. Raises `MalformedMessage`."""
        ...

    def expected_incarnation(self, node: NodeId, /) -> int | None:
        """The incarnation that `node` must have. 0 accepts any, and None refuses the node."""
        ...

    def reach(self) -> tuple[Term, Index]:
        """The highest term and index that a correct member can have reached."""
        ...

    def on_disconnected(self, node: NodeId, /) -> None:
        """The inbound connection of `node` has ended."""
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class LocalEnd:
    """What all connections of one `PeerTransport` share."""

    identity: Handshake
    decode_frames: DecodeFrames
    limits: WireLimits
    outbox_bytes_max: int
    silence_seconds_max: float
    redial_seconds_max: float
    certificates: Certificates | None
    audit: AuditLog
    counters: Counters = field(default_factory=Counters)


class PeerSender(Protocol):
    """One-way messages between nodes. They may be lost, delayed or repeated.

    They keep their order for each peer and connection.
    """

    def send(self, messages: Sequence[Message]) -> None:
        """Queue each message for its `target`.

        Never blocks; drops the oldest append when a peer's outbox is full.
        """
        ...

    def set_peers(self, addresses: Mapping[NodeId, str]) -> None:
        """The peers (own id excluded) and their advertised addresses from now on.

        Connections to others are closed.
        """
        ...


class PulseSender(Protocol):
    """Carries pulses, which never wait behind messages."""

    def receive_pulses(self, receive: Callable[[NodeId, Pulse], None]) -> None: ...

    """Called on the loop with each pulse that arrives, and its sender."""

    def send_pulse(self, pulse: Pulse, target: NodeId | None = None) -> None:
        """Send `pulse` to `target`, or to all peers. Any thread may call this."""
        ...

    def partial_bytes(self) -> dict[NodeId, int]:
        """The peers from which a message is arriving, each with the bytes that are here so far."""
        ...


class Transport(PeerSender, Protocol):
    """Sends and receives, from `start` to `stop`."""

    async def start(self, receive: Receive, peer_lost: PeerLost) -> None: ...

    async def stop(self) -> None: ...
