"""Decides how a process's memory is divided. Other modules measure it, and enforce these sizes.

Buffers and caches have fixed parts of the limit. No deletion frees them, so refusing writes does
not bound them. What is left, less the margin, is for the state (`replog.replica.memory`). SQL
queries and dry runs borrow from the memory that is free when they run (`replog.sqlite.memory`).

*Free* memory is what all limits leave. *Available* memory is what those leave that the kernel
enforces. Either is infinite if it is unknown.
"""

from __future__ import annotations

import math
from typing import Final, Literal

Part = Literal["margin", "entry cache", "read cache", "proposals", "pipelines", "results", "backlogs", "short"]

_DIVISORS: Final[dict[Part, int]] = {
    "margin": 6,  # kept free for requests in flight, reads and deletions
    "entry cache": 32,
    "read cache": 16,  # of the store's disk engine
    "proposals": 8,  # an appended command must be applied, so those in flight must fit the margin
    "pipelines": 16,  # requests that connections have begun without waiting for earlier responses
    "results": 32,  # of the queries in one call of the state machine, if each returns 1 MiB
    "backlogs": 16,  # unread responses
    "short": 3,  # with less free, backlogs are cut back, before they cause writes to be refused
}


def fitted_bytes(part: Part, wanted_bytes: int, limit_bytes: int) -> int:
    """`wanted_bytes`, or the share of `part` if that is less. A limit of 0 is no limit."""
    return min(wanted_bytes, limit_bytes // _DIVISORS[part]) if limit_bytes else wanted_bytes


# -- SQLite's caches ------------------------------------------------------------------------------

_SQL_CACHE_DIVISOR: Final = 8
"""The page cache takes at most 1/n of the memory, since a sort and a rollback each take as much."""
_SQL_CACHE_KIB_MIN: Final = 2 * 1024


def sql_cache_kib(wanted_kib: int, available_bytes: float) -> int:
    """The size of the page cache, from the memory that is available when the database opens."""
    return int(min(wanted_kib, max(_SQL_CACHE_KIB_MIN, available_bytes / _SQL_CACHE_DIVISOR / 1024)))


def shrunk_sql_cache_kib(kib: int, available_bytes: float) -> int:
    """The size of a page cache of `kib` while memory is short.

    The cache and one sort must fit a dry run, or a node that is short could not delete rows.
    """
    while kib > _SQL_CACHE_KIB_MIN and 3 * (kib << 10) > available_bytes:
        kib = max(kib // 2, _SQL_CACHE_KIB_MIN)
    return kib


def sql_statements_bytes(available_bytes: float) -> float:
    """How far SQLite may grow before its compiled statements are dropped."""
    return max(available_bytes / _SQL_CACHE_DIVISOR, _SQL_CACHE_KIB_MIN << 10)


# -- SQL queries and dry runs ---------------------------------------------------------------------

SQL_AVAILABLE_BYTES_MIN: Final = 8 << 20
"""At least this much is assumed to be available, so that small statements always run."""
_SQL_SHARE_BYTES_MIN: Final = 32 << 20
_SQL_HEAP_BYTES_MIN: Final = 80 << 20
"""The page cache and one sort must fit, or a node that is short could not delete rows."""
SQL_SHORT_BYTES: Final = 180 << 20
"""With less available, a query may not get `_SQL_HEAP_BYTES_MIN`."""
_READER_MARGIN_DIVISOR: Final = 5
_READER_MARGIN_BYTES_MIN: Final = 16 << 20
_READER_MARGIN_BYTES_MAX: Final = 256 << 20


def sql_share_bytes(unreserved_bytes: float, available_bytes: float) -> float:
    """The share of one request: half of the free memory that is not reserved for another one.

    A request gets a minimum even beyond the configured limit, but never memory that the kernel
    does not have.
    """
    return max(unreserved_bytes / 2, min(_SQL_SHARE_BYTES_MIN, available_bytes / 2))


def sql_heap_bytes(share_bytes: float, available_bytes: float, *, writes: bool) -> float:
    """SQLite's part of a request's share. Python copies the rows of a query, which gets less."""
    if writes:
        return max(share_bytes, sql_heap_bytes_min(available_bytes, 0))
    return max(share_bytes / 2, sql_heap_bytes_min(available_bytes, math.inf))


def sql_heap_bytes_min(available_bytes: float, row_bytes: float) -> float:
    """What SQLite gets with any share, if Python may copy a row of this size out of it."""
    copied = min(row_bytes, 0.45 * available_bytes, _SQL_HEAP_BYTES_MIN)
    return min(_SQL_HEAP_BYTES_MIN, 0.75 * available_bytes, 0.9 * available_bytes - copied)


def reader_margin_bytes(spare_bytes: float, own_bytes: int, *, has_priority: bool) -> float:
    """The memory that must stay available while a child process of `own_bytes` runs a query.

    `spare_bytes` would be available without any query. The largest process reaches its margin
    first, and the one with priority last.
    """
    margin = min(max(spare_bytes / _READER_MARGIN_DIVISOR, _READER_MARGIN_BYTES_MIN), _READER_MARGIN_BYTES_MAX)
    return margin if has_priority else margin + (margin / 2 + own_bytes / 4)
