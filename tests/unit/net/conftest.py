"""What needs real sockets is tested on asyncio's loop and on uvloop, where that is installed."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from importlib.util import find_spec

import pytest

ON_SOCKETS = ("test_grpc_clients", "test_http1", "test_tls")


@pytest.hookimpl(optionalhook=True)
def pytest_asyncio_loop_factories(item: pytest.Item) -> dict[str, Callable[[], asyncio.AbstractEventLoop]]:
    is_in_memory = "own_clock" in getattr(item, "fixturenames", ())
    if item.path.stem in ON_SOCKETS and not is_in_memory and find_spec("uvloop") is not None:
        import uvloop

        return {"asyncio": asyncio.new_event_loop, "uvloop": uvloop.new_event_loop}
    return {"asyncio": asyncio.new_event_loop}
