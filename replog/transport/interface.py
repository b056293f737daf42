"""The transport interface: non-blocking sends, and callbacks for what arrives."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Protocol

from replog.replica.messages import Message
from replog.types import EntryFrames, Index, NodeId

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


class Transport(Protocol):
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

    async def start(self, receive: Receive, peer_lost: PeerLost) -> None: ...

    async def stop(self) -> None: ...
