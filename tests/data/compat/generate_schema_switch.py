"""Writes the fixture of a schema switch. It is frozen with data format 14.

python -m tests.data.compat.generate_schema_switch tests/data/compat/schema-switch-14

n1, n2, n3      hosts with their own settings. n1 and n2 have added a field, and n3 is suspended
expected.json   the source of that release, and the state that it has acknowledged
"""

import json
import sys
from pathlib import Path

from replog.testing import virtual_time
from tests.data.compat.generate import save_disks
from tests.simulation.rollout.programs import Release, changed
from tests.simulation.rollout.service import Service


def service():
    return Service(is_per_host=True, segment_bytes_max=4096)


@virtual_time
async def main(target):
    release = changed(Release(), ["added id", "migration"])
    async with service() as cluster:
        await cluster.roll(release, "n1", "n2")
        await cluster.order()
        await cluster.advance(3)
        save_disks(cluster, target)
        expected = {"source": release.source, "acknowledged": cluster.acknowledged}
        (target / "expected.json").write_text(json.dumps(expected, indent=1) + "\n")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
