"""Commands on hosts where Compose was interrupted while it replaced a node's container."""

import json
import re
from contextlib import nullcontext
from itertools import count
from types import SimpleNamespace

import pytest

from replog.deploy import recovery, upgrade
from replog.deploy.cluster import THREE
from replog.deploy.host import Failure, Host, Result
from replog.deploy.hosts import checks, images
from replog.deploy.hosts.cluster import SeveralHosts
from replog.deploy.hosts.engine import Engine
from replog.deploy.hosts.station import Station
from tests.unit.deploy.test_hosts import LISTED

NAME = LISTED.project
STEPS = ("create", "stop", "remove", "rename", "start")
_NUMBERS = count(1)


class Daemon:
    """A host's Docker daemon, and what Compose 2 does with it."""

    def __init__(self):
        self.containers, self.release, self.interrupted_after, self.can_create = [], "old", None, True
        self.tags = {f"{NAME}-node:latest": "old"}
        self.set_running(self.create(NAME))

    def create(self, name, **labels):
        labels = {"project": NAME, "service": "node", "oneoff": "False"} | labels
        made = {
            "Id": f"{next(_NUMBERS):012}",
            "Name": f"/{name}",
            "Image": self.release,
            "RestartCount": 0,
            "State": {"Status": "created", "StartedAt": "0001-01-01T00:00:00Z"},
            "Config": {"Labels": {f"com.docker.compose.{key}": value for key, value in labels.items()}},
        }
        self.containers.insert(0, made)
        return made

    def set_running(self, container):
        container["State"] = {"Status": "running", "StartedAt": f"2026-01-01T00:00:00.{next(_NUMBERS):09}Z"}

    def summary(self):
        return [(each["Name"][1:], each["Image"], each["State"]["Status"]) for each in self.containers]

    def find(self, word):
        if not (found := [each for each in self.containers if word in (each["Id"], each["Name"][1:])]):
            raise Failure(f"No such container: {word}")
        return found[0]

    def matches(self, container, condition):
        kind, _, wanted = condition.partition("=")
        if kind == "label":
            return tuple(wanted.split("=")) in container["Config"]["Labels"].items()
        return re.search(wanted, container["Name"] if kind == "name" else container["State"]["Status"])

    def docker(self, *words):
        match words:
            case ["info", *_]:
                return json.dumps({"ID": str(id(self)), "Name": "", "OSType": "linux", "Architecture": "x86_64"})
            case ["ps", *_]:
                conditions = re.findall(r"--filter[ =](\S+)", " ".join(words))
                found = (each for each in self.containers if all(self.matches(each, one) for one in conditions))
                return "\n".join(each["Id"] for each in found)
            case ["container", "inspect", *names]:
                return json.dumps([*map(self.find, names)])
            case ["stop", *names]:
                for each in map(self.find, names):
                    each["State"]["Status"] = each["State"]["Status"].replace("running", "exited")
            case ["rm", *names]:
                for each in map(self.find, names):
                    assert each["State"]["Status"] != "running"
                    self.containers.remove(each)
            case ["rename", old, new]:
                if any(each["Name"] == f"/{new}" for each in self.containers):
                    raise Failure(f"the name {new} is already in use")
                self.find(old)["Name"] = f"/{new}"
            case ["exec", name, *_]:
                if self.find(name)["State"]["Status"] != "running":
                    raise Failure("not running")
            case ["volume", "ls", *_]:
                return f"{NAME}-data"
            case ["image", "ls" | "inspect", *_, name]:
                return self.tags.get(name, "")
            case ["image", "rm", name]:
                self.tags.pop(name, None)
            case ["tag", old, new]:
                self.tags[new] = self.tags.get(old, old)
            case ["compose", *_] if "up" in words:
                self.up()
            case ["compose", *_] if "run" in words and not self.can_create:
                raise Failure("no space left on device")
        return ""

    def up(self):
        own = [each for each in self.containers if self.matches(each, "label=com.docker.compose.oneoff=False")]
        kept, *surplus = own
        for each in surplus:
            self.docker("stop", each["Id"])
            self.docker("rm", each["Id"])
        if kept["Image"] == self.release:
            self.set_running(kept)
            return
        temporary = f"{kept['Id']}_{NAME}"
        actions = (
            lambda: self.create(temporary),
            lambda: self.docker("stop", kept["Id"]),
            lambda: self.docker("rm", kept["Id"]),
            lambda: self.docker("rename", temporary, NAME),
            lambda: self.set_running(self.find(NAME)),
        )
        for step, action in zip(STEPS, actions, strict=True):
            action()
            if step == self.interrupted_after:
                self.interrupted_after = None
                raise KeyboardInterrupt


