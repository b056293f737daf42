"""The replicated object that the nodes serve. Its own module keeps the tests out of them."""

import replog


class Ledger(replog.Replicated):
    def __init__(self) -> None:
        self.values: list[bytes] = []

    @replog.command
    def append(self, value: bytes) -> int:
        """Return the position of the value, counted from 1."""
        self.values.append(value)
        return len(self.values)

    @replog.query
    def read(self, skip: int, limit: int) -> list[bytes]:
        return self.values[skip : skip + limit]
