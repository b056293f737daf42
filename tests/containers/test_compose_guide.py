"""The commands of cluster/README.md, mostly under load and on an earlier release's volumes."""

import json
import re
import shutil
from datetime import UTC, datetime
from functools import partial

import pytest

from tests import ROOT
from tests.containers import images
from tests.containers.compose import FILE, FIVE, NODES, Compose, wait_for
from tests.containers.guide import CHECKOUT_GUIDE, DEPLOYMENT_REFERENCE, Load, commands, refusal

pytestmark = [pytest.mark.containers, pytest.mark.exhaustive, pytest.mark.timeout(1800)]

EARLIER_IMAGE = f"replog-node:{images.EARLIER}"


@pytest.fixture(scope="module")
def earlier_image(built, tmp_path_factory):
    images.build_earlier(tmp_path_factory.mktemp("earlier"), "replog-node", EARLIER_IMAGE)
    yield EARLIER_IMAGE
    images.run("docker", "image", "rm", EARLIER_IMAGE)


@pytest.fixture
def project(earlier_image, tmp_path_factory):
    project = Compose(tmp_path_factory.mktemp("guide"), {})
    images.extract_earlier(project.directory, FILE, "cluster/compose*")
    project.override(NODES, image=earlier_image)
    try:
        project("up", "--detach", "--no-build")
        project.wait_healthy(*NODES)
        follow(project, "A client certificate", page=DEPLOYMENT_REFERENCE)
        yield project
    finally:
        print(project("logs", "--tail", "20"))
        project.remove()


@pytest.fixture
def load(project):
    """It has been writing since before the upgrade."""
    with Load(project.addresses, project.directory / "me") as load:
        project("down")
        copy_this_release(project)
        start(project)
        yield load


@pytest.fixture
def new_project(built, tmp_path_factory):
    project = Compose(tmp_path_factory.mktemp("new"), {})
    copy_this_release(project)
    yield project
    project.remove()


def copy_this_release(project):
    (project.directory / "cluster").mkdir(exist_ok=True)
    for path in (ROOT / FILE, *ROOT.glob("cluster/compose*")):
        shutil.copy(path, project.directory / path.relative_to(ROOT))
    (project.directory / "replog").symlink_to(ROOT / "replog")
    project.override(FIVE)


def start(project):
    project.shell("echo REPLOG_IMAGE=replog-node >>.env")  # it is built already
    follow(project, "Docker Compose", {"--build": "--no-build"})
    project.wait_healthy(*NODES)


def follow(project, heading, replacements=None, page=CHECKOUT_GUIDE):
    return project.shell(commands(page, heading, replacements))


def check(project, load, nodes=NODES):
    """Exactly `nodes` vote, take writes and have all earlier ones. Returns their history."""

    def history():
        status = json.loads(project.replog("node1", "status", "--json"))
        found = {node["history_id"] for node in status["nodes"]}
        assert (status["voters"], status["learners"], len(found)) == (list(nodes), [], 1), status
        return found.pop()

    load.wait_for_writes()
    with load.paused():
        wait_for(lambda: load.is_on_every_node(project.addresses[: len(nodes)]))
    return wait_for(history, bool)


def lose_volumes(project, *nodes):
    project.kill(*nodes)
    project("--profile", "five", "rm", "--force", *nodes)
    images.run("docker", "volume", "rm", *(f"{project.name}_{node}" for node in nodes))


def test_scaling_rotating_and_moving_keep_the_history(project, load, tmp_path):
    founded = check(project, load)
    started = [project.container(node)["StartedAt"] for node in NODES]

    follow(project, "Adding two nodes")
    assert check(project, load, FIVE) == founded
    project.replog("node1", "transfer-leader", "node5")
    follow(project, "Removing them")
    assert check(project, load) == founded
    assert not project("--profile", "five", "ps", "--all", "--quiet", "node4", "node5").strip()

    former = shutil.copytree(project.directory / "me", tmp_path / "former")
    for _ in range(3):
        follow(project, "Rotating the CA under Compose", page=DEPLOYMENT_REFERENCE)
        load.wait_for_writes()
        follow(project, "A client certificate", page=DEPLOYMENT_REFERENCE)
    shutil.copy(project.directory / "me/ca.crt", former)  # so that it is the node that refuses
    assert "certificate" in refusal(project.addresses[0], former, "kv", "put", "former", "CA")
    follow(project, "Adding two nodes")  # they were down during the rotation
    assert [project.container(node)["StartedAt"] for node in NODES] == started

    follow(project, "Growing a volume", {"/mnt/large": str(tmp_path)})
    project.wait_healthy("node1")
    images.run("docker", "volume", "rm", f"{project.name}_node1")
    assert check(project, load, FIVE) == founded


