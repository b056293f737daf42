"""Marks the tasks that renew a lease, whose commands may overtake those of the program."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

is_renewing: Final = ContextVar("replog_is_renewing", default=False)
"""A task sets this for itself. Behind a long import of its own holder, the lease would expire."""


@contextmanager
def renewing() -> Iterator[None]:
    """Mark the commands of a block, in a task that also sends others."""
    token = is_renewing.set(True)
    try:
        yield
    finally:
        is_renewing.reset(token)
