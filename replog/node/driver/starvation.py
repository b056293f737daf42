"""Makes a leader hand over if the program that embeds it keeps most of its event loop.

Blocking handlers that run back to back let a heartbeat through now and then, so no election begins.
But each write needs several iterations of the leader's loop, and the whole cluster crawls.

A transfer helps only if a majority is not busy, which rules it out when all nodes have the same
load or share an overloaded machine. The load may follow the leader, so a node that has handed over
does not do that again for some minutes.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from typing import Final

from replog.client.futures import ignore_error
from replog.node.driver.inbox import Inbox
from replog.replica.replica import Replica
from replog.text.loggers import named_logger
from replog.types import NodeId, Term

logger = named_logger("replog")

_STARVED_TIMEOUTS: Final = 1.5
"""By how much the blocked time must exceed the rest. Timeouts are minimum election timeouts."""
_RECENT_TIMEOUTS: Final = 2
"""A peer counts as busy if it has sent a pulse during the latest pause, or this long before it."""
_HOLD_DOWN_SECONDS: Final = 300.0


class Starvation:
    """`sample` runs in the pulse thread, and all else on the event loop."""

    def __init__(self, replica: Replica, inbox: Inbox, clock: Callable[[], float]) -> None:
        self._replica = replica
        self._inbox = inbox
        self._clock = clock
        cluster = replica.config.cluster
        self._recent_seconds = _RECENT_TIMEOUTS * cluster.election_timeout_ticks_min * cluster.tick_ms / 1000
        self._samples_per_timeout = max(2, cluster.election_timeout_ticks_min // cluster.heartbeat_ticks)
        self._excess = 0
        """The samples that found the loop blocked, less the others. It is never negative."""
        self._excess_at_tick = 0
        self._activity = ""
        self._ticked_at = clock()
        self._busy_at: dict[NodeId, float] = {}
        self._attempt: tuple[Term, float] = (0, -math.inf)
        """The term and the time of the latest transfer."""

    def sample(self, activity: str) -> None:
        """`activity` describes the handler that blocks the loop; it is empty if there is none."""
        if activity:
            # One pause is never enough. It may be over, and the peers' pulses are still unread.
            self._excess = min(self._excess + 1, self._excess_at_tick + self._samples_per_timeout)
            self._activity = activity
        else:
            self._excess = max(0, self._excess - 1)

    def peer_is_busy(self, peer: NodeId) -> None:
        """Any pulse counts: a blocked loop reads only the last, which may end a long series."""
        self._busy_at[peer] = self._clock()

    def on_tick(self) -> None:
        since, self._ticked_at = self._ticked_at - self._recent_seconds, self._clock()
        if self._excess >= (limit := int(_STARVED_TIMEOUTS * self._samples_per_timeout)):
            self._excess = limit - 1  # the next pause brings another attempt
            outcome: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            outcome.add_done_callback(ignore_error)
            self._inbox.inputs.requests.append((lambda: self._hand_over(since), outcome))
        self._excess_at_tick = self._excess

    def _hand_over(self, since: float) -> None:
        """Transfer leadership if a majority has not been busy `since` that time."""
        core, (term, attempted_at) = self._replica.core, self._attempt
        # If the term is still the same, the previous transfer has failed.
        if not core.is_leader or (core.term != term and self._clock() < attempted_at + _HOLD_DOWN_SECONDS):
            return
        status, voters = core.status(), core.membership.voters
        active = [each for each in status.peers if each.node in voters and each.recently_active]
        free = [each.node for each in active if self._busy_at.get(each.node, -math.inf) < since]
        if status.transfer_target is None and 2 * len(free) > len(voters) and (successor := core.successor(free)):
            self._attempt = core.term, self._clock()
            core.transfer_leadership(successor)
            name = self._replica.config.node.node_id
            logger.warning("%s: transferring leadership to %s, because %s", name, successor, self._activity)
