"""`replog serve`, which prints when each phase of its start ends, as a line `PHASE MONOTONIC`."""

from __future__ import annotations

import gc
import time
from collections.abc import Awaitable, Callable
from typing import Any

import replog_program


def _timed(method: Callable[..., Awaitable[Any]], before: str, during: str) -> Callable[..., Awaitable[Any]]:
    async def timed(*arguments: Any) -> Any:
        if before:
            print(before, time.monotonic(), flush=True)
        result = await method(*arguments)
        print(during, time.monotonic(), flush=True)
        return result

    return timed


if __name__ == "__main__":
    gc.disable()  # as `replog_program.main` does for its imports
    from replog.node.group import Group

    Group.open = _timed(Group.open, "import", "loading")  # type: ignore[method-assign,assignment]
    Group.until_replayed = _timed(Group.until_replayed, "", "replay")  # type: ignore[method-assign,assignment]
    replog_program.main()
