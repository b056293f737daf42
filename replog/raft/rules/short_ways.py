"""Verbs for the usual cases, which return what is to be done instead of leaving it for a `Ready`.

A lone caller waits for each of these steps, one after the other. Each verb returns None if the case
is not the usual one. Then nothing was changed, and the ordinary verb has to be called.
"""

from __future__ import annotations

from replog.raft.messages import AppendEntries, AppendEntriesReply, CoreMessage, Heartbeat, HeartbeatReply
from replog.raft.ready import ReadReady
from replog.raft.rules import follower, leader, replication
from replog.raft.state import State


class ShortWays:
    """The part of `RaftCore` that needs no `Ready`."""

    _s: State

    def append_next(self, message: AppendEntries) -> AppendEntriesReply | None:
        """As `receive`, for an append that simply goes on at the end of the log.

        Make its entries durable, call `persisted`, and then send the returned message: it promises
        them. Only then call any other verb.
        """
        return follower.append_next(self._s, message)

    def read_next(self, context: int) -> list[CoreMessage] | None:
        """As `read_index`, on a leader where round follows round. Send what is returned."""
        s = self._s
        reads = s.reads
        # `quickest` have answered in this term. So it is durable, and this node leads it.
        if not reads.quickest or reads.count or s.before_sync:
            return None
        reads.count = 1
        reads.waiting.append((None, context))
        replication.broadcast_heartbeat(s, reads.quickest)
        heartbeats, s.before_sync = s.before_sync, []
        return heartbeats

    def answer_heartbeat(self, message: Heartbeat) -> CoreMessage | None:
        """As `receive`, for a heartbeat that brings no news. Send what is returned."""
        s = self._s
        if (
            message.term != s.term
            or message.term != s.hard_state_given.term
            or message.source != s.leader
            or not message.source != message.target == s.node_id
            or message.committed_index > s.log.committed_index
            or s.transfer_target is not None
        ):
            return None
        follower.on_heartbeat(s, message)
        return s.before_sync.pop()

    def confirm_reads(self, message: HeartbeatReply) -> list[ReadReady] | None:
        """As `receive`, for an answer to the newest round. Returns what `Ready.reads` would have.

        There may be a `Ready` behind it.
        """
        s = self._s
        reads = s.reads
        if not reads.quickest or message.term != s.term or message.round != reads.round or message.target != s.node_id:
            return None
        leader.on_heartbeat_reply(s, message)
        confirmed, s.reads_ready = s.reads_ready, []
        return confirmed
