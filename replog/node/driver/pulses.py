"""Pulses tell a node's peers that it is working, while its heartbeats or its replies are delayed.

A pulse names the sender's term and leader, promises nothing, and restarts the receiver's
timers (`replog.raft.rules.busy`). A leader's also has its commit index, which would otherwise wait
for the end of a slow command. A node sends one per heartbeat interval while it has a reason:

- **Its owner falls behind the ticks.** The cause may be application code on the event loop, a slow
  read, or a write that the owner waits for. A thread sends these pulses to all peers.
- **A large message is arriving,** and heartbeats wait behind it. The sender of the message answers
  each pulse with its own. The bytes that arrive count as its pulses too, because the answers may be
  delayed in the queue of a congested link.

Without a reason there are no pulses, so they cannot hide a broken connection. A node that makes no
progress gives up: its pulses then name no leader, and the ordinary timeouts apply.

A leader is excused only for work that its successor would have to do too. If the program that
embeds it blocks the loop, as a web handler may, it gives up after half an election timeout. A
follower does not, since its leader would gain nothing by stepping down. Shorter blocks that
follow each other are left to `replog.node.driver.starvation`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol

from replog.node.driver.disk_monitor import DiskMonitor
from replog.node.driver.inbox import Inbox
from replog.node.driver.loop_user import HOST_PROGRAM, is_host_program
from replog.node.driver.pulse_thread import PulseThread
from replog.node.driver.starvation import Starvation
from replog.replica.messages import Pulse
from replog.replica.replica import Replica
from replog.system.stacks import of_application, places
from replog.transport.interface import PulseSender
from replog.types import NodeId, Term

_STUCK_SECONDS: Final = 20.0
"""A node gives up after this long without progress."""
_COMMANDS_MAX: Final = 2
"""Each command that is being applied adds that time once more, up to this many.

