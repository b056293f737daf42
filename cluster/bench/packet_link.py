"""A link between two TUN devices that delays, limits and drops IP packets. It needs no netem."""

from __future__ import annotations

import fcntl
import os
import struct
import time
from collections import deque
from contextlib import suppress
from dataclasses import dataclass
from random import Random
from select import select
from threading import Thread
from typing import Final

_TUNSETIFF: Final = 0x400454CA
_TUN_WITHOUT_HEADER: Final = 0x1001


@dataclass(frozen=True, slots=True, kw_only=True)
class Shape:
    """The properties of each direction."""

    megabits: float = 1000
    delay_seconds: float = 0
    loss: float = 0
    queue_seconds: float = 0.25
    """A packet that would have to wait longer is dropped."""


class PacketLink:
    """Creates the devices `near` and `far`, and relays their packets until the process ends."""

    def __init__(self, near: str, far: str) -> None:
        self.shape = Shape()
        self.sent_bytes = 0
        """Sent towards `far`, including headers and retransmissions."""
        self._near, self._far = _open_device(near), _open_device(far)
        for ends in ((self._near, self._far), (self._far, self._near)):
            Thread(target=self._relay, args=ends, daemon=True).start()

    def _relay(self, source: int, target: int) -> None:
        in_flight: deque[tuple[float, bytes]] = deque()
        random, free_at = Random(source), 0.0
        while True:
            timeout = max(0.0, in_flight[0][0] - time.monotonic()) if in_flight else None
            with suppress(OSError):  # a device is down
                if select([source], [], [], timeout)[0]:
                    packet, now, shape = os.read(source, 65536), time.monotonic(), self.shape
                    if source == self._near:
                        self.sent_bytes += len(packet)
                    if free_at - now < shape.queue_seconds and random.random() >= shape.loss:
                        free_at = max(free_at, now) + len(packet) * 8 / 1e6 / shape.megabits
                        in_flight.append((free_at + shape.delay_seconds, packet))
                while in_flight and in_flight[0][0] <= time.monotonic():
                    os.write(target, in_flight.popleft()[1])


def _open_device(name: str) -> int:
    descriptor = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(descriptor, _TUNSETIFF, struct.pack("16sH22x", name.encode(), _TUN_WITHOUT_HEADER))
    return descriptor
