"""A rolling restart changes the cluster's settings, with the real handshake and under load."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest

from replog.config import MIB
from replog.kv.commands import encode_put
from replog.kv.store import KeyValueStore
from replog.testing.shell import VirtualCluster, run
from tests.support.sweeps import sweep

pytestmark = pytest.mark.usefixtures("old_versions")

CHANGES = {
    "shorter": {
        "tick_ms": 10,
        "heartbeat_ticks": 2,
        "election_timeout_ticks_min": 10,
        "election_timeout_ticks_max": 20,
    },
    "longer": {"heartbeat_ticks": 100, "election_timeout_ticks_min": 300, "election_timeout_ticks_max": 600},
    "others": {"state_digest_entries": 16, "entry_bytes_max": 2 * MIB, "lease_drift_percent": 30},
}


async def restart(cluster, name, **settings):
    await cluster.stop(name)
    cluster.config = replace(cluster.config, **settings)
    await cluster.start(name)
    await cluster.advance(2.0)


@pytest.mark.long
@pytest.mark.parametrize("change", sweep(CHANGES))
def test_a_rolling_restart_changes_settings_without_a_failed_write(change, caplog):
    async def main():
        options = {"state_digest_entries": 8}
        async with (
            VirtualCluster(KeyValueStore, cluster_options=options) as cluster,
            cluster.client(timeout=30) as client,
        ):
            written = 0

            async def write():
                nonlocal written
                while not is_done:
                    await client.propose(encode_put(b"%d" % written, b"v"))
                    written += 1
                    await asyncio.sleep(0.05)

            is_done = False
            writer = asyncio.create_task(write())
            await cluster.advance(4.0)
            for name in cluster.names:
                before = written
                await restart(cluster, name, **CHANGES[change])
                while cluster.nodes[name].applied_index < before + 20 or written < before + 20:
                    await cluster.advance(0.5)
                    assert not writer.done(), writer.exception()
                if name == "n1":
                    assert cluster.nodes[name]._endpoints._replica.peers.settings.differing == ["n2", "n3"]
            is_done = True
            await writer
            for node in cluster.nodes.values():
                await node.read_barrier()
                assert len(node.state_machine) == written
                assert node._endpoints._replica.peers.settings.differing == []
                assert node._endpoints._replica.state.repair.divergences == 0

    run(main(), seed=1)

    assert "expected only during a rolling restart" in caplog.text
    assert "diverge" not in caplog.text


@pytest.mark.long
@pytest.mark.parametrize(
    ("version", "settings", "words"),
    [
        (4, {"checksum_type": "crc64", "tick_ms": 10}, "checksum_type: found"),
        (4, {"entry_bytes_max": 32 * MIB}, "only below 16 MiB"),
        (3, {"election_timeout_ticks_min": 20}, "only from cluster version 4 on"),
    ],
)
def test_a_change_that_is_not_safe_is_refused(version, settings, words):
    async def main():
        async with VirtualCluster(KeyValueStore, node_options={"cluster_version_max": version}) as cluster:
            await cluster.leader()
            await cluster.advance(1.0)
            await restart(cluster, "n1", **settings)
            return cluster.nodes["n1"].status().peer_errors

    errors = run(main(), seed=1)

    assert sorted(errors) == ["n2", "n3"]
    assert words in errors["n2"]


@pytest.mark.long
def test_only_the_first_start_with_a_shorter_timeout_waits_for_the_longer_one():
    async def seconds_to_a_leader(cluster):
        await cluster.stop()
        began = asyncio.get_running_loop().time()
        await cluster.start()
        await cluster.leader()
        seconds = asyncio.get_running_loop().time() - began
        await cluster.advance(0.5)
        return seconds

    async def main():
        async with VirtualCluster(KeyValueStore) as cluster:
            await cluster.leader()
            await cluster.advance(1.0)
            cluster.config = replace(cluster.config, **CHANGES["shorter"])
            return await seconds_to_a_leader(cluster), await seconds_to_a_leader(cluster)

    first, second = run(main(), seed=1)

    assert second < 0.5 < 1.0 <= first < 1.5
