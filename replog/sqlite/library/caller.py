"""What a function may ask of the statement that calls it."""

from __future__ import annotations

from datetime import datetime
from typing import NoReturn, Protocol


class Caller(Protocol):
    """`ReplacedFunctions` implements this."""

    def random_bytes(self, size: int) -> bytes:
        """Return the next bytes that follow from the statement's seed."""

    def current_time(self) -> datetime:
        """Return the statement's time in UTC, without a time zone."""

    def reserve(self, size: int) -> None:
        """Raise unless the statement can afford a new value of this size."""

    def charge(self, steps: int) -> None:
        """Count work towards the limit of steps, and raise if the statement must end."""

    def refuse(self, reason: str) -> NoReturn:
        """Fail the statement with a message, which `sqlite3` drops from any other exception."""