def test_a_restore_undoes_only_the_later_writes(project, load):
    follow(project, "Continuous backup", {"upgrade": "upgrade --no-build"})
    founded = check(project, load)
    started = project.container("node1")["StartedAt"]
    wait_for(lambda: project.shell("cluster/compose.sh restore /backups --dry-run"))
    for command, cause in (("restore /nowhere", "/nowhere: "), ("recover node1 --yes", "has a leader")):
        with pytest.raises(AssertionError, match=cause):
            project.shell(f"cluster/compose.sh {command}")
    assert project.container("node1")["StartedAt"] == started

    with load.paused():
        assert project.replog("node1", "status")  # the backup's times can be slightly late
        moment = datetime.now(UTC).isoformat()
        project.replog("node1", "kv", "put", "mistake", "1")
        wait_for(lambda: project.replog("node1", "backup", "log", "/backups", "--grep", "mistake"), bool)
        follow(project, "Restoring a backup", {"2026-03-01T14:30:00Z": moment})

    assert check(project, load) != founded


@pytest.mark.parametrize(("nodes", "survivor", "lost"), [(NODES, "node2", ("node1", "node3")), (FIVE, "node4", NODES)])
def test_the_cluster_continues_from_one_survivor(project, load, nodes, survivor, lost):
    project.shell(f"cluster/compose.sh scale {len(nodes)}")
    founded = check(project, load, nodes)
    with load.paused():  # a recovery loses what the survivor lacks
        wait_for(lambda: load.is_on_every_node(project.addresses[: len(nodes)]))
        lose_volumes(project, *lost)
    with pytest.raises(AssertionError, match="nothing was changed"):
        project.shell("cluster/compose.sh scale 3")
    with pytest.raises(AssertionError, match="data directory"):
        project.shell(f"cluster/compose.sh recover {lost[0]} --yes")

    follow(project, "Recovering from quorum loss", {"node2": survivor})

    assert check(project, load, nodes) != founded


@pytest.mark.parametrize(
    "before",
    ["echo REPLOG_NODES=5 >.env", "docker compose --profile five down"],
    ids=["with containers", "only volumes"],
)
def test_the_data_of_all_nodes_is_deleted_with_their_ca(new_project, before):
    def volumes():
        names = images.run("docker", "volume", "ls", "--quiet", f"--filter=name={new_project.name}_")
        return re.findall(r"_(node.*|authority)", names)

    for services in (["certificates"], FIVE):  # together, Compose 1 would wait for the first to finish
        new_project("--profile", "five", "up", "--no-start", "--no-build", "--no-deps", *services)
    new_project.shell(before)
    assert "node5" in volumes()

    new_project("--profile", "patroni", "down", "--volumes")  # which would override COMPOSE_PROFILES

    assert volumes() == []


def test_no_node_starts_halfway_through_a_restore(new_project, tmp_path):
    start(project := new_project)
    project.replog("node1", "kv", "put", "kept", "yes")
    project.replog("node1", "backup", "create", "/backups/one.rbk")
    restore = "cluster/compose.sh restore /backups/one.rbk"
    # Ends the script when all nodes are empty.
    for name in filter(shutil.which, ("docker", "docker-compose")):
        failing = f'case "$*" in *--initial-members*) exit 1 ;; esac; exec {shutil.which(name)} "$@"'
        (tmp_path / name).write_text(f"#!/bin/sh\n{failing}\n")
        (tmp_path / name).chmod(0o700)
    with pytest.raises(AssertionError, match="unfinished"):
        project.shell(f"PATH={tmp_path}:$PATH {restore}")

    with pytest.raises(AssertionError, match=r"exit code 1"):
        project("up", "--detach", "--no-build")
    assert "unfinished" in project("logs", "certificates")
    project("up", "--detach", "--no-build", "--no-deps", *NODES)
    for node in NODES:
        wait_for(partial(project, "logs", "--tail", "3", node), lambda log: "tls.key" in log)

    project.shell(restore)
    project("up", "--detach", "--no-build")
    assert project.replog("node3", "kv", "get", "kept") == "yes"


def test_a_lost_ca_is_replaced_only_on_request(new_project):
    start(new_project)
    new_project.replog("node1", "kv", "put", "kept", "yes")
    new_project("rm", "--force", "certificates")
    images.run("docker", "volume", "rm", f"{new_project.name}_authority")
    with pytest.raises(AssertionError, match="exit code 1"):
        new_project("up", "--detach", "--no-build")

    follow(new_project, "A lost CA", {"replog compose": "cluster/compose.sh"}, page=DEPLOYMENT_REFERENCE)

    assert wait_for(lambda: new_project.replog("node3", "kv", "get", "kept")) == "yes"
