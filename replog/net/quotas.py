"""Quotas on what a node holds for its clients, and the division of `caller_bytes_max` among them.

Each kind of buffer has a fixed part of `NodeConfig.caller_bytes_max`, so that one kind cannot
starve another: unread responses never block writes. Within a quota each client has a limited share,
however many connections it opens.
"""

from __future__ import annotations

from typing import Final

from replog.config import CALLER_BYTES_DEFAULT, MIB
from replog.errors import Busy, ConfigError

PARTS: Final = {
    "unfinished messages": 512 * MIB,  # partially received or not yet sent
    "messages": 512 * MIB,  # large session messages whose requests have not all started
    "proposals": 256 * MIB,
    "reads": 512 * MIB,  # including long polls
    "answers": 512 * MIB,
    "etcd calls": 256 * MIB,
    "etcd locks": 256 * MIB,
    "etcd plain calls": 64 * MIB,
    "etcd answers": 512 * MIB,
    "watched keys": 256 * MIB,
    "history for watches": 64 * MIB,
}
"""The size of each part at the default setting. Invariant: the sum is `CALLER_BYTES_DEFAULT`."""
CONNECTION_PART: Final = 4
"""One connection may use 1/n of the quota for unfinished messages."""
_CONNECTION_OVERHEAD_BYTES: Final = 2 * MIB
"""What a connection may buffer in addition to its largest message."""


def bytes_for(part: str, caller_bytes_max: int) -> int:
    return PARTS[part] * caller_bytes_max // CALLER_BYTES_DEFAULT


def check_fits(message_bytes_max: int, caller_bytes_max: int) -> None:
    """Raise `ConfigError` unless one connection can buffer the largest message."""
    unfinished_bytes = CONNECTION_PART * (message_bytes_max + _CONNECTION_OVERHEAD_BYTES)
    least = unfinished_bytes * CALLER_BYTES_DEFAULT // PARTS["unfinished messages"]
    if caller_bytes_max < least:
        allowed = f"at least {least}, so that a message of {message_bytes_max} bytes fits"
        raise ConfigError("caller_bytes_max", caller_bytes_max, allowed)


class Quota:
    """Usage of one resource, in total and per client.

    `check` allows each client half of the limit. A client's only request may exceed that, so that
    every valid request can eventually be served.
    """

    def __init__(self, what: str, limit: int) -> None:
        """`what` names the resource in `Busy`."""
        self.what = what
        self.limit = limit
        self.used = 0
        self.by_client: dict[str, int] = {}
        """Invariant: no value is 0, and their sum is `used`."""
        self.requests_refused = 0
        """Requests that got `Busy`, from this quota or another. The quota's users count them."""

    def count_refused(self) -> None:
        self.requests_refused += 1

    def set_limit(self, limit: int) -> None:
        self.limit = limit

    def check(self, client: str, more: int = 0) -> None:
        """Raise `Busy` unless `client` may use `more` now."""
        of_one, share = self.by_client.get(client, 0), self.limit // 2
        if of_one and of_one + more > share:
            raise Busy(f"{self.what} of one client", of_one, share)
        if self.used and self.used + more > self.limit:
            raise Busy(f"{self.what} of all clients", self.used, self.limit)

    def is_full(self, client: str, limit: int) -> bool:
        """Whether `client` has used half of `limit`, or all clients the whole of it."""
        return self.used >= limit or self.by_client.get(client, 0) >= limit // 2

    def grow(self, client: str, held: int, more: int) -> None:
        """Add `more` to a request that already holds `held`, or raise `Busy`.

        A request that is the quota's only user may exceed the limits.
        """
        if self.used > held:
            self.check(client, more)
        self.add(client, more)

    def add(self, client: str, size: int) -> None:
        """Charge `size` to `client` without a check. A negative size releases it."""
        self.used += size
        by_client = self.by_client
        if client not in by_client:
            if size:
                by_client[client] = size
        elif left := by_client[client] + size:
            by_client[client] = left
        else:
            del by_client[client]


class RequestQuota:
    """Two quotas that are charged together: the number of requests and their bytes."""

    def __init__(self, things: str, count_max: int, contents: str, bytes_max: int) -> None:
        """`things` and `contents` name the two resources in `Busy`."""
        self._count = Quota(f"the number of {things}", count_max)
        self.size = Quota(f"bytes of {contents}", bytes_max)
        self.refused = 0

    def take(self, client: str, size_bytes: int) -> None:
        """Admit one request, or raise `Busy`."""
        try:
            self._count.check(client, 1)
            self.size.check(client, size_bytes)
        except Busy:
            self.refused += 1
            raise
        self._count.add(client, 1)
        self.size.add(client, size_bytes)

    def give_back(self, client: str, size_bytes: int) -> None:
        self._count.add(client, -1)
        self.size.add(client, -size_bytes)
