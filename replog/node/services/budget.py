"""Bytes that a node holds for its clients, counted for each of them and for all.

So one client with many connections cannot take the room of the others.
"""

from __future__ import annotations

from replog.errors import Busy


class Budget:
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


class Room:
    """For things that are limited by their number and by their bytes. A client has half of each."""

    def __init__(self, things: str, count_max: int, contents: str, bytes_max: int) -> None:
        """`things` and `contents`: for the message of `Busy`."""
        self._count = Budget(f"the number of {things}", count_max)
        self._bytes = Budget(f"bytes of {contents}", bytes_max)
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
