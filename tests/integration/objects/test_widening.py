"""An `int` that new code declares as a `float` stays an `int` until that schema takes effect."""

from dataclasses import make_dataclass
from typing import Literal

import pytest

import replog
from replog.cluster_version import NEWEST_VERSION, VERSION_5, VERSION_6
from replog.errors import IncompatibleSchema, UpgradePending
from replog.objects.binding import method_of
from replog.server.upgrade_check import check_directory, cluster_findings, trial_machine
from tests.integration.objects.test_check_verdicts import copy_directory, errors
from tests.integration.objects.test_evolution import virtual
from tests.integration.objects.test_refactorings import box
from tests.unit.objects.releases import Fleet

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("old_versions")]

LARGE = 2**53 + 1


def count(box, value):
    range(box.value + value)  # it takes only ints
    add(box, value)


def add(box, value):
    box.value += value


async def values(fleet):
    return [repr(each["Box"]["value"]) for each in await fleet.states()]


async def started(fleet):
    await fleet.advance(2)
    return fleet.nodes["n1"]


@pytest.mark.parametrize(
    ("new", "has_snapshots"),
    [
        pytest.param(box(float, 0, int, count), True, id="restored value"),
        pytest.param(box(float, 0.0, int, count), False, id="initial value"),
        pytest.param(box(float, 0, float, count), False, id="argument"),
    ],
)
@virtual
async def test_upgraded_nodes_apply_a_command_as_the_old_leader_does_and_can_be_rolled_back(new, has_snapshots):
    async with Fleet(old := box(int, 0, int, count)) as fleet:
        await (await started(fleet)).call(old().put, LARGE)
        await fleet.advance(1)
        leader = fleet.nodes[name := await fleet.leader()]
        others = [each for each in fleet.names if each != name]
        for each in others if has_snapshots else ():
            await fleet.nodes[each].take_snapshot()
        await fleet.deploy(new, *others)
        await leader.call(old().put, 2)

        assert await values(fleet) == [repr(LARGE + 2)] * 3
        assert not any(node.status().divergences for node in fleet.nodes.values())

        for each in others:
            await fleet.nodes[each].take_snapshot()
        await fleet.deploy(old, *others)
        assert await values(fleet) == [repr(LARGE + 2)] * 3


@virtual
async def test_old_code_reads_the_snapshot_of_a_node_that_has_stored_a_whole_float():
    async with Fleet(old := box(int, 0, int, add), count=2) as fleet:
        await fleet.advance(2)
        await fleet.deploy(box(float, 0, int, lambda box, value: add(box, 1.0 * value)), "n2")
        await fleet.nodes["n1"].call(old().put, 3)
        await fleet.advance(1)
        await fleet.nodes["n2"].take_snapshot()
        await fleet.deploy(old, "n2")

        assert await values(fleet) == ["3"] * 2


@virtual
async def test_a_whole_float_is_not_sent_as_an_int_while_old_code_runs():
    async with Fleet(box(int, 0, int, add), count=2) as fleet:
        await fleet.advance(2)
        await fleet.deploy(new := box(float, 0, float, add), "n2")
        await fleet.nodes["n2"].call(new().put, 5)
        with pytest.raises(UpgradePending):
            await fleet.nodes["n2"].call(new().put, 5.0)

        assert await values(fleet) == ["5"] * 2


def parcel(hint, name="weight"):
    cls = make_dataclass("Parcel", [(name, hint), ("price", float)])
    return cls if name == "weight" else replog.renamed_from(**{name: "weight"})(cls)


OldParcel, NewParcel = parcel(int), parcel(float, "mass")


