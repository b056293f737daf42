"""Writes the fixture of what a cluster remembers of its releases. It is frozen with data format 16.

python -m tests.data.compat.generate_release_history tests/data/compat/release-history-16

n1              a node whose log has a migration, two removals, and an object that takes over data
expected.json   the state of the plain model
"""

import json
import sys
from pathlib import Path

from replog.testing import virtual_time
from tests.data.compat.generate import save_disks
from tests.simulation.rollout.depots import Depot, Depots

DEPLOYED = Depot(has_inventory=True, has_counter=False, removed=("counter", "unused"), migrations=("tip",))


@virtual_time
async def main(target):
    async with Depots("alone", segment_bytes_max=4096) as cluster:
        await cluster.release(DEPLOYED)
        cluster.till += 1000
        await cluster.compare()
        await cluster.advance(3)
        save_disks(cluster, target)
        (target / "expected.json").write_text(json.dumps([cluster.till, cluster.items, cluster.counter]) + "\n")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
