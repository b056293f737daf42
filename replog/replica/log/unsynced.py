"""The appends that the driver is still writing, and the messages that must wait for them."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import TypeGuard

from msgspec.structs import replace

from replog.raft.messages import AppendEntriesReply, CoreMessage
from replog.replica.effects import Append
from replog.types import Index


class UnsyncedAppends(deque[Append]):
    """Appends of consecutive entries, oldest first, that the core does not know to be durable.

    Invariant: it is empty whenever a `Ready` changes the term or the vote, or replaces entries. An
    index therefore identifies an entry here, and the term of every held message is durable.
    """

    def __init__(self) -> None:
        super().__init__()
        self._held: list[tuple[Index, CoreMessage]] = []
        """Each message with the index up to which the log must be durable before it is sent."""

    @property
    def first_index(self) -> Index:
        return self[0].write.frames[0].first_index

    def hold(self, messages: Sequence[CoreMessage]) -> list[CoreMessage]:
        """Keep the messages that depend on these appends, and return the others.

        An acknowledgement depends only on the entries that it names. That matters to a follower's
        read, which asks for the commit index by repeating one. Any other message, such as a vote,
        may describe the whole log.
        """
        independent = []
        for message in messages:
            needed = message.match_index if _is_acknowledgement(message) else self[-1].last_index
            if needed < self.first_index:
                independent.append(message)
            else:
                self._held.append((needed, message))
        return independent

    def pop_durable(self) -> Index:
        """Remove the appends that have become durable. Returns their last index, or 0."""
        index = 0
        while self and self[0].is_durable:
            index = self.popleft().last_index
        return index

    def release(self, durable_index: Index, *, wants_commit: bool) -> list[CoreMessage]:
        """Remove and return the messages that may be sent now. One sync needs one acknowledgement.

        `wants_commit` is whether the node has waiters now. The leader uses the latest reply,
        and one that says so may have overtaken these.
        """
        due = [message for needed, message in self._held if needed <= durable_index]
        self._held = [each for each in self._held if each[0] > durable_index]
        released = [message for message in due if not _is_acknowledgement(message)]
        # They are all of one term, and so for one leader.
        if acknowledgements := [message for message in due if _is_acknowledgement(message)]:
            furthest = max(acknowledgements, key=lambda each: each.match_index)
            wants_commit = wants_commit or any(each.wants_commit for each in acknowledgements)
            released.insert(0, replace(furthest, wants_commit=wants_commit))
        return released


def _is_acknowledgement(message: CoreMessage) -> TypeGuard[AppendEntriesReply]:
    return type(message) is AppendEntriesReply and message.rejected_prev_index is None
