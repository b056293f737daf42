"""The rules of each cluster version are frozen.

If this fails, `apply` has changed: keep the old behaviour for the released versions, and put the
new one behind a new cluster version. Never regenerate the outcomes of a released version.
"""

import json
from pathlib import Path

import pytest

from replog.cluster_version import NEWEST_VERSION, VERSION_2
from tests.data.compat import golden
from tests.sweeps import sweep


@pytest.mark.parametrize("restores", [False, True], ids=["in one run", "across snapshots"])
@pytest.mark.parametrize("version", sweep(range(VERSION_2, NEWEST_VERSION + 1), always=[NEWEST_VERSION]))
def test_a_log_replays_as_in_the_release_of_its_version(version, restores):
    recorded = json.loads((Path(golden.__file__).parent / f"format-{version}/golden.json").read_text())

    found = golden.outcomes(version, restores=restores)

    for machine, expected in recorded.items():
        assert found[machine] == expected, machine
