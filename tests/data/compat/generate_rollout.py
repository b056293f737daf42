"""Writes the fixture of a change of code. It is frozen with data format 9: do not replace it.

python -m tests.data.compat.generate_rollout tests/data/compat/rollout-9

n1, n2, n3     a cluster without snapshots, whose log switches from code version v1 to v2
single.rbk     a later backup, with a digest in its snapshot and outcomes in its manifest
"""

import sys
from pathlib import Path

from replog.testing import virtual_time
from replog.testing.shell.cluster import VirtualCluster
from tests.data.compat.generate import BANK, objects, save_disks
from tests.simulation.restore.test_other_code import back_up


def cluster_with(code_version):
    node_options = {"segment_bytes_max": 4096, "snapshot_replay_seconds": 0, "code_version": code_version}
    return VirtualCluster(objects, count=3, cluster_options={"cluster_id": "fixture"}, node_options=node_options)


@virtual_time
async def main(target):
    async with cluster_with("v1") as cluster:
        await cluster.advance(5)
        cluster._node_options["code_version"] = "v2"
        for name in cluster.names:
            await cluster.stop(name)
            await cluster.start(name)
            await cluster.advance(5)
            node = cluster.nodes[await cluster.leader()]
            await node.call(BANK.book, "anna", 10)
            await cluster.advance(1)
        save_disks(cluster, target)
        await node.take_snapshot()
        await node.call(BANK.book, "anna", 5)
        await back_up(node, target / "single.rbk")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
