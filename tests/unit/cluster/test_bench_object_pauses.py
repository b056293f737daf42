"""The benchmark of pauses runs all of its phases on real processes."""

import pytest

from cluster.bench.object_pauses import object_pauses
from cluster.bench.tables import cells_of


@pytest.mark.long
async def test_each_phase_has_a_slowest_write(tmp_path):
    lines = [each async for each in object_pauses(str(tmp_path), [(600, "pydantic")], steady_seconds=0.2)]

    columns, cells = cells_of("\n".join(lines))
    assert (len(cells), cells[:2]) == (len(columns), ["pydantic", "600"])
    assert all(float(each.partition("(")[2].rstrip(")")) > 0 for each in cells[3:7])


@pytest.mark.long
async def test_the_steady_phase_lasts_until_the_states_are_compared(tmp_path):
    """A comparison encodes the state. The given length is far below the time between two."""
    lines = [each async for each in object_pauses(str(tmp_path), [(20_000, "pydantic")], steady_seconds=0.02)]

    _, cells = cells_of("\n".join(lines))
    assert float(cells[3].partition("(")[2].rstrip(")")) >= 1
