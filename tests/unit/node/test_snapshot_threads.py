"""No flush follows one that has failed locally."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from replog.errors import LocalFailure
from replog.node.driver.snapshot_threads import SnapshotThreads
from replog.replica.effects import Flush, KeepState


def test_a_state_is_neither_kept_nor_replaced_after_a_failed_flush():
    def fail():
        raise LocalFailure("the disk has failed")

    async def keep(threads):
        config = SimpleNamespace(node=SimpleNamespace(node_id="n1"))
        state = SimpleNamespace(snapshots=SimpleNamespace(on_flushed=lambda _: None))
        replica = SimpleNamespace(config=config, state=state)
        snapshots = SnapshotThreads(replica, None, threads)
        snapshots.take(Flush(fail))
        await snapshots.keep(KeepState(lambda: pytest.fail("it took another checkpoint"), lambda _: None))

    with ThreadPoolExecutor(1) as threads, pytest.raises(LocalFailure, match="the disk has failed"):
        asyncio.run(keep(threads))
