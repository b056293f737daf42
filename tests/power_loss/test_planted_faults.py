"""The check fails if the nodes acknowledge writes that are not durable."""

import pytest

from tests.power_loss.disk import Survivors
from tests.power_loss.shim import PlantedFault
from tests.power_loss.traffic import LostWrites

pytestmark = [pytest.mark.long, pytest.mark.fault]


@pytest.mark.parametrize("fault", PlantedFault, ids=lambda fault: fault.name.lower())
@pytest.mark.parametrize("service", ["store", "sql"])
async def test_the_check_finds_the_writes_that_a_broken_sync_loses(start_trial, service, fault):
    # Without snapshots and rollovers, no other file reveals the loss and makes the nodes refuse.
    async with start_trial(service, segment_bytes_max=16 << 20, snapshot_entries=1_000_000) as trial:
        synced = set(trial.traffic.acknowledged)
        for shim in trial.rack.shims.values():
            shim.plant(fault)
        stays_down = await trial.cut_all_at_an_acknowledgement(Survivors.NOTHING)

        with pytest.raises(LostWrites) as failure:
            await trial.check_return(without=stays_down)

    lost = failure.value.keys
    vanished_log = b"".join(page.data for page in trial.rack.vanished if page.file.suffix == ".wal")
    assert [key for key in lost if key not in vanished_log] == []
    assert synced.isdisjoint(lost)
