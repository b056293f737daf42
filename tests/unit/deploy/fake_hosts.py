"""Hosts with a fake Docker and fake nodes, on which the real `replog compose` runs.

Volumes are directories, and the scripts that the commands send run in a real shell. An image is
its content, which a build reads from the file `code`: `crashes` never starts, and the check against
the data rejects `rejected`. With `bad web`, the application is unhealthy. Every change is a step at
which a command can be interrupted.
"""

import io
import json
import re
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext
from functools import cache
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import yaml

from replog.cluster_version import NEWEST_VERSION
from replog.deploy import env_file
from replog.deploy.containers import DATA
from replog.deploy.engine import Engine
from replog.deploy.host import Failure, Host, Result
from replog.deploy.hosts import checks, images, inventory, ssh
from replog.objects.evolution import remedies

NAMES = ("alpha", "beta", "gamma", "delta", "epsilon")
_NUMBERS = count(1)
_CHANGES = re.compile(r"\b(mv|rm|touch|-delete)\b")


@cache
def as_json(text):
    return json.dumps(yaml.safe_load(text))


class World:
    def __init__(self, directory):
        self.directory = directory
        self.hosts = {name: Daemon(self, name) for name in (*NAMES, "zeta")}
        self.histories = {}
        """For each history, the address of each member, and the set of voters."""
        self.steps, self.interrupt_at, self.kills, self.is_dead = 0, None, False, False
        self.builds = self.outages = 0
        self.had_leader, self.rejected = False, "rejected"
        self.version, self.newest_versions = NEWEST_VERSION, {}
        """The cluster version in force, and the newest one of each image with an older replog."""
        self.lacking = None
        """The image that lacks a stored attribute, until all nodes have run it with `discard`."""
        self.started = []
        """The host, the service and the image of each container that has started."""

    @contextmanager
    def step(self):
        """A command can be interrupted before a change, and before it has learnt the outcome."""
        self._tick()
        yield
        self.settle()
        self._tick()

    def _tick(self):
        self.steps += 1
        if self.steps == self.interrupt_at:
            self.is_dead = self.kills
            raise KeyboardInterrupt

    def settle(self):
        """Empty members copy the state and become voters, as long as their history has a leader."""
        led = [history for history in self.histories if self.has_leader(history)]
        ports = [next(iter(self.histories[each]["members"].values())).partition(":")[2] for each in led]
        assert len(set(ports)) == len(ports), "two histories of one cluster serve at once"
        for history in led:
            for node, address in self.histories[history]["members"].items():
                host = self.hosts[address.partition(":")[0]]
                if host.node() == node and host.history in (None, history):
                    host.history = history
                    self.histories[history]["voters"].add(node)
        nodes = [host for host in self.hosts.values() if host.container()]
        if all(each.container()["Image"] == self.lacking and "REPLOG_DISCARD" in each.variables() for each in nodes):
            self.lacking = None
        self.outages += self.had_leader and not led
        self.had_leader = bool(led)

    def answering(self, history):
        members = self.histories[history]["members"].items()
        hosts = {node: self.hosts[address.partition(":")[0]] for node, address in members}
        return {node for node, host in hosts.items() if (host.node(), host.history) == (node, history)}

    def has_leader(self, history):
        voters = self.histories[history]["voters"]
        return 2 * len(voters & self.answering(history)) > len(voters)

    def found(self, host, member):
        node, _, address = member.partition("=")
        assert host.history is None, "a history began on other data"
        host.history = f"history-{next(_NUMBERS)}"
        self.histories[host.history] = {"members": {node: address}, "voters": {node}}

    def running(self):
        """Return the image of each host whose node serves."""
        return {name: host.container()["Image"] for name, host in self.hosts.items() if host.is_ready()}

    def settings(self, name):
        """Return a variable of each node that serves."""
        return {host: self.hosts[host].variables().get(name) for host in self.running()}

    def applications(self, service="web"):
        """Return the image of each host on which a service runs."""
        return {name: found["Image"] for name, host in self.hosts.items() if (found := host.container(service))}

    def switch(self, name, *, is_on):
        self.hosts[name].is_on = is_on
        self.settle()


