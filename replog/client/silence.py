"""Notices that a node has fallen silent, and decides whether to leave it.

Silence proves nothing: the node may be dead, unreachable from here, or busy with a slow call. So a
client asks the other nodes, whose answer is a `Welcome`:

    The other nodes say                The client
    another node has been elected      leaves at once
    the node is busy                   waits, if that node leads or is forwarding its command
    anything else                      leaves once they have said so for about an election timeout
    nothing, as if all are busy        waits until a call has timed out
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from replog.net.frames import FramedConnection
from replog.rpc import client_pb2 as pb

_CHECKS: Final = 6
"""Checks per maximum election timeout. Two notice a silence, before any election can have ended."""
_CHECKS_BEFORE_LEAVING: Final = 4
_REPLY_SECONDS: Final = 0.05
"""The least time that a node gets to answer, in addition to the round trip."""


@dataclass(slots=True)
class Silence:
    """What is known about a node since it last showed activity."""

    checks: int = 0
    """Time is counted in checks, so that a stall of this process is not blamed on the node."""
    doubts: int = 0
    """The checks before which another node has answered, and has not given a reason to wait."""
    has_answer: bool = False
    """Another node has answered since the last check."""
    is_superseded: bool = False
    busy: pb.BusyNode | None = None
    """The latest report of what the node is busy with."""
    _is_worth_waiting: bool = False

    def hear(self, silent: pb.Welcome, other: pb.Welcome, *, is_forwarding: bool) -> None:
        """Take the answer of another node. `silent` is the last welcome of the silent one."""
        self.has_answer = True
        if (busy := next((each for each in other.busy if each.node == silent.node), None)) is not None:
            self.busy = busy
            self._is_worth_waiting |= other.leader == silent.node or is_forwarding
        if other.leader not in ("", silent.node) and other.term > silent.term:
            self.is_superseded = True

    def check(self, *, is_awaited: bool) -> bool:
        """Return whether to leave the node. `is_awaited` is false once a call has timed out."""
        self.checks += 1
        self.doubts += self.has_answer
        if self._is_worth_waiting:
            self.checks, self.doubts = 1, 0
        self.has_answer = self._is_worth_waiting = False
        return self.doubts >= _CHECKS_BEFORE_LEAVING or (self.checks > _CHECKS_BEFORE_LEAVING and not is_awaited)


class SilenceTimer:
    """Pings a node for as long as `is_waiting`. Each check calls `on_check`."""

    def __init__(self, frames: FramedConnection, is_waiting: Callable[[], bool], on_check: Callable[[], None]) -> None:
        self.election_seconds = 0.0
        self.round_trip_seconds = 0.0
        self.handle: asyncio.TimerHandle | None = None
        """None while the connection is idle."""
        self._frames, self._is_waiting, self._on_check = frames, is_waiting, on_check
        self._loop = asyncio.get_running_loop()
        self._silence: Silence | None = None
        self._is_pinged = self._is_watched = False
        self._active_at = -math.inf

    def start(self) -> None:
        """Check soon, because the node may have failed long ago, while the connection was idle."""
        self._frames.poll_activity()
        self.handle = self._loop.call_later(_REPLY_SECONDS, self._check)

    def watch(self) -> None:
        """Ping at the next check, even if nothing waits for the node."""
        self._is_watched = True
        if self.handle is None:
            self.start()

    def stop(self) -> None:
        if self.handle is not None:
            self.handle.cancel()

    def silence(self) -> Silence | None:
        """The present silence, or None if the node is responsive."""
        if self._silence is not None:
            self._poll()
        return self._silence

    def _poll(self) -> None:
        if self._frames.poll_activity():
            self._silence, self._is_pinged, self._active_at = None, False, self._loop.time()

    def _check(self) -> None:
        self._poll()
        seconds = self.election_seconds / _CHECKS
        if self._is_pinged:
            self._silence = self._silence or Silence()
        elif self._is_watched or self._is_waiting():
            self._frames.ping()
            self._is_pinged, self._is_watched = True, False
            reply_seconds = min(seconds, _REPLY_SECONDS + self.round_trip_seconds)
            seconds = max(reply_seconds, self._active_at + seconds - self._loop.time())
        self.handle = self._loop.call_later(seconds, self._check) if self._is_pinged else None
        self._on_check()