One call applies a whole batch, and may replay it for rollback. A new leader would have to as well.
"""
_SAMPLES_TO_RECOVER: Final = 3
"""A leader that gave up for its host program is excused again after so many polls in other work."""


class Activity(Protocol):
    """What pulses need of `replog.node.driver.watchdog.Watchdog`. Their thread calls it."""

    def activity(self) -> str: ...


class Pulses:
    """Sends and receives the pulses of one node. Its thread changes no state of the replica."""

    def __init__(self, replica: Replica, inbox: Inbox, disk: DiskMonitor, clock: Callable[[], float]) -> None:
        self.ticks = 0
        """The number of ticks that the core has been given."""
        self.progress = 0
        """The number of calls that have ended. Many slow ones may run between two ticks."""
        self._replica = replica
        self._inbox = inbox
        self._disk = disk
        self._clock = clock
        self._cluster = cluster = replica.config.cluster
        self._interval_seconds = cluster.heartbeat_ticks * cluster.tick_ms / 1000
        self._transport: PulseSender | None = None
        self._watchdog: Activity | None = None
        self._thread: PulseThread | None = None
        self._view: tuple[Term, NodeId] = (0, "")
        """The term and its leader, in one value so that the thread never mixes two terms."""
        self._polled = (0, 0)
        """`ticks` and `progress` at the previous poll."""
        self._progressed_at = clock()
        self._was_busy = False
        self._activity = ""
        self._host_polls = 0
        """The polls since the loop's last tick that found the host program, less the others."""
        self._host_polls_max = max(1, cluster.election_timeout_ticks_min // cluster.heartbeat_ticks // 2)
        self._has_loop_run = True
        """The loop has had a tick since the previous poll."""
        self._starvation = Starvation(replica, inbox, clock)
        self._latest: dict[NodeId, tuple[Pulse, float]] = {}
        """The latest pulse of each peer, and the time until which it holds."""
        self._partial_bytes: dict[NodeId, int] = {}
        self._ticks_to_check = 0

    def start(self, transport: PulseSender, activity: Activity | None) -> None:
        """`activity` names what keeps this node busy. It is None in virtual time."""
        self._transport, self._watchdog = transport, activity
        transport.receive_pulses(self._receive)
        self._progressed_at = self._clock()
        self._thread = PulseThread(self._interval_seconds, self._poll, self._announce_pause)

    def stop(self) -> None:
        thread, self._thread, self._transport = self._thread, None, None
        if thread is not None:
            thread.stop()

    # -- on the event loop ------------------------------------------------------------------------

    def count_tick(self) -> None:
        self.ticks += 1

    def count_progress(self) -> None:
        """The watchdog's thread calls this, and is the only one that does."""
        self.progress += 1

    def note_role(self) -> None:
        """Publish the core's term and leader to the thread. A voter names its candidate."""
        core = self._replica.core
        leader = core.leader
        if leader is None and self._disk.is_blocking and core.vote != self._replica.config.node.node_id:
            leader = core.vote
        self._view = core.term, (leader or "") if self._replica.admission.identity.fence is None else ""

    def on_tick(self, due: int) -> None:
        """Once per heartbeat interval, repeat the pulses that hold, and look for large messages."""
        self.note_role()
        self._has_loop_run, self._host_polls = True, 0
        self._starvation.on_tick()
        self._ticks_to_check -= due
        if self._ticks_to_check > 0 or self._transport is None:
            return
        self._ticks_to_check = self._cluster.heartbeat_ticks
        for peer, (pulse, until) in self._latest.items():
            if self._clock() < until:
                self._report(peer, pulse)
        before, self._partial_bytes = self._partial_bytes, self._transport.partial_bytes()
        for peer, size_bytes in self._partial_bytes.items():
            self._send(self._own(is_receiving=True), peer)
            if size_bytes != before.get(peer):
                self._report_arrival(peer)

    def _report_arrival(self, peer: NodeId) -> None:
        """Count bytes from `peer` as its latest pulse of this term, or else as agreement."""
        term, leader = self._view
        if (latest := self._latest.get(peer)) is not None and latest[0].term >= term:
            term, leader = latest[0].term, latest[0].leader
        if peer not in (self._inbox.inputs.pulses or ()):
            self._report(peer, Pulse(term=term, leader=leader))

    def _receive(self, peer: NodeId, pulse: Pulse) -> None:
        self._latest[peer] = pulse, self._clock() + pulse.hold_ms / 1000
        self._report(peer, pulse)
        self._starvation.peer_is_busy(peer)
        if pulse.is_receiving:
            self._send(self._own(), peer)

    def _report(self, peer: NodeId, pulse: Pulse) -> None:
        """The owner need not wake up, because no timer expires before the next tick."""
        inputs = self._inbox.inputs
        inputs.pulses = {**(inputs.pulses or {}), peer: pulse}

    def peer_lost(self, peer: NodeId) -> None:
        self._latest.pop(peer, None)

    def busy_peers(self) -> dict[NodeId, str]:
        """The peers that are busy or stuck now, each with its own description of the cause."""
        since = self._clock() - self._cluster.election_timeout_ticks_min * self._cluster.tick_ms / 1000
        return {
            peer: pulse.activity for peer, (pulse, until) in self._latest.items() if pulse.is_busy and until > since
        }

    # -- in any thread ----------------------------------------------------------------------------

    def _poll(self) -> None:
        """Send a pulse if the owner has taken less than half of its ticks since the last poll."""
        now, before, self._polled = self._clock(), self._polled, (self.ticks, self.progress)
        if before != self._polled:
            self._progressed_at = now
        was_busy, self._was_busy = self._was_busy, 2 * (self.ticks - before[0]) < self._cluster.heartbeat_ticks
        host_activity = self._poll_host_program()
        if now > self._progressed_at and not self._disk.is_blocking:
            # Long-running code tends to call C functions that keep this thread from running.
            hold_ms = self._cluster.election_timeout_ticks_max * self._cluster.tick_ms
            self._activity = host_activity or (self._watchdog.activity() if self._watchdog is not None else "")
            self._send(self._own(hold_ms=hold_ms))
        elif self._was_busy or was_busy:  # the first pulse that is not busy cancels the previous one
            self._activity = ""
            self._send(self._own())
        # Thousands of quick tasks that propose commands delay the ticks too, but they are traffic.
        is_blocked = host_activity and (thread := self._thread) is not None and thread.is_in_long_step()
        self._starvation.sample(host_activity if is_blocked else "")

    def _poll_host_program(self) -> str:
        """Count and describe a block of the loop by the host program; empty if there is none."""
        has_run, self._has_loop_run, thread = self._has_loop_run, False, self._thread
        stack = thread.loop_stack() if thread is not None and not has_run else []
        if not is_host_program(stack):
            # One sample must not excuse a handler that calls replog's functions now and then.
            self._host_polls = max(0, self._host_polls - 1)
            return ""
        self._host_polls = min(self._host_polls + 1, self._host_polls_max + _SAMPLES_TO_RECOVER - 1)
        return f"{HOST_PROGRAM} in {places(own)}" if (own := of_application(stack)) else HOST_PROGRAM

    def _announce_pause(self, seconds: float) -> None:
        self._was_busy = True
        self._send(self._own(hold_ms=int(seconds * 1000)))

    def _own(self, *, is_receiving: bool = False, hold_ms: int = 0) -> Pulse:
        term, leader = self._view
        core = self._replica.core
        # The term is checked last: a later leader may have committed other entries at that index.
        committed_index = core.committed_index
        has_led = leader == self._replica.config.node.node_id and core.term == term
        return Pulse(
            term=term,
            leader="" if self._has_given_up() else leader,
            is_busy=self._was_busy,
            is_receiving=is_receiving,
            hold_ms=hold_ms,
            activity=self._activity,
            committed_index=committed_index if has_led else 0,
        )

    def _has_given_up(self) -> bool:
        if self._host_polls >= self._host_polls_max and self._view[1] == self._replica.config.node.node_id:
            return True
        commands = min(self._replica.core.unapplied_entries, _COMMANDS_MAX)
        if self._replica.rollout.is_rehearsing:  # a new leader would only begin the same work again
            commands = _COMMANDS_MAX
        return self._disk.has_given_up or self._clock() - self._progressed_at > (1 + commands) * _STUCK_SECONDS

    def _send(self, pulse: Pulse, target: NodeId | None = None) -> None:
        if (transport := self._transport) is not None:
            transport.send_pulse(pulse, target)
