"""Writes the fixture of a release that can be rolled back. It is frozen with data format 15.

python -m tests.data.compat.generate_history tests/data/compat/history-15

n1              a node whose commands use several objects, after renames and a filling migration
expected.json   the state of the plain model
"""

import json
import sys
from dataclasses import replace
from pathlib import Path

from replog.testing import virtual_time
from tests.data.compat.generate import save_disks
from tests.simulation.rollout.histories import CHANGES, Release
from tests.simulation.rollout.test_histories import History

GOOD = Release("dataclass")
BAD = replace(GOOD, **CHANGES["all renamed"][0], **CHANGES["filling migration"][0], **CHANGES["tax rate"][0])


@virtual_time
async def main(target):
    async with History(GOOD, "alone", segment_bytes_max=4096) as cluster:
        await cluster.release(BAD)
        await cluster.advance(3)
        save_disks(cluster, target)
        (target / "expected.json").write_text(json.dumps(vars(cluster.model)) + "\n")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
