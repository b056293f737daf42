"""What needs real sockets is tested on asyncio's loop and on uvloop, where that is installed."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from importlib.util import find_spec

import pytest

from replog.net import slices

ON_SOCKETS = ("test_grpc_clients", "test_http1", "test_tls")


@pytest.fixture(autouse=True)
def _time_enough(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """These tests look at what was sent without letting the loop run, however slow the machine."""
    if request.path.stem in ("test_http2_limits", "test_http2_silence"):
        monkeypatch.setattr(slices, "DECODING_SECONDS_MAX", float("inf"))


@pytest.hookimpl(optionalhook=True)
def pytest_asyncio_loop_factories(item: pytest.Item) -> dict[str, Callable[[], asyncio.AbstractEventLoop]]:
    if item.path.stem in ON_SOCKETS and find_spec("uvloop") is not None:
        import uvloop

        return {"asyncio": asyncio.new_event_loop, "uvloop": uvloop.new_event_loop}
    return {"asyncio": asyncio.new_event_loop}
