"""What each client has of a listener's room, whatever number of connections it opens.

So one that has gone wild leaves room for the others, for peers and for probes.
"""

from __future__ import annotations

from typing import Final

from replog.config import MIB
from replog.security.callers import Caller

_PLACES_OF_ONE: Final = 0.75
"""The part of all places that one client may hold."""
_BYTES_OF_ONE: Final = 0.5
"""... and of the bytes of unfinished messages."""
ANONYMOUS_BYTES_MAX: Final = 32 * MIB
"""Of unfinished messages of all who show no certificate. They have nothing to say but a probe."""


class Share:
    """One client's, by the name in its certificate, or else by its machine."""

    __slots__ = ("client", "connections", "held", "held_part", "is_node", "unfinished_bytes", "unfinished_bytes_max")

    def __init__(self, client: str, caller: Caller, unfinished_bytes_max: int) -> None:
        is_stranger = caller.identity is None and not caller.is_trusted
        self.client = client
        self.is_node = caller.identity is not None and caller.identity.kind == "node"
        self.connections = 0
        self.held = 0
        """Those that work for it, and are not closed to make room."""
        self.held_part = 0.0 if is_stranger else _PLACES_OF_ONE
        """At most this part of all places."""
        self.unfinished_bytes = 0
        self.unfinished_bytes_max = int(unfinished_bytes_max * _BYTES_OF_ONE)
        if is_stranger:
            self.unfinished_bytes_max = min(self.unfinished_bytes_max, ANONYMOUS_BYTES_MAX)


class Shares:
    """Of all clients that have a connection."""

    def __init__(self) -> None:
        self._by_client: dict[str, Share] = {}

    def join(self, caller: Caller, address: str, unfinished_bytes_max: int) -> Share:
        """`caller` at `address` has one connection more. `unfinished_bytes_max`: for all."""
        client = caller.counted_as(address)
        share = self._by_client.get(client)
        if share is None:
            share = self._by_client[client] = Share(client, caller, unfinished_bytes_max)
        share.connections += 1
        return share

    def leave(self, share: Share) -> None:
        """... and one fewer."""
        share.connections -= 1
        if not share.connections:
            del self._by_client[share.client]
