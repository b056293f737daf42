"""Message delivery, by value or through the wire format.

Most runs pass messages as values, which is fast. Some encode and validate each one as the transport
does; rejecting a correct node's message there is a bug.
"""

from __future__ import annotations

from msgspec.structs import replace

from replog.codec import decode_membership
from replog.config import ClusterConfig
from replog.errors import MalformedMessage
from replog.raft.messages import AppendEntries
from replog.replica.messages import Message
from replog.storage.entry_frames import EntryFrameCodec
from replog.testing.properties.ledger import PropertyBroken
from replog.transport.compact import encode_one
from replog.transport.decode import Gateway
from replog.transport.limits import WireLimits
from replog.types import EntryKind

_MEMBERSHIP = int(EntryKind.MEMBERSHIP)


def received_by_value(message: Message) -> Message:
    """The message as the transport would pass it on, without the way through bytes."""
    if type(message) is not AppendEntries or message.entries is None or _MEMBERSHIP not in message.frames.kinds:
        return message
    frames = message.frames
    memberships = tuple(
        (frames.first_index + position, decode_membership(frames.payloads[position]))
        for position, kind in enumerate(frames.kinds)
        if kind == _MEMBERSHIP
    )
    return replace(message, entries=replace(message.entries, memberships=memberships))


class Wire:
    """The way through bytes, for one cluster."""

    def __init__(self, cluster: ClusterConfig) -> None:
        self._limits = WireLimits.of(cluster)
        self._codec = EntryFrameCodec.of(cluster)

    def received(self, message: Message) -> Message:
        """The message as the other side decodes it."""
        gateway = Gateway(message.source, message.target, self._limits, self._codec.decode)
        try:
            (decoded,) = gateway.decode(b"".join(encode_one(message)))
        except MalformedMessage as error:
            raise PropertyBroken(
                "gateway", f"a message of {message.source} is refused by {message.target}: {error}"
            ) from error
        return decoded