class Daemon:
    def __init__(self, world, name):
        self.world, self.name = world, name
        self.containers, self.tags, self.volumes = [], {}, set()
        self.is_on, self.has_disk, self.takes_images, self.accepts_logins, self.has_good_data = (True,) * 5

    @property
    def root(self):
        return self.world.directory / self.name

    @property
    def history(self):
        return path.read_text() if (path := self.root / "data/hard_state").exists() else None

    @history.setter
    def history(self, history):
        (self.root / "data/hard_state").write_text(history)

    # -- The node ---------------------------------------------------------------------------------

    def own_containers(self, service="node"):
        labels = [f"label=com.docker.compose.{each}" for each in ("oneoff=False", f"service={service}")]
        return [each for each in self.containers if all(self.matches(each, label) for label in labels)]

    def container(self, service="node"):
        return next((each for each in self.own_containers(service) if each["State"]["Status"] == "running"), None)

    def variables(self, service="node"):
        return dict(each.split("=", 1) for each in self.container(service)["Config"]["Env"])

    def node(self):
        """Return the id of the node whose process runs here."""
        if not (self.is_on and self.has_good_data and self.container()) or self.container()["Image"] == "crashes":
            return None
        if self.container()["Image"] == self.world.lacking and "REPLOG_DISCARD" not in self.variables():
            return None
        node = self.variables()["REPLOG_NODE_ID"]
        return node if (self.root / f"store/certificates/{node}/tls.key").exists() else None

    def is_ready(self):
        history = self.history if self.node() else None
        return bool(history) and self.world.has_leader(history) and self.node() in self.world.answering(history)

    def execute(self, words):
        text = " ".join(words)
        if "backup list" in text:
            return self.list_backups(self.variables())
        if not self.is_ready():
            raise Failure("no leader")
        cluster = self.world.histories[self.history]
        members, voters = cluster["members"], cluster["voters"]
        match words:
            case [*_, "member", "add-learner", node, address]:
                with self.world.step():
                    members[node] = address
            case [*_, "member", "remove", node]:
                with self.world.step():
                    del members[node]
                    voters.discard(node)
            case [*_, "member", "set", listed]:
                with self.world.step():
                    cluster["members"] = dict(each.split("=") for each in listed.split(","))
                    voters.intersection_update(cluster["members"])
        rows = [{"node": node, "address": address} for node, address in members.items()]
        spare = len(voters & self.world.answering(self.history)) - len(voters) // 2 - 1
        listed = {"voters": sorted(voters), "learners": sorted(members.keys() - voters), "nodes": rows}
        return json.dumps(listed | {"failures_tolerated": spare})

    def list_backups(self, variables):
        location = variables.get("REPLOG_BACKUP_TO", "")
        if location and variables.get("AWS_SECRET_ACCESS_KEY") == "stale":
            raise Failure(f"{location}\nSignatureDoesNotMatch")
        return location

    # -- Docker -----------------------------------------------------------------------------------

    def create(self, name, image="", variables=(), labels=()):
        if not self.has_disk:
            raise Failure("no space left on device")
        if any(each["Name"] == f"/{name}" for each in self.containers):
            raise Failure(f"the name {name} is already in use")
        made = {
            "Id": f"{next(_NUMBERS):012}",
            "Name": f"/{name}",
            "Image": image,
            "Created": f"2030-01-01T00:00:00.{next(_NUMBERS):09}Z",
            "RestartCount": 0,
            "State": {"Status": "created", "StartedAt": "0001-01-01T00:00:00Z"},
            "Config": {"Image": "", "Labels": dict(labels), "Env": [f"{key}={value}" for key, value in variables]},
        }
        self.containers.insert(0, made)
        return made

    def set_running(self, container):
        assert container["Image"] != self.world.rejected, "a node got an image that has not passed the check"
        container["State"] = {"Status": "running", "StartedAt": f"2030-01-01T00:00:00.{next(_NUMBERS):09}Z"}

    def find(self, word):
        if not (found := [each for each in self.containers if word in (each["Id"], each["Name"][1:])]):
            raise Failure(f"No such container: {word}")
        return found[0]

    def matches(self, container, condition):
        kind, _, wanted = condition.partition("=")
        if kind == "label":
            return tuple(wanted.split("=")) in container["Config"]["Labels"].items()
        return re.search(wanted, container["Name"] if kind == "name" else container["State"]["Status"])

    def image(self, name):
        if (found := self.tags.get(name, name)) not in (
            *self.tags.values(),
            *(each["Image"] for each in self.containers),
        ):
            raise Failure(f"No such image: {name}")
        return found

    def inspect(self, container):
        """Each look finds one more restart, or one more failed probe, of a container that fails."""
        if container["State"]["Status"] != "running":
            return container
        if container in self.own_containers():
            container["RestartCount"] += self.node() is None
        else:
            fails = container["Image"] == "bad web" or "bad nodes" in self.world.running().values()
            streak = container["State"].get("Health", {}).get("FailingStreak", 0) + 1 if fails else 0
            status = "unhealthy" if streak > 2 else "starting" if fails else "healthy"
            container["State"]["Health"] = {"Status": status, "FailingStreak": streak, "Log": [{"Output": "500\n"}]}
        return container

    def docker(self, words, environment, given=b""):
        if self.world.is_dead:
            raise KeyboardInterrupt
        if not self.is_on:
            raise Failure("the connection is lost")
        match words:
            case ["info", *_]:
                return json.dumps({"ID": self.name, "Name": "", "OSType": "linux", "Architecture": "x86_64"})
            case ["ps", *_]:
                conditions = re.findall(r"--filter[ =](\S+)", " ".join(words))
                found = (each for each in self.containers if all(self.matches(each, one) for one in conditions))
                return "\n".join(each["Id"] for each in found)
            case ["container", "inspect", *names]:
                return json.dumps([self.inspect(self.find(name)) for name in names])
            case ["exec", _, *command]:
                return self.execute(command)
            case ["volume", "ls", "--quiet"]:
                return "\n".join(self.volumes)
            case ["image", "ls", "--format", _, repository]:
                return "\n".join(name.partition(":")[2] for name in self.tags if name.startswith(f"{repository}:"))
            case ["image", "ls", *_, name]:
                return self.tags.get(name, "")
            case ["image", "inspect", name]:
                return json.dumps([{"RootFS": {"Layers": [self.image(name)]}, "Config": {}}])
            case ["run", *options, image, "-euc", script]:
                self.image(image)
                return self.shell(re.search(r":/store/certificates/([\w-]+)", " ".join(options))[1], script, given)
            case ["compose", *_]:
                return self.compose(words, environment)
            case ["logs", *_, name]:
                return f"2030-01-01T00:00:00.{name}Z this is {self.find(name)['Image']}\n"
            case ["volume", "ls", *_]:
                return ""
        with self.world.step():
            return self.change(words)

    def change(self, words):
        match words:
            case ["stop", *names]:
                for each in map(self.find, names):
                    each["State"]["Status"] = each["State"]["Status"].replace("running", "exited")
            case ["rm", *names]:
                for each in map(self.find, names):
                    if each["State"]["Status"] == "running":
                        raise Failure("cannot remove a running container")
                    self.containers.remove(each)
            case ["rename", old, new]:
                if any(each["Name"] == f"/{new}" for each in self.containers):
                    raise Failure(f"the name {new} is already in use")
                self.find(old)["Name"] = f"/{new}"
            case ["volume", "create", *_, name]:
                self.volumes.add(name)
                (self.root / "data").mkdir(parents=True, exist_ok=True)
            case ["image", "rm", name]:
                self.tags.pop(name, None)
            case ["tag", old, new]:
                self.tags[new] = self.image(old)
            case _:
                raise AssertionError(words)
        return ""

    def shell(self, node, script, given):
        if not self.has_disk:
            raise Failure("no space left on device")
        (self.root / f"store/certificates/{node}").mkdir(parents=True, exist_ok=True)
        local = script.replace("/store/", f"{self.root}/store/").replace(DATA, f"{self.root}/data")
        command = ("sh", "-euc", f"chown() {{ :; }}; sync() {{ :; }}; {local}")
        if not _CHANGES.search(script):
            return subprocess.run(command, capture_output=True, check=True).stdout
        with self.world.step():
            return subprocess.run(command, input=given, capture_output=True, check=True).stdout

    # -- Compose ----------------------------------------------------------------------------------

    def compose(self, words, environment):
        if "build" in words:
            self.world.builds += 1
            if not (code := Path("code").read_text().strip()):
                raise Failure("the build has failed")
            with self.world.step():
                self.tags[environment["REPLOG_IMAGE"]] = code
            return ""
        project, services = environment["HOSTS_PROJECT"], {}
        for path in (words[at + 1] for at, word in enumerate(words) if word == "--file"):
            text = re.sub(r"\$\{(\w+).*?\}", lambda found: environment[found[1]], as_json(Path(path).read_text()))
            for name, service in json.loads(text)["services"].items():
                former = services.get(name, {})
                services[name] = (
                    former | service | {"environment": former.get("environment", {}) | service.get("environment", {})}
                )
        if "config" in words:
            return json.dumps({"services": services})
        image = self.image(f"{project}-node:latest")
        if not self.has_disk or f"{project}-data" not in self.volumes:
            raise Failure("cannot create a container")

        def variables_of(name):
            texts = (Path(each).read_text() for each in services[name]["env_file"])
            return env_file.parse("\n".join(texts)) | services[name]["environment"]

        if "run" in words:
            return self.run_once(words[words.index("node") + 1 :], image, variables_of("node"))
        for name in filter(services.__contains__, words[words.index("up") :]):
            labels = {"project": project, "service": name, "oneoff": "False"}
            labels = {f"com.docker.compose.{key}": value for key, value in labels.items()}
            labels |= services[name].get("labels", {})
            self.up(services[name], image, variables_of(name), labels, may_recreate="--no-recreate" not in words)
        return ""

    def run_once(self, words, image, variables):
        match words:
            case ["-euc", _, "check", "yes", *_] if image == self.world.rejected:
                raise Failure("the code cannot read the data")
            case ["-euc", _, "check", "yes", *_]:
                paths = dict.fromkeys(filter(None, variables.get("REPLOG_DISCARD", "").split(",")), "")
                notes = [f"note: {remedies.unknown_discard(each)}" for each in paths if each != "Shop.promos"]
                if image == self.world.lacking and "Shop.promos" not in paths:
                    raise Failure("\n".join([*notes, *remedies.with_setting([remedies.missing("Shop.promos")], paths)]))
                return "\n".join(notes)
            case ["-c", script] if "FormatUnknown" in script:
                newest = self.world.newest_versions.get(image, NEWEST_VERSION)
                return f"{self.world.version} {newest}\n" if newest < self.world.version else ""
            case ["-c", script] if "backup list" in script:
                return self.list_backups(variables)
            case ["-euc", _, "found", member] | ["backup", "restore", _, "--initial-members", member, *_]:
                with self.world.step():
                    self.world.found(self, member)
            case ["reset", *_]:
                assert self.node() is None, "a running node was reset"
                with self.world.step():
                    (self.root / "data/hard_state").unlink(missing_ok=True)
            case ["!", "-e", _] if self.history:
                raise Failure("it has data")
        return ""

    def up(self, definition, image, variables, labels, *, may_recreate):
        """Compose 2 replaces a container in five steps. Of two, it keeps the newer one."""
        service = labels["com.docker.compose.service"]
        name = definition.get("container_name", service)
        former, *surplus = self.own_containers(service) or [None]
        for each in surplus:
            self.docker(["stop", each["Id"]], {})
            self.docker(["rm", each["Id"]], {})
        wanted = sorted(f"{key}={value}" for key, value in variables.items())
        kept = former
        if former is None or (may_recreate and (former["Image"], sorted(former["Config"]["Env"])) != (image, wanted)):
            with self.world.step():
                kept = self.create(f"{former['Id']}_{name}" if former else name, image, variables.items(), labels)
                kept["Config"]["Image"] = definition["image"]
                mounts = (each.split(":") for each in definition.get("volumes", ()))
                kept["Mounts"] = [{"Source": source, "Destination": target} for source, target, *_ in mounts]
            if former is not None:
                for words in (["stop", former["Id"]], ["rm", former["Id"]], ["rename", kept["Id"], name]):
                    self.docker(words, {})
        if kept["State"]["Status"] != "running":
            with self.world.step():
                self.set_running(kept)
                self.world.started.append((self.name, service, image))

    @contextmanager
    def lock(self, words):
        """Its container ends with the connection, also after a kill."""
        try:
            made = self.create(re.search(r"--name=(\S+)", " ".join(words))[1])
        except Failure as failure:
            raise Failure(f"{self.name}: {failure}") from None
        self.set_running(made)
        try:
            yield lambda: made in self.containers
        finally:
            self.containers = [each for each in self.containers if each is not made]


