"""The benchmark of the longest steps runs. Its figures are not judged here."""

from __future__ import annotations

import pytest

from cluster.bench.stalls import stalls


@pytest.mark.long
async def test_every_request_of_the_benchmark_is_answered(tmp_path):
    lines = [line async for line in stalls(str(tmp_path), keys=2_000)]

    assert lines[-1].startswith("| gRPC: compact")
