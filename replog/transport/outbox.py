"""The bounded send queue of one peer.

On overflow the oldest append is dropped, since it can be rebuilt from the log. Votes,
acknowledgements and heartbeats are small, and are dropped only if no append is left. After a drop
the caller reports the peer as lost, so that its progress is probed again.
"""

from __future__ import annotations

import math
from collections import deque
from itertools import islice

from replog.raft.messages import AppendEntries
from replog.replica.messages import Message
from replog.transport.messages import size_of


class Outbox:
    """Messages for one peer, in order.

    Invariant: `size_bytes` is the sum of their sizes. After `bound` it is within the limit, unless
    there is only one message.
    """

    __slots__ = ("_messages", "size_bytes")

    def __init__(self) -> None:
        self._messages: deque[tuple[Message, int]] = deque()
        self.size_bytes = 0

    def __len__(self) -> int:
        return len(self._messages)

    def put(self, message: Message) -> None:
        """Queue `message`. The limits are enforced by `bound`."""
        size = size_of(message)
        self._messages.append((message, size))
        self.size_bytes += size

    def bound(self, bytes_max: int, messages_max: float = math.inf) -> int:
        """Drop messages until both limits hold, but never the newest. Returns their number."""
        messages, dropped = self._messages, 0
        while len(messages) > 1 and (self.size_bytes > bytes_max or len(messages) > messages_max):
            position = self._next_to_drop()
            self.size_bytes -= messages[position][1]
            del messages[position]
            dropped += 1
        return dropped

    def _next_to_drop(self) -> int:
        for position, (message, _) in enumerate(islice(self._messages, len(self._messages) - 1)):
            if type(message) is AppendEntries and message.entries is not None:
                return position
        return 0

    def take(self, bytes_target: int) -> list[Message]:
        """Remove and return the oldest messages until they reach `bytes_target`."""
        messages = self._messages
        if self.size_bytes < bytes_target:
            taken = [message for message, _ in messages]
            messages.clear()
            self.size_bytes = 0
            return taken
        taken, total = [], 0
        while messages and total < bytes_target:
            message, size = messages.popleft()
            taken.append(message)
            total += size
        self.size_bytes -= total
        return taken

    def clear(self) -> int:
        """Drop all messages, and return their number."""
        count = len(self._messages)
        self._messages.clear()
        self.size_bytes = 0
        return count
