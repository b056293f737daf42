"""How long the node lets a read run.

Drivers before 0.16.0 have no `statement_timeout`, and rely on the limits that nodes had then. They
are recognised by their queries, which do not describe their client.
"""

from __future__ import annotations

import math
from typing import Final, NamedTuple

from replog.sqlite import protocol

_OLD_DRIVER_SECONDS_MAX: Final = 600.0


class ReadLimit(NamedTuple):
    seconds: float = math.inf
    source: str = ""

    @property
    def cause(self) -> str:
        return f"it ran longer than {self.seconds:g} s ({self.source})"


NO_LIMIT: Final = ReadLimit()


def limit_for(query: protocol.Read | protocol.Speculate, configured: float, under_lock: float) -> ReadLimit:
    """`configured` is the node's setting, and `under_lock` an old driver's limit as a writer."""
    limit = ReadLimit(configured, "sql_read_seconds_max") if configured else NO_LIMIT
    if query.client:
        return limit
    if isinstance(query, protocol.Speculate):
        return min(limit, ReadLimit(under_lock, "query_seconds_max, for drivers before 0.16.0"))
    return min(limit, ReadLimit(_OLD_DRIVER_SECONDS_MAX, "the limit for drivers before 0.16.0"))
