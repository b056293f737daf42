"""The rollout benchmark runs on real processes, and counts the snapshots that they transfer."""

import pytest

from cluster.bench.rollout import measure
from cluster.bench.rollout_apps import SqlBook


@pytest.mark.long
async def test_only_other_outcomes_transfer_a_snapshot(tmp_path):
    same_code, same_outcomes, other_outcomes = (await measure(str(tmp_path), SqlBook, 100, 100))[1::2]

    assert (same_code, same_outcomes) == ("0.0", "0.0")
    assert float(other_outcomes) >= 1
