"""replog and a real etcd give the same responses. `REPLOG_TEST_ETCD` selects the etcd binary."""

from __future__ import annotations

import os
import shutil
import time
from pathlib import Path
from unittest.mock import patch

import pytest

from replog.kv.etcd import convert
from replog.kv.etcd.services import keys
from tests.integration.etcd.differential.differences import INTENDED
from tests.integration.etcd.differential.session import session
from tests.integration.etcd.stores import ETCD
from tests.support.sweeps import SECONDS

needs_etcd = pytest.mark.skipif(shutil.which(ETCD) is None, reason="etcd is not installed")


@pytest.mark.long
@needs_etcd
@pytest.mark.timeout(300)
async def test_one_seed_gives_the_same_responses(tmp_path):
    async with session(tmp_path, seed=1) as both:
        await both.run(400)

    services = {path.partition("/")[0] for path in both.succeeded}
    assert services >= {"KV", "Watch", "Lease", "Auth", "Lock", "Election", "Maintenance", "Cluster", "JSON"}


@needs_etcd
@pytest.mark.long
@pytest.mark.timeout(SECONDS + 300)
async def test_many_seeds_give_the_same_responses(tmp_path):
    """The seeds are fixed: a new one may find a quirk of etcd, which must not fail a build."""
    seed = first = int(os.environ.get("REPLOG_SWEEP_SEED", "2"))
    deadline = time.monotonic() + SECONDS
    while seed < first + 3 or time.monotonic() < deadline:
        async with session(tmp_path / "etcd", seed) as both:
            await both.run(1000)
        shutil.rmtree(tmp_path / "etcd")
        seed += 1


@needs_etcd
@pytest.mark.long
@pytest.mark.timeout(300)
async def test_a_planted_difference_is_found(tmp_path):
    async with session(tmp_path, seed=1) as both:
        forgets_previous = patch.object(convert, "written", lambda header, _: keys.pb.PutResponse(header=header))
        with forgets_previous, pytest.raises(AssertionError, match=r"KV/(Put|Txn)"):
            await both.run(400)


def test_every_intended_difference_is_documented():
    page = (Path(__file__).parents[4] / "docs" / "reference" / "etcd.md").read_text()

    assert [each.name for each in INTENDED if f"\n| {each.name}" not in page] == []
