"""Fast paths for the three steps of a ReadIndex round, each of which replaces a whole turn.

They neither write nor apply, and may be called only while no turn is running or due. Each returns
its effects, or None if the input must go through a turn instead. They use the time of the last
turn, which can only be early, and so can only shorten a lease.
"""

from __future__ import annotations

from collections.abc import Iterable

from replog.raft.core import RaftCore
from replog.raft.messages import Heartbeat, HeartbeatReply
from replog.replica.admission.admission import Admission
from replog.replica.effects import Effect, Send, Waiter
from replog.replica.state import ReplicatedState


class ReadRounds:
    def __init__(self, core: RaftCore, state: ReplicatedState, admission: Admission) -> None:
        self.now_ticks = -1
        """`Inputs.now_ticks` of the last turn."""
        self._core = core
        self._pending = state.reads
        self._auditor = state.auditor
        self._admission = admission
        self._quarantine = state.quarantine

    def observe_time(self, now_ticks: int) -> None:
        self.now_ticks = now_ticks

    def begin(self, waiter: Waiter) -> Iterable[Effect] | None:
        """Start a read, like an item of `Inputs.reads`."""
        if self._needs_turn() or self._quarantine.reason() is not None:
            return None
        heartbeats = self._core.read_next(self._pending.next_context)
        if heartbeats is None:
            return None
        self._pending.add([waiter], self.now_ticks)
        return (Send(heartbeats),)

    def receive(self, message: Heartbeat | HeartbeatReply) -> Iterable[Effect] | None:
        """Handle a heartbeat or its reply, like an item of `Inputs.messages`."""
        if self._needs_turn():
            return None
        if isinstance(message, Heartbeat):
            reply = self._core.answer_heartbeat(message)
            return None if reply is None else (Send((reply,)),)
        confirmed = self._core.confirm_reads(message)
        if confirmed is None:
            return None
        return self._pending.confirmed(confirmed, self._auditor.readable_index)

    def _needs_turn(self) -> bool:
        """Whether a claim has shown something that only a turn takes into account."""
        admission = self._admission
        return admission.identity.is_due or admission.identity.fence is not None or bool(admission.leaders.refused)
