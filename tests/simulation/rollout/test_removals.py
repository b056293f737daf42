"""A release that removes a field can be rolled back, whenever a snapshot was requested."""

import asyncio

import pytest

from replog.errors import DiskFull, IncompatibleSchema, StateMachineFailed
from replog.replica.audit.trust import StateTrust
from replog.replica.rollout.coordinator import Rollout
from replog.replica.snapshots.coordinator import Snapshots
from replog.storage.data_directory import DiskStorage
from replog.testing.shell import run
from tests.simulation.rollout.programs import Release, changed
from tests.simulation.rollout.service import Service

pytestmark = pytest.mark.long
OLD = Release(can_cancel=True)


async def deploy_with_snapshots(service, new, names):
    """The requests arrive after the switch of the code, and before that of the schema."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Rollout, "_switch_schema", lambda *_: None)
        for name in names:
            await service.deploy(new, name)
            await asyncio.sleep(2)
        snapshots = asyncio.gather(*(service.nodes[name].take_snapshot() for name in names))
        await asyncio.sleep(1)
    await snapshots
    await service.ready()
    await service.order()


async def a_majority_is_killed_and_rolled_back(changes, *, together=False):
    new = changed(OLD, changes)
    async with Service(OLD) as service:
        await deploy_with_snapshots(service, new, upgraded := service.names[:2])
        fields = [f"Shop.orders[].{name}" for name in new.removed_fields]
        service._node_options["discard"] = [*fields, *(f"Shop.{name}" for name in new.removed_attributes)]
        if together:  # the cluster may pause until a node has the new code again
            for name in upgraded:
                service.kill(name)
            await service.deploy(OLD, *upgraded)
            await asyncio.sleep(10)
            await service.deploy(new, upgraded[0])
            await asyncio.sleep(10)
        for name in upgraded:
            service.kill(name)
            await service.roll(OLD, name)
            await service.order()
        await service.check()


@pytest.mark.parametrize("together", [False, True])
@pytest.mark.parametrize("changes", [["removed field"], ["removed attribute", "body"]])
def test_the_old_code_starts_and_every_acknowledged_value_stays(changes, together):
    run(a_majority_is_killed_and_rolled_back(changes, together=together), seed=1)


def test_the_scenario_finds_a_snapshot_between_the_switches(monkeypatch):
    monkeypatch.setattr(StateTrust, "is_removal_pending", False)
    with pytest.raises(IncompatibleSchema, match="the snapshot lacks"):
        run(a_majority_is_killed_and_rolled_back(["removed field"]), seed=1)


def test_a_canary_with_an_unchanged_code_version_still_takes_snapshots():
    async def main():
        async with Service(OLD, code_version="1") as service:
            await service.roll(changed(OLD, ["removed field"]), "n1")
            await service.order()
            canary = service.nodes["n1"]
            index = canary.status().snapshot_index
            await asyncio.wait_for(canary.take_snapshot(), 20)
            assert canary.status().snapshot_index > index

    run(main(), seed=1)


async def an_adopted_state_is_stored(count, changes):
    """No replay can be relied on to build that state again."""
    async with Service(OLD, count=count) as service:
        for _ in range(3):
            await service.order()
        await asyncio.sleep(3)
        crash_index = max(node.status().applied_index for node in service.nodes.values())
        for name in service.names:
            service.kill(name)
        await service.deploy(changed(OLD, changes), *service.names)
        await service.ready()
        await asyncio.sleep(30)
        return max(node.status().snapshot_index for node in service.nodes.values()) > crash_index


@pytest.mark.parametrize("count", [1, 3])
def test_a_state_that_is_adopted_after_a_crash_is_stored_once_the_schema_has_followed(count):
    assert run(an_adopted_state_is_stored(count, ["removed field"]), seed=1)


def fail_first_snapshots(monkeypatch, errors):
    """Returns the list of attempts."""
    write, attempts = DiskStorage.write_snapshot, []

    def write_or_fail(storage, meta, writer):
        attempts.append(meta.index)
        if errors:
            raise errors.pop()
        return write(storage, meta, writer)

    monkeypatch.setattr(DiskStorage, "write_snapshot", write_or_fail)
    return attempts


@pytest.mark.parametrize("is_mutant", [False, True])
def test_an_adopted_state_is_stored_although_the_disk_is_full_at_first(is_mutant, monkeypatch):
    fail_first_snapshots(monkeypatch, [DiskFull("no space") for _ in range(2)])
    if is_mutant:  # any failure ends the attempts
        monkeypatch.setattr(Snapshots, "_has_refused", lambda self, _: self.last_error is not None)
    assert run(an_adopted_state_is_stored(1, ["removed field"]), seed=1) != is_mutant


def test_a_state_machine_that_cannot_write_an_adopted_state_is_asked_once(monkeypatch):
    attempts = fail_first_snapshots(monkeypatch, [StateMachineFailed("snapshot", 1, "it wrote nothing")])
    assert not run(an_adopted_state_is_stored(1, ["removed field"]), seed=1)
    assert len(attempts) == 1
