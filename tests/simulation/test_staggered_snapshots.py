"""The nodes of a cluster take their snapshots at different times."""

from __future__ import annotations

import pytest

from replog.kv.commands import encode_put
from replog.kv.store import KeyValueStore
from replog.testing.shell import VirtualCluster, run

BATCHES = 20
"""Of one interval between snapshots."""
TRIGGERS = {
    "entries": ({"snapshot_entries": 10_000}, [encode_put(b"k", b"")] * 500),
    "bytes": ({"snapshot_bytes": 4 * 2**20}, [encode_put(b"k", bytes(4 * 2**20 // BATCHES))]),
}


@pytest.mark.long
@pytest.mark.parametrize("trigger", ["entries", pytest.param("bytes", marks=pytest.mark.long)])
def test_snapshots_are_out_of_phase_and_no_further_apart_than_configured(trigger):
    options, batch = TRIGGERS[trigger]

    async def intervals(cluster, count):
        """For each node, the batches after which it had a new snapshot."""
        taken = {name: [] for name in cluster.names}
        for number in range(1, count * BATCHES + 1):
            before = {name: node.status().snapshot_index for name, node in cluster.nodes.items()}
            await cluster.nodes["n1"].propose_many(batch)
            await cluster.advance(0.1)
            for name, node in cluster.nodes.items():
                taken[name] += [number] * (node.status().snapshot_index != before[name])
        return taken

    async def main():
        async with VirtualCluster(KeyValueStore, node_options=options) as cluster:
            await cluster.leader()
            assert await intervals(cluster, 2) == {"n1": [20, 40], "n2": [18, 38], "n3": [15, 35]}
            for node in cluster.nodes.values():
                await node.take_snapshot()
            assert await intervals(cluster, 1) == {"n1": [20], "n2": [18], "n3": [15]}

    run(main(), seed=1)
