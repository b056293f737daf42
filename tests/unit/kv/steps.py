"""So that a test with few keys meets what happens with very many."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from unittest.mock import patch

from replog.kv import transactions, watch
from replog.kv.versions import keyspace, order, past, scans, versions


@contextmanager
def tiny_steps() -> Iterator[None]:
    """Each range is deleted as if it had very many keys, in steps of one or two.

    What was written is read in such steps, too, and what was compacted is forgotten at once.
    """
    tiny = (
        (transactions, "LARGE_MIN", 1),
        (order, "_BLOCK_KEYS", 1),
        (versions, "_STEP", 2),
        (keyspace, "KEPT_MS", 0),
        (past, "_STEP_ITEMS", 2),
        (past, "_INDEXED_MIN", 1),
        (scans, "_STEP", 2),
        (watch, "_STEP_ITEMS", 3),
    )
    with ExitStack() as patches:
        for module, name, value in tiny:
            patches.enter_context(patch.object(module, name, value))
        yield