@pytest.mark.parametrize(
    ("old", "new", "value", "before", "after"),
    [
        (list[int], list[float], [3, LARGE], [3, LARGE], [3.0, LARGE]),
        (dict[int, int | None], dict[float, float | None], {1: 2, 3: None}, {1: 2, 3: None}, {1.0: 2.0, 3.0: None}),
        (list[int | float], list[float], [1, 2.0], [1, 2.0], [1.0, 2.0]),
        (list[int], list[float], (1, 2), (1, 2), (1.0, 2.0)),
        (Literal[1, 2], float, 2, 2, 2.0),
        (OldParcel, NewParcel, OldParcel(1, 2.0), NewParcel(1, 2.0), NewParcel(1.0, 2.0)),
    ],
)
@virtual
async def test_ints_become_floats_at_one_index_unless_that_would_round_them(old, new, value, before, after):
    def holding(hint, stored):
        return box(hint | None, None, str, lambda box, _: setattr(box, "value", stored))

    async with Fleet(first := holding(old, value), count=2) as fleet:
        await (await started(fleet)).call(first().put, "")
        await fleet.advance(1)
        await fleet.nodes["n2"].take_snapshot()
        await fleet.deploy(holding(new, before), "n2")
        assert repr(fleet.nodes["n2"].state_machine.own_objects[0].value) == repr(before)

        await fleet.deploy(holding(new, before), "n1")
        assert await values(fleet) == [repr(after)] * 2


@virtual
async def test_version_6_restores_floats_as_its_release_does_until_version_7_takes_effect(old_versions):
    async with Fleet(old := box(int, 0, int, add), count=2, cluster_version_max=VERSION_6) as fleet:
        await (await started(fleet)).call(old().put, 3)
        await fleet.advance(1)
        await fleet.nodes["n2"].take_snapshot()
        await fleet.deploy(new := box(float, 0, int, add), "n2")
        assert fleet.nodes["n2"].state_machine.own_objects[0].value.hex() == (3.0).hex()

        old_versions.add("n1")  # it keeps its peer, as 0.18.0 would, and so leads with the old class
        fleet._node_options["cluster_version_max"] = NEWEST_VERSION
        await fleet.deploy(old, "n1")
        await fleet.deploy(new, "n2")
        assert await values(fleet) == ["3"] * 2


@pytest.mark.parametrize("has_snapshot", [False, True])
@pytest.mark.parametrize(("version", "value"), [(VERSION_6, LARGE), (VERSION_6, LARGE - 1), (NEWEST_VERSION, LARGE)])
@virtual
async def test_the_check_fails_if_an_int_would_be_rounded(version, value, has_snapshot, tmp_path):
    async with Fleet(old := box(int, 0, int, add), count=1, cluster_version_max=version) as fleet:
        await (node := await started(fleet)).call(old().put, value)
        if has_snapshot:
            await node.take_snapshot()
        new, directory = box(float, 0, int, add), copy_directory(fleet.disks["n1"], tmp_path)

        found = errors(check_directory(trial_machine(new()), directory))
        assert ["Box.value" in each for each in found] == [True] * ((version, value) == (VERSION_6, LARGE))
        assert len(cluster_findings(trial_machine(new()), node.state_machine.versions)) == (version == VERSION_6)


@virtual
async def test_the_check_fails_if_a_replay_without_a_record_may_have_rounded(tmp_path):
    async with Fleet(old := box(int, 0, int, add), count=1, cluster_version_max=VERSION_5) as fleet:
        await (await started(fleet)).call(old().put, LARGE)
        directory = copy_directory(fleet.disks["n1"], tmp_path)
    (tmp_path / "outcomes").unlink()  # the release of that version wrote none

    assert "Box.value" in errors(check_directory(trial_machine(box(float, 0.0, int, add)()), directory))[0]


@pytest.mark.parametrize(("version", "is_plain"), [(VERSION_6, False), (NEWEST_VERSION, True)])
@virtual
async def test_a_logged_argument_that_would_be_rounded_is_refused_at_the_start(version, is_plain):
    """A node that stopped only afterwards would let a rolling upgrade continue to the next one."""
    async with Fleet(old := box(int, 0, int, add), count=2, cluster_version_max=version) as fleet:
        method = method_of(old().put)
        await (await started(fleet)).propose((method.encode if is_plain else method.encode_exact)(LARGE))
        await fleet.advance(1)

        with pytest.raises(IncompatibleSchema, match=r"Box.put\(\).value"):
            await fleet.deploy(box(float, 0, float, add), "n2")

        await fleet.deploy(old, "n2")
        assert await values(fleet) == [repr(LARGE)] * 2
