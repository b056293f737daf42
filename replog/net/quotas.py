"""The division of `NodeConfig.caller_bytes_max` into memory budgets.

Each kind of client buffer has a fixed share, so that one cannot starve another: unread responses
never block writes.
"""

from __future__ import annotations

from typing import Final

from replog.config import CALLER_BYTES_DEFAULT, MIB
from replog.errors import Busy, ConfigError

PARTS: Final = {
    "unfinished messages": 512 * MIB,  # partly received or not yet sent
    "messages": 512 * MIB,  # large session messages with requests not yet started
    "proposals": 256 * MIB,
    "reads": 512 * MIB,  # includes long polls
    "answers": 512 * MIB,
    "etcd calls": 256 * MIB,
    "etcd locks": 256 * MIB,
    "etcd plain calls": 64 * MIB,
    "etcd answers": 512 * MIB,
    "watched keys": 256 * MIB,
    "history for watches": 64 * MIB,
}
"""The shares at the default setting. They sum to `CALLER_BYTES_DEFAULT`."""
CONNECTION_PART: Final = 4
"""One connection may use 1/`CONNECTION_PART` of the budget for unfinished messages."""
_BESIDE_BYTES: Final = 2 * MIB
"""A connection's buffers in addition to its largest message."""


def bytes_for(part: str, caller_bytes_max: int) -> int:
    return PARTS[part] * caller_bytes_max // CALLER_BYTES_DEFAULT


def check_fits(message_bytes_max: int, caller_bytes_max: int) -> None:
    """Raise `ConfigError` unless one connection's budget fits the largest message."""
    unfinished_bytes = CONNECTION_PART * (message_bytes_max + _BESIDE_BYTES)
    least = unfinished_bytes * CALLER_BYTES_DEFAULT // PARTS["unfinished messages"]
    if caller_bytes_max < least:
        allowed = f"at least {least}, so that a message of {message_bytes_max} bytes fits"
        raise ConfigError("caller_bytes_max", caller_bytes_max, allowed)


class Quota:
    """A client may have half of it. Its only request may go over that."""

    def __init__(self, what: str, bytes_max: int) -> None:
        """`what`: for the message of `Busy`."""
        self.bytes_max = bytes_max
        self.used = 0
        self.requests_refused = 0
        """Those that got `Busy`, whatever the limit was."""
        self._what = what
        self._by_client: dict[str, int] = {}

    def check(self, client: str, more: int = 0) -> None:
        """Raise `Busy` unless `client` may have `more` bytes now."""
        of_one, limit = self._by_client.get(client, 0), self.bytes_max // 2
        if of_one and of_one + more > limit:
            raise Busy(f"{self._what} of one client", of_one, limit)
        if self.used and self.used + more > self.bytes_max:
            raise Busy(f"{self._what} of all clients", self.used, self.bytes_max)

    def grow(self, client: str, held: int, more: int) -> None:
        """A request of `client` that has `held` bytes gets `more`. Raises `Busy`.

        If nobody else has any, it may go over the limits.
        """
        if self.used > held:
            self.check(client, more)
        self.add(client, more)

    def add(self, client: str, size: int) -> None:
        """`client` has `size` more bytes; negative: fewer."""
        self.used += size
        left = self._by_client.get(client, 0) + size
        if left:
            self._by_client[client] = left
        else:
            self._by_client.pop(client, None)


class RequestQuota:
    """For things that are limited by their number and by their bytes. A client has half of each."""

    def __init__(self, things: str, count_max: int, contents: str, bytes_max: int) -> None:
        """`things` and `contents`: for the message of `Busy`."""
        self._count = Quota(f"the number of {things}", count_max)
        self._bytes = Quota(f"bytes of {contents}", bytes_max)
        self.refused = 0

    def take(self, client: str, size_bytes: int) -> None:
        """`client` has one more. Raises `Busy`."""
        try:
            self._count.check(client, 1)
            self._bytes.check(client, size_bytes)
        except Busy:
            self.refused += 1
            raise
        self._count.add(client, 1)
        self._bytes.add(client, size_bytes)

    def give_back(self, client: str, size_bytes: int) -> None:
        self._count.add(client, -1)
        self._bytes.add(client, -size_bytes)
