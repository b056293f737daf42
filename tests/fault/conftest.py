"""Clusters of real processes for the tests that kill them."""

from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest

from replog.server.local import LocalCluster

FAST = {"tick_ms": 20, "heartbeat_ticks": 5, "election_timeout_ticks_min": 50, "election_timeout_ticks_max": 70}
"""Elections within 1 to 1.4 s. With less, a busy machine deposes healthy leaders."""

STEADY = {**FAST, "election_timeout_ticks_min": 200, "election_timeout_ticks_max": 250}
"""For a test that loads the machine and needs the same leader from start to end."""

SMALL = {"segment_bytes_max": 4 * 1024 * 1024}
"""A node that starts reads all that was preallocated."""

MakeCluster = Callable[..., LocalCluster]


@pytest.fixture
async def make_cluster(tmp_path: Path) -> AsyncIterator[MakeCluster]:
    """Makes clusters (keyword arguments of `LocalCluster.create`) whose processes and connections
    are gone after the test, even if it fails.
    """
    async with AsyncExitStack() as stack:

        def make(**arguments: Any) -> LocalCluster:
            node = {**SMALL, **arguments.pop("node", {})}
            options = {"cluster": FAST, "node": node, "process": {"log_level": "info"}, **arguments}
            cluster = stack.enter_context(LocalCluster.create(str(tmp_path / "cluster"), **options))
            stack.push_async_callback(cluster.disconnect)
            return cluster

        yield make
