"""The peer transport, which carries Raft messages between nodes.

Start with `transport`; `messages` has the encodings. Internal: not part of the public API.
"""

from replog.transport.interface import DecodeFrames, Handshake, PeerLost, Receive, Transport
from replog.transport.limits import WireLimits
from replog.transport.transport import PeerTransport

__all__ = [
    "DecodeFrames",
    "Handshake",
    "PeerLost",
    "PeerTransport",
    "Receive",
    "Transport",
    "WireLimits",
]