def connect(monkeypatch, current):
    """Make the commands reach the world that `current()` returns. This machine has no Docker."""
    real_run = Host.run

    def daemon_of(environment):
        if "DOCKER_HOST" not in (environment or ()):
            raise Failure("this machine has no Docker")
        return current().hosts[environment["DOCKER_HOST"].removeprefix("ssh://")]

    def run(host, program, *words, **options):
        if program == "git":
            return real_run(host, program, *words, **options)
        try:
            return Result(
                0, "2" if "version" in words else daemon_of(host._environment).docker(words, host._environment)
            )
        except Failure as failure:
            return Result(1, str(failure))

    def output(engine, *words, given=b""):
        try:
            found = daemon_of(engine.environment).docker(words, engine.environment, given)
        except Failure as failure:
            raise Failure(f"{engine.name}: {failure}") from None
        return found if isinstance(found, bytes) else found.encode()

    def popen(command, env, **_):
        output = daemon_of(env).docker(command[1:], env).encode()
        return nullcontext(SimpleNamespace(stdout=io.BytesIO(output), returncode=0, kill=lambda: None))

    def stream(engine, *words):
        return SimpleNamespace(renewed=lambda _: daemon_of(engine.environment).lock(words))

    def copy(_host, source, image, stations):
        def load(station):
            if not (target := daemon_of(station.engine.environment)).takes_images:
                raise Failure(f"{station.name}: no space left on device")
            with current().step():
                target.tags[image] = daemon_of(source.environment).image(image)

        images.for_each(stations, load)

    def login(_connections, name):
        if not (current().hosts[name].is_on and current().hosts[name].accepts_logins):
            raise Failure("Connection timed out")

    clock = count()
    monkeypatch.delenv("DOCKER_HOST", raising=False)
    monkeypatch.setattr(Host, "run", run)
    monkeypatch.setattr(Engine, "output", output)
    monkeypatch.setattr(Engine, "stream", stream)
    monkeypatch.setattr("replog.deploy.logs.subprocess", SimpleNamespace(**vars(subprocess) | {"Popen": popen}))
    monkeypatch.setattr(images, "_copy", copy)
    monkeypatch.setattr(checks, "check_network", lambda *_: [])
    monkeypatch.setattr(ssh, "_configured", lambda *_: "")
    monkeypatch.setattr(ssh.Connections, "__init__", lambda self: setattr(self, "environment", {}))
    monkeypatch.setattr(ssh.Connections, "open", login)
    monkeypatch.setattr(ssh.Connections, "close", lambda _: None)
    monkeypatch.setattr("replog.deploy.engine.ThreadPoolExecutor", lambda **_: ThreadPoolExecutor(1))
    monkeypatch.setattr("replog.deploy.scaffold.write_wheel", lambda _: None)
    monkeypatch.setattr("replog.cli.compose.commands.write_wheel", lambda _: None)
    waits = count()

    def sleep(_):
        assert next(waits) < 20_000, "a command waits forever"

    monkeypatch.setattr("time.sleep", sleep)
    monkeypatch.setattr("replog.deploy.hosts.cluster.time", SimpleNamespace(sleep=sleep, monotonic=lambda: next(clock)))


def project():
    return inventory.read().project