@pytest.fixture
def daemons(monkeypatch, tmp_path):
    made = {node: Daemon() for node in THREE}
    at = {f"ssh://{LISTED.machines[node].ssh}": daemon for node, daemon in made.items()}

    def run(host, _, *words, **__):
        try:
            return Result(0, at[host._environment["DOCKER_HOST"]].docker(*words) if host._environment else "")
        except Failure:
            return Result(1, "")

    def output(engine, *words, **_):
        return at[engine.environment["DOCKER_HOST"]].docker(*words).encode()

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(Host, "run", run)
    monkeypatch.setattr(Engine, "output", output)
    monkeypatch.setattr("time.sleep", lambda _: None)
    monkeypatch.setattr(checks, "check_network", lambda *_: [])
    return made


@pytest.fixture
def cluster(daemons):
    """The hosts, without the steps that need a real node."""
    made = SeveralHosts(Host(), "replog compose", LISTED)
    connections = SimpleNamespace(open=lambda _: None, environment={})
    made.stations = {node: Station(LISTED, node, connections) for node in THREE}
    for step in ("claim", "equip", "check_started", "issue_certificates", "show_status"):
        setattr(made, step, lambda *_, **__: None)
    made.backup_source = nullcontext
    return made


def deploy(cluster, daemons):
    for daemon in daemons.values():
        daemon.release = "new"
    upgrade.upgrade(cluster, builds=False, checks=False)


@pytest.fixture(params=[(node, step) for node in ("node1", "node3") for step in STEPS], ids="-".join)
def interrupted(request, cluster, daemons):
    node, daemons[node].interrupted_after = request.param
    with pytest.raises(KeyboardInterrupt):
        deploy(cluster, daemons)
    return daemons[node]


def test_a_repetition_finishes_the_upgrade(cluster, daemons, interrupted):
    deploy(cluster, daemons)

    assert [each.summary() for each in daemons.values()] == [[(NAME, "new", "running")]] * 3


def test_every_container_of_the_nodes_is_stopped_and_removed(cluster, daemons, interrupted):
    interrupted.set_running(interrupted.containers[0])  # as Compose does in the next `up`

    cluster.stop(THREE)
    assert "running" not in str([each.summary() for each in daemons.values()])
    cluster.remove(THREE)
    assert [each.summary() for each in daemons.values()] == [[]] * 3


def test_a_node_that_runs_under_a_temporary_name_is_found_and_renamed(cluster, daemons):
    (container,) = daemons["node1"].containers
    container["Name"] = f"/0123_{NAME}"

    assert (cluster.is_ready("node1"), cluster.restart_count("node1")) == (True, "0")
    assert cluster.log_command("node1").endswith(f" logs 0123_{NAME}")
    cluster.start(["node1"], "--no-recreate")
    assert (daemons["node1"].containers, container["Name"]) == ([container], f"/{NAME}")


def test_a_successor_that_has_never_run_does_not_replace_a_running_node(cluster, daemons):
    (running,) = daemons["node1"].containers
    daemons["node1"].create(f"0123_{NAME}")

    cluster.start(["node1"], "--no-recreate")

    assert daemons["node1"].containers == [running]


@pytest.mark.parametrize("labels", [{"oneoff": "True"}, {"project": f"{NAME}-2"}, {"service": "exporter"}])
def test_other_containers_are_left_alone(cluster, daemons, labels):
    daemons["node1"].set_running(daemons["node1"].create(f"other_{NAME}", **labels))

    cluster.remove(THREE)

    assert daemons["node1"].summary() == [(f"other_{NAME}", "old", "running")]


@pytest.mark.parametrize("command", [deploy, lambda cluster, _: recovery.restore(cluster, ["s3://bucket"])])
@pytest.mark.parametrize("obstacle", ["a full disk", "a taken name"])
def test_no_node_stops_if_the_last_one_could_not_start_again(cluster, daemons, command, obstacle):
    if obstacle == "a full disk":
        daemons["node3"].can_create = False
    else:
        daemons["node3"].containers[0]["Name"] = f"/0123_{NAME}"
        daemons["node3"].create(NAME, oneoff="True")
    before = [each.summary() for each in daemons.values()]

    with pytest.raises(Failure, match=r"node3 on .* no node was stopped"):
        command(cluster, daemons)

    assert [each.summary() for each in daemons.values()] == before
    daemons["node3"].can_create = True
    del daemons["node3"].containers[:-1]
    deploy(cluster, daemons)
    assert daemons["node3"].summary() == [(NAME, "new", "running")]


@pytest.mark.parametrize("error", [Failure, KeyboardInterrupt])
def test_no_host_keeps_an_unchecked_image_if_another_cannot_take_it(cluster, daemons, monkeypatch, error):
    name, docker = cluster.station("node1").image, daemons["node3"].docker

    def copy(_host, _source, image, _stations):
        for daemon in daemons.values():
            daemon.tags[image] = "new"

    def failing(*words):
        if words[0] == "tag" and words[1].endswith("in-transit"):
            raise error("the connection is lost")
        return docker(*words)

    monkeypatch.setattr(images, "_copy", copy)
    daemons["node1"].tags["built"], daemons["node3"].docker = "new", failing

    with pytest.raises(error):
        images.distribute(Host(), cluster.station("node1").engine, "built", [*cluster.stations.values()])

    assert [each.tags[name] for each in daemons.values()] == ["old"] * 3
