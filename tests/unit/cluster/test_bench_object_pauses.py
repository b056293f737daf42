"""The benchmark of pauses runs all of its phases on real processes."""

import pytest

from cluster.bench.object_pauses import object_pauses
from cluster.bench.tables import cells_of


@pytest.mark.long
async def test_each_phase_has_a_slowest_write(tmp_path):
    lines = [each async for each in object_pauses(str(tmp_path), [(600, "pydantic")], steady_seconds=0.2)]

    columns, cells = cells_of("\n".join(lines))
    assert (len(cells), cells[:2]) == (len(columns), ["pydantic", "600"])
    assert all(float(each) >= 0 for each in cells[2:])
