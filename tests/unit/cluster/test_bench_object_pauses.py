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
async def test_only_a_stall_like_that_of_a_comparison_ends_the_steady_phase(tmp_path, monkeypatch):
    """The first stall is longer than msgspec's encoding, but far shorter than a comparison."""
    stalls = iter([0.000_01, 60.0])

    async def slowest_write(client, shop, phase):
        phase.close()
        return next(stalls, 1.0)

    monkeypatch.setattr("cluster.bench.object_pauses._encoding_seconds", lambda *_: 0.000_001)
    monkeypatch.setattr("cluster.bench.object_pauses._slowest_write", slowest_write)

    lines = [each async for each in object_pauses(str(tmp_path), [(600, "pydantic")])]

    _, cells = cells_of("\n".join(lines))
    assert cells[3].startswith("60.00 ")
