"""Lets a service free what it holds for a client once that client's connection has closed."""

from __future__ import annotations

from contextvars import ContextVar
from dataclasses import dataclass
from typing import Final


@dataclass(slots=True)
class ClientLink:
    """One network connection of a client."""

    is_closed: bool = False
    """Stays false after a keepalive timeout, since that client may only be stalled."""

    def close(self) -> None:
        self.is_closed = True


current_link: Final[ContextVar[ClientLink | None]] = ContextVar("replog_client_link", default=None)
"""The connection of the query that is being started; None for a query of the node's own process."""
