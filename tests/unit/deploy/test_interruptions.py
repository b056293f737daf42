"""Every operation on the hosts can be interrupted at each of its steps, and then be repeated."""

from itertools import count
from pathlib import Path

import pytest

from tests.unit.deploy.fake_hosts import NAMES, project

THREE = NAMES[:3]


def write(code):
    return lambda _: Path("code").write_text(code)


def deploy_second(operator):
    operator.deploy("second")


def lose_gamma(operator):
    operator.deploy("second")
    operator.world.switch("gamma", is_on=False)


def miss_a_release(operator):
    operator.world.switch("gamma", is_on=False)
    operator.deploy("second", "--without gamma")
    operator.world.switch("gamma", is_on=True)


def grow(operator):
    operator("scale 5 --hosts delta,epsilon")


def add_a_ca(operator):
    operator("certificates --add-ca")


OPERATIONS = {  # the preparation, the command, the hosts that serve afterwards, their code, and if writes may pause
    "found": (None, "up", THREE, "first", True),
    "upgrade": (write("second"), "upgrade", THREE, "second", False),
    "rollback": (deploy_second, "rollback", THREE, "first", False),
    "rollback without a host": (lose_gamma, "rollback --without gamma", THREE[:2], "first", True),
    "catch up": (miss_a_release, "up", THREE, "second", False),
    "replace a lost host": (lose_gamma, "replace gamma delta", (*THREE[:2], "delta"), "second", False),
    "replace a running host": (deploy_second, "replace gamma delta", (*THREE[:2], "delta"), "second", False),
    "restore": (deploy_second, "restore s3://bucket", THREE, "second", True),
    "restore without a host": (lose_gamma, "restore s3://bucket --without gamma", THREE[:2], "second", True),
    "scale up": (deploy_second, "scale 5 --hosts delta,epsilon", NAMES, "second", False),
    "scale down": (grow, "scale 3", THREE, "first", False),
    "add a CA": (deploy_second, "certificates --add-ca", THREE, "second", False),
    "drop a CA": (add_a_ca, "certificates --drop-old-ca", THREE, "first", False),
}


def each_interruption(operator, line, *, kills, stride=1):
    """Yield after the command was interrupted at its first step, at its second, and so on."""
    bring_back = operator.save()
    for step in count(1, stride):
        bring_back()
        operator.world.interrupt_at, operator.world.kills, operator.world.outages = step, kills, 0
        operator.attempt(line)
        if operator.world.steps < step:
            assert step > 1
            return
        operator.world.interrupt_at = None
        print(f"interrupted at step {step}")
        yield


def check_repetitions(operator, name, **options):
    prepare, line, hosts, code, may_pause = OPERATIONS[name]
    if prepare is not None:
        operator("up")
        prepare(operator)
    for _ in each_interruption(operator, line, **options):
        operator(line)

        assert operator.world.running() == dict.fromkeys(hosts, code)
        assert [[each["Name"] for each in operator.world.hosts[host].containers] for host in hosts] == [
            [f"/{project()}"]
        ] * len(hosts)
        assert may_pause or not operator.world.outages


@pytest.mark.long
@pytest.mark.parametrize("kills", [False, True], ids=["Ctrl-C", "kill"])
@pytest.mark.parametrize("name", OPERATIONS)
def test_a_repetition_finishes_the_operation(new_operator, name, kills):
    check_repetitions(new_operator, name, kills=kills)


@pytest.mark.long
@pytest.mark.parametrize("line", ["upgrade", "rollback"])
def test_an_interruption_after_the_last_container_says_to_repeat_the_command(operator, line, monkeypatch):
    def interrupt(_cluster):
        raise KeyboardInterrupt

    operator.deploy("second")
    Path("code").write_text("third")
    with monkeypatch.context() as patch:
        patch.setattr("replog.deploy.cluster.Cluster.update_helpers", interrupt)
        assert "Repeat the command" in operator.attempt(line).err

    assert "Finished release" in operator(line)


@pytest.mark.slow
def test_a_repetition_finishes_an_upgrade_at_some_steps(new_operator):
    check_repetitions(new_operator, "upgrade", kills=True, stride=13)


@pytest.mark.long
@pytest.mark.parametrize("kills", [False, True], ids=["Ctrl-C", "kill"])
@pytest.mark.parametrize("code", ["third", "crashes", "rejected"])
def test_a_rollback_cancels_an_interrupted_upgrade(operator, code, kills):
    operator.deploy("second")
    Path("code").write_text(code)
    for _ in each_interruption(operator, "upgrade", kills=kills):
        has_begun = any(operator.world.directory.glob("*/store/*/*/releases/000003.json"))
        operator("rollback")

        assert operator.world.running() == dict.fromkeys(THREE, "second" if has_begun else "first")
        assert not operator.world.outages


@pytest.mark.long
def test_no_later_command_deploys_a_rejected_image(operator):
    Path("code").write_text("rejected")
    for _ in each_interruption(operator, "upgrade", kills=True):
        operator.world.hosts["beta"].containers.clear()

        operator("up")
        operator("replace gamma delta")

        assert set(operator.world.running().values()) == {"first"}


@pytest.mark.long
def test_a_successor_that_has_never_run_does_not_replace_a_running_node(operator):
    host = operator.world.hosts["alpha"]
    (running,) = host.containers
    host.create(f"0123_{project()}", "first", labels=running["Config"]["Labels"])

    operator("up")

    assert host.containers == [running]


@pytest.mark.long
@pytest.mark.parametrize("label", ["oneoff=True", "project=other", "service=exporter"])
def test_other_containers_are_left_alone(operator, label):
    host, (key, value) = operator.world.hosts["gamma"], label.split("=")
    labels = host.container()["Config"]["Labels"] | {f"com.docker.compose.{key}": value}
    other = host.create(f"other_{project()}", "first", labels=labels)

    operator("replace gamma delta")

    assert host.containers == [other]


@pytest.mark.long
@pytest.mark.parametrize("line", ["upgrade", "restore s3://bucket"])
def test_no_node_stops_if_the_last_one_could_not_get_its_name(operator, line):
    host = operator.world.hosts["gamma"]
    host.container()["Name"] = f"/0123_{project()}"
    taken = host.create(project())
    Path("code").write_text("second")

    assert "node3 on gamma cannot get a new container, so no node was stopped" in operator.refusal(line)

    assert (operator.world.running(), operator.world.outages) == (dict.fromkeys(THREE, "first"), 0)
    host.containers.remove(taken)
    operator(line)


@pytest.mark.long
def test_a_lock_excludes_other_commands_from_any_host_while_its_container_runs(operator):
    host = operator.world.hosts["gamma"]
    host.set_running(left := host.create(f"{project()}-operation"))
    assert "another command is changing this cluster" in operator.refusal("up")

    left["State"]["Status"] = "exited"  # as after a power cut

    operator("up")


@pytest.mark.long
def test_a_command_that_has_lost_its_lock_stops_no_node(operator, monkeypatch):
    def lose_the_locks(*_, **__):
        for host in operator.world.hosts.values():
            host.containers = host.own_containers()

    monkeypatch.setattr("replog.deploy.upgrade.check_release", lose_the_locks)
    Path("code").write_text("second")

    assert "has lost its lock" in operator.refusal("upgrade")
    assert operator.world.running() == dict.fromkeys(THREE, "first")
