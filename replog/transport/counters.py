"""Transport counters for the metrics."""

from __future__ import annotations


class Counters:
    """Totals over all peers since the start."""

    __slots__ = (
        "bytes_received",
        "bytes_sent",
        "connects",
        "malformed",
        "messages_dropped",
        "messages_received",
        "messages_sent",
        "refused",
    )

    def __init__(self) -> None:
        self.bytes_received = 0
        self.bytes_sent = 0
        self.connects = 0
        self.malformed = 0
        self.messages_dropped = 0
        self.messages_received = 0
        self.messages_sent = 0
        self.refused = 0
