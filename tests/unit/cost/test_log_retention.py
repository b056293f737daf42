"""The log behind a snapshot is limited in bytes as well as in entries."""

from __future__ import annotations

import pytest

from replog.kv.commands import encode_put
from replog.kv.store import KeyValueStore
from replog.testing import cluster, virtual_time

KIB = 1024


@pytest.mark.parametrize(("value_bytes", "is_shortened"), [(8 * KIB, True), (8, False)])
@virtual_time
async def test_large_entries_leave_the_log_before_the_entry_limit_is_reached(value_bytes, is_shortened):
    options = {"trailing_bytes": 64 * KIB, "segment_bytes_max": 16 * KIB}
    async with cluster(KeyValueStore, size=1, node_options=options) as nodes:
        node = nodes.nodes["n1"]
        for count in range(1, 101):
            await node.propose(encode_put(b"k", bytes(value_bytes)))
            if count % 10 == 0:
                await node.take_snapshot()

        status = node.status()
        assert (status.first_index > 1) == is_shortened
        assert status.log_bytes < 256 * KIB
        assert status.log_bytes >= min(64 * KIB, 100 * value_bytes)
