"""Whenever the power fails, no acknowledged write is lost, and no node needs an operator."""

import time

import pytest

from tests.power_loss.disk import Survivors
from tests.power_loss.services import SERVICES
from tests.power_loss.trial import SNAPSHOT_ENTRIES, TRAILING_ENTRIES, Trial

pytestmark = [pytest.mark.long, pytest.mark.fault, pytest.mark.timeout(900)]

BUSY_DISK = {
    "segment_bytes_max": 128 << 10,
    "snapshot_entries": SNAPSHOT_ENTRIES,
    "trailing_entries": TRAILING_ENTRIES,
    "trailing_bytes": 0,
}
"""With these settings, a node takes a snapshot and begins a segment about every second."""
CUTS = (
    Trial.cut_all_at_an_acknowledgement,
    Trial.cut_all_while_a_follower_lags,
    Trial.cut_the_leader,
    Trial.cut_all_during_a_snapshot,
    Trial.cut_all_during_a_rollover,
    Trial.cut_all_during_an_election,
    Trial.cut_all_during_a_snapshot_install,
    Trial.cut_all_during_a_restart,
)
WITHOUT_HOLES = (Survivors.NOTHING, Survivors.METADATA, Survivors.FIRST_PAGES)


@pytest.mark.parametrize("service", SERVICES)
async def test_every_acknowledged_write_survives_every_cut(start_trial, random, service):
    """One cluster takes all cuts, so each also meets the files that the earlier ones have left."""
    async with start_trial(service, **BUSY_DISK) as trial:
        for cut in random.sample(CUTS, len(CUTS)):
            print(time.strftime("%X"), cut.__name__)
            stays_down = await cut(trial, random.choice(WITHOUT_HOLES))
            await trial.check_return(without=stays_down)
            await trial.await_all_nodes()

        # A hole in a log's tail may also be corruption, so the next election may need every node.
        await trial.cut_all_before_a_sync_of_the_log(Survivors.RANDOM_PAGES)
        await trial.check_return(without=None)
        await trial.check_every_node()

    assert any(page.file.suffix == ".wal" for page in trial.rack.vanished), "no cut has met an unsynced log"
