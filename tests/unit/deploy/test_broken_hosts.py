"""One broken host blocks no operation, and gets the current release when it is back."""

from pathlib import Path

import pytest

from replog.deploy.host import Host
from tests.unit.deploy.fake_hosts import NAMES

pytestmark = pytest.mark.long

THREE = NAMES[:3]


def on_others(broken, code):
    return {name: code for name in THREE if name != broken}


@pytest.mark.parametrize("broken", ["alpha", "gamma"])
@pytest.mark.parametrize("faults", [["is_on"], ["has_disk", "has_good_data"], ["has_good_data"], ["takes_images"]])
def test_a_deployment_goes_on_without_the_host_that_the_user_names(operator, broken, faults):
    host = operator.world.hosts[broken]
    vars(host).update(dict.fromkeys(faults, False))
    Path("code").write_text("second")
    if broken == "alpha" and faults == ["takes_images"]:
        host.is_on = False  # it would build the image, so it needs no copy

    assert "--without" in operator.refusal("upgrade")
    assert on_others(broken, "first").items() <= operator.world.running().items()
    assert "tolerates no failure" in operator(f"upgrade --without {broken}")
    assert on_others(broken, "second").items() <= operator.world.running().items()

    vars(host).update(dict.fromkeys([*faults, "is_on"], True))
    Path("code").write_text("not deployed yet")
    operator("up")
    assert operator.world.running() == dict.fromkeys(THREE, "second")


def test_the_refusal_comes_before_the_build(operator):
    operator.world.switch("gamma", is_on=False)

    assert "go on with --without gamma" in operator.refusal("upgrade")
    assert (operator.world.builds, operator.world.outages) == (1, 0)


def test_five_hosts_need_no_option_for_one_that_is_down(operator):
    operator("scale 5 --hosts delta,epsilon")
    operator.world.switch("alpha", is_on=False)

    assert "node1 did not get this release" in operator.deploy("second")
    assert (operator.world.running(), operator.world.outages) == (dict.fromkeys(NAMES[1:], "second"), 0)


def test_a_node_whose_host_refuses_logins_still_counts_for_the_quorum(operator):
    operator.world.hosts["gamma"].accepts_logins = False

    operator.deploy("second")

    assert (operator.world.running(), operator.world.outages) == (on_others("gamma", "second") | {"gamma": "first"}, 0)


@pytest.mark.parametrize("line", ["upgrade", "rollback", "restore s3://bucket"])
def test_a_minority_of_the_hosts_changes_nothing(operator, line):
    operator.deploy("second")

    assert "needs a majority" in operator.refusal(f"{line} --without beta --without gamma")
    assert (operator.world.running(), operator.world.outages) == (dict.fromkeys(THREE, "second"), 0)


def test_a_release_that_stops_the_last_two_nodes_can_be_rolled_back(operator):
    operator.world.switch("gamma", is_on=False)
    Path("code").write_text("crashes")
    assert "replog compose rollback" in operator.refusal("upgrade --without gamma")
    assert operator.world.running() == {}

    operator("rollback")

    assert operator.world.running() == on_others("gamma", "first")


@pytest.mark.parametrize("line", ["up", "upgrade --no-build", "scale 3", "replace beta delta", "restore s3://bucket"])
def test_the_next_command_gives_a_returned_host_the_current_release(operator, line):
    operator.world.switch("alpha", is_on=False)
    Host().append("replog.env", "REPLOG_LOG_LEVEL=debug\n")
    operator.deploy("second", "--without alpha")
    operator.world.switch("alpha", is_on=True)

    operator(line)

    assert [*operator.world.running().values()] == ["second"] * 3
    assert set(operator.world.settings("REPLOG_LOG_LEVEL").values()) == {"debug"}


def test_a_returned_host_keeps_running_while_writes_need_it(operator):
    operator.world.hosts["gamma"].accepts_logins = False
    operator.deploy("second")
    operator.world.hosts["gamma"].accepts_logins = True
    operator.world.switch("alpha", is_on=False)

    assert "node3 still lacks release 2" in operator("replace alpha delta")
    assert operator.world.running() == {"beta": "second", "gamma": "first", "delta": "second"}
    operator("up")
    assert (operator.world.running()["gamma"], operator.world.outages) == ("second", 0)


@pytest.mark.parametrize("broken", ["alpha", "gamma"])
def test_a_host_that_has_missed_a_restore_gets_the_restored_data(operator, broken):
    former = operator.world.hosts[broken].history
    operator.world.switch(broken, is_on=False)
    assert "could answer stale reads" in operator.refusal("restore s3://bucket")
    Path("code").write_text("second")
    operator("build")

    operator(f"restore s3://bucket --without {broken}")
    operator.world.switch(broken, is_on=True)
    assert operator.world.running() == on_others(broken, "second")
    operator("up")

    assert operator.world.running() == dict.fromkeys(THREE, "second")
    assert operator.world.hosts[broken].history != former


@pytest.mark.parametrize("line", ["replace alpha delta", "history", "backup list s3://bucket"])
def test_a_failed_disk_on_the_first_host_blocks_no_other_command(operator, line):
    vars(operator.world.hosts["alpha"]).update(has_disk=False, has_good_data=False)

    assert "no space left on device" in operator(line)


def test_an_unknown_host_is_named(operator):
    assert "has no node or host gama. It has node1 on alpha" in operator.refusal("upgrade --without gama")


def test_the_fourth_host_returns_after_a_restore_but_not_after_its_retirement(operator):
    operator("scale 5 --hosts delta,epsilon")
    with_five = Path("replog-hosts.toml").read_text()
    operator("restore s3://bucket --without delta")

    operator("up")
    assert [*operator.world.running()] == [*NAMES]

    operator("scale 3")
    Path("replog-hosts.toml").write_text(with_five)
    for _ in range(2):
        assert "the cluster lacks node4, node5" in operator("up")
    assert [*operator.world.running()] == [*THREE]
