"""One setting bounds what a node keeps for its callers."""

from __future__ import annotations

import asyncio
import struct
from typing import Final

import pytest

from replog.config import MIB, ClusterConfig, NodeConfig
from replog.errors import ConfigError
from replog.net.quotas import PARTS
from replog.rpc.methods import CLIENT_PROTOCOL
from replog.testing.shell import VirtualCluster, run
from replog.testing.shell.cluster import PORT
from replog.transport import WireLimits
from tests.integration.limits.test_limits_are_counted import NO_ROOM, counted, upgrade
from tests.integration.limits.test_odd_peers import Nothing, leader_and_follower

DEFAULT: Final = NodeConfig(node_id="n1", data_dir="unused")
LEAST: Final = 584 * MIB


def test_the_parts_make_up_the_default_which_has_capacity_for_any_entry() -> None:
    assert sum(PARTS.values()) == DEFAULT.caller_bytes_max
    WireLimits.of(ClusterConfig(entry_bytes_max=64 * MIB)).check(DEFAULT)


def test_a_node_does_not_start_without_capacity_for_the_largest_message() -> None:
    async def main() -> None:
        with pytest.raises(ConfigError, match=r"caller_bytes_max.*at least"):
            await VirtualCluster(Nothing, count=1, node_options={"caller_bytes_max": LEAST - MIB}).start()

    run(main())


@pytest.mark.slow
@pytest.mark.parametrize(("bytes_max", "kept"), [(LEAST, 2), (DEFAULT.caller_bytes_max, 3)])
def test_a_lower_setting_keeps_fewer_of_the_largest_messages(bytes_max: int, kept: int) -> None:
    async def main() -> None:
        async with VirtualCluster(Nothing, count=1, node_options={"caller_bytes_max": bytes_max}) as cluster:
            size = WireLimits.of(cluster.config).envelope_bytes_max
            writers = [(await asyncio.open_connection("n1", PORT))[1] for _ in range(3)]
            for writer in writers:
                writer.write(upgrade(CLIENT_PROTOCOL) + struct.pack("<I", size) + bytes(size - 1))
                await cluster.advance(0.5)

            assert round(await counted("replog_unfinished_bytes") / size) == kept
            assert await counted(NO_ROOM) == 3 - kept
            for writer in writers:
                writer.close()

    run(main())


def test_callers_that_take_all_capacity_keep_no_append_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("replog.transport.limits.check_fits", lambda *_: None)
    monkeypatch.setitem(PARTS, "unfinished messages", 2 * MIB)

    async def main() -> None:
        async with VirtualCluster(Nothing, count=2) as cluster:
            leader, follower = await leader_and_follower(cluster)
            writers = []
            for number in range(4):
                with cluster.machine(f"c{number}"):
                    writers.append((await asyncio.open_connection(follower, PORT))[1])
                writers[-1].write(upgrade(CLIENT_PROTOCOL) + struct.pack("<I", MIB) + bytes(MIB // 2 - 100))
            await cluster.advance(0.5)

            assert await cluster.nodes[leader].propose(bytes(400_000), timeout=1.0) == b""
            for writer in writers:
                writer.close()

    run(main())
