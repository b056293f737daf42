"""The commands of docs/compose.md, with replog's wheel, in a repository that has only a class."""

import json
import os
import re
import shutil
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import UTC, datetime
from functools import reduce

import pytest
import yaml

import replog.blocking
from replog.deploy import env_file
from replog.server.local import free_ports
from tests import ROOT
from tests.containers import images
from tests.containers.compose import FIVE, wait_for
from tests.containers.guide import commands
from tests.containers.test_compose_application import fetch
from tests.support.redis_writers import writing

pytestmark = [pytest.mark.containers, pytest.mark.exhaustive, pytest.mark.timeout(2400)]

EXAMPLE = ROOT / "examples/compose"
GUIDE = (ROOT / "docs/compose.md").read_text()
CLASS = re.search(r"(?s)```python\n(.*?)```", GUIDE)[1]
BOTH = """
import os, replog, sqlalchemy, visits
with replog.blocking.ReplogClient(os.environ["REPLOG_ENDPOINTS"].split(",")) as client:
    print(client.call(visits.Visits().add, "home"))
with sqlalchemy.create_engine(os.environ["DATABASE_URL"]).begin() as database:
    database.exec_driver_sql("INSERT INTO pages VALUES ('home')")
    print(database.exec_driver_sql("SELECT count(*) FROM pages").scalar())
"""
PYPROJECT = """
[build-system]
requires = ["setuptools"]
build-backend = "setuptools.build_meta"

[project]
name = "visits"
version = "1.0"
dependencies = ["python-slugify", "replog[speed] @ git+file://localhost/on/another/machine/replog"]
"""


class Clone:
    """A user's directory, with the wheel's `replog` on the path. Its builds use no network."""

    def __init__(self, directory, environment, wheels):
        self.directory, self.wheels, self.ports = directory, wheels, free_ports(6)
        names = [*(f"REPLOG_PORT_{number}" for number in range(1, 6)), "REPLOG_PAGE_PORT"]
        self.environment = environment | dict(zip(names, map(str, self.ports), strict=True))
        self.compose = " ".join(images.compose_command())

    def shell(self, script):
        script = script.replace("docker compose", self.compose)
        script = script.replace("~/", f"{self.directory.parent}/")
        script = re.sub(r"127\.0\.0\.1:700(\d)", lambda found: f"127.0.0.1:{self.ports[int(found[1]) - 1]}", script)
        command = ("timeout", "900", "sh", "-euc", script)
        return images.run(*command, seconds=960, directory=self.directory, environment=self.environment)

    def follow(self, heading, replacements=None, position=0):
        return self.shell(commands("compose", heading, replacements, position))

    def prepare(self, home=".", *overrides):
        """Keep stopped nodes' names from the host's DNS server, and allow for a busy machine."""
        node = {"dns": ["127.0.0.1"], "healthcheck": {"interval": "5s", "timeout": "60s"}}
        override = reduce(merged, overrides, {"services": dict.fromkeys(FIVE, node)})
        (self.directory / home / "compose.override.yaml").write_text(json.dumps(override))
        self.shell(f"cp {self.wheels}/*.whl {home}/.replog/wheels")

    def setting(self, name):
        return env_file.parse((self.directory / ".env").read_text())[name]

    def visit(self, page):
        script = commands("compose", "Call it", {'"home"': repr(page)}, position=1)
        return int(re.search(r"visits: (\d+)", self.shell(script))[1])

    def status(self):
        return json.loads(self.shell("replog status --json"))

    def containers(self):
        return set(self.shell("docker compose ps --all --quiet").split())

    def is_settled(self):
        """Whether a plain `up` of Compose changes no container."""
        before = self.containers()
        self.shell("docker compose up --detach")
        return self.containers() == before

    def refusal(self, script):
        output = self.shell(f"if {script} 2>&1; then exit 1; fi")
        print(output)
        return output

    def remove(self):
        for path in sorted(self.directory.glob("**/.env"), key=lambda path: len(path.parts)):
            print(self.shell(f"cd {path.parent} && docker compose logs --tail 20"))
            self.shell(
                f"cd {path.parent} && REPLOG_KEEP_VOLUMES=false docker compose down --volumes --remove-orphans --timeout 1"
            )
            images.succeeds("docker", "image", "rm", env_file.parse(path.read_text())["REPLOG_IMAGE"])


def install_wheel(tmp_path, base, example):
    """Return a user's environment with the wheel's `replog`, and the wheels that builds need.

    Those include the requirements of `example`.
    """
    pip, wheels = (sys.executable, "-m", "pip", "--quiet"), tmp_path / "wheels"
    images.run(*pip, "wheel", "--no-deps", "--wheel-dir", str(tmp_path), str(ROOT), seconds=300)
    (wheel,) = tmp_path.glob("replog-*.whl")
    download = (*pip, "download", "--only-binary=:all:", "--python-version", images.python_version(base))
    more = ["setuptools", "python-slugify", "lmdb", "sqlalchemy", "-r", str(example / "requirements.txt")]
    for wanted in (["-r", str(ROOT / "cluster/requirements/image.txt")], more):
        images.run(*download, "--dest", str(wheels), *wanted, seconds=300)
    images.run(sys.executable, "-m", "venv", "--without-pip", str(tmp_path / "venv"))
    images.run(*pip, "--python", str(tmp_path / "venv/bin/python"), "install", str(wheel), "lmdb", seconds=600)

    inherited = {
        name: value for name, value in os.environ.items() if not name.startswith(("REPLOG_", "COMPOSE_", "PYTHON"))
    }
    environment = inherited | {"REPLOG_BASE_IMAGE": base, "PIP_NO_INDEX": "1", "DOCKER_BUILDKIT": "0"}
    environment["PATH"] = f"{tmp_path}/venv/bin:{os.environ['PATH']}"
    return environment, wheels


@pytest.fixture(scope="module")
def installation(tmp_path_factory):
    if missing := images.engine_missing():
        pytest.skip(missing)
    directory = tmp_path_factory.mktemp("installation")
    try:
        base = images.base_images(directory).get("REPLOG_BASE_IMAGE", images.PULLED)
    except images.NoImage as reason:
        pytest.skip(str(reason))
    return install_wheel(directory, base, EXAMPLE)


@pytest.fixture
def clones(installation, tmp_path):
    environment, wheels = installation
    environment = environment | {"XDG_DATA_HOME": str(tmp_path / "share")}
    made = [Clone(tmp_path / name / "shop", environment, wheels) for name in ("first", "second")]
    for clone in made:
        clone.directory.mkdir(parents=True)
    yield made
    for clone in made:
        clone.remove()


@contextmanager
def traffic(clone, page, source=CLASS):
    """Calls the class throughout the block. Every call must succeed, and count once."""
    exec(source, module := {"__name__": "visits"})
    done, addresses = threading.Event(), [f"127.0.0.1:{port}" for port in clone.ports[:3]]

    def visit():
        counts = []
        with replog.blocking.ReplogClient(addresses, tls=clone.directory / ".replog/client") as client:
            while not done.wait(0.1):
                counts.append(client.call(module["Visits"]().add, page))
        return counts

    with ThreadPoolExecutor(1) as pool:
        visiting = pool.submit(visit)
        try:
            yield
        finally:
            done.set()
    counts = visiting.result()
    assert counts == list(range(1, max(len(counts), 10) + 1))


def test_from_a_class_to_a_restore(clones):
    first, second = clones
    (first.directory / "visits.py").write_text(CLASS)
    (first.directory / "pyproject.toml").write_text(PYPROJECT)
    first.shell("git init -q")

    first.follow("Write the deployment")
    first.prepare()
    first.follow("Start it")
    first.follow("Call it")
    assert '{"result":1}' in first.follow("Call it", position=2)
    assert first.visit("home") == 1
    installed = first.shell("docker compose exec -T node1 pip list --format=freeze")
    assert {"visits", "python-slugify", "replog"} <= set(re.findall(r"(?m)^[\w-]+", installed))
    first.shell(f"docker compose exec -T node1 python3 -c '{images.HAS_BYTECODE}'")

    with traffic(first, "change"):
        first.follow("Deploy a change")
    assert first.visit("HOME") == 2
    with traffic(first, "rollback"):
        assert "node3 | " in first.follow("Roll a release back")
        assert (first.visit("Home"), first.is_settled()) == (1, True)
        first.shell("replog compose rollback 2")
    with traffic(first, "backup"):
        first.follow("Turn on an encrypted backup")

    moment = datetime.now(UTC).isoformat()
    assert first.status()  # the backup's times can be slightly late
    first.visit("mistake")
    wait_for(lambda: first.follow("Find the mistake"), lambda found: "Visits.add(" in found)
    first.follow("Restore the backup", {"2026-03-01T14:30:00Z": moment})
    assert (first.visit("home"), first.visit("mistake"), first.is_settled()) == (3, 1, True)
    assert "finished, restore /backups" in first.shell("replog compose history")

    for size in (5, 3):
        first.shell(f"replog compose scale {size} && docker compose up --detach")
        assert first.status()["voters"] == list(FIVE[:size])

    check_secrets(first)
    check_a_second_clone(first, second)
    check_a_copy(first)

    first.shell("replog compose backup create /backups/last.rbk")
    first.shell("sed -i /^REPLOG_KEEP_VOLUMES/d .env && docker compose down --volumes")
    project = first.setting("COMPOSE_PROJECT_NAME")
    assert project not in images.run("docker", "volume", "ls")
    first.shell(f"git clean -xdfq && replog init && replog compose setup {project}")
    first.prepare()
    first.shell("replog compose restore /backups/last.rbk --identity ~/visits-backup.key")
    assert first.visit("home") == 5


def test_a_release_is_the_whole_application(clones):
    """Compose itself starts the first release, so no record describes it."""
    clone, (port,) = clones[0], free_ports(1)
    clone.environment["WEB_PORT"] = str(port)
    for name in ("visits.py", "web.py", "requirements.txt"):
        shutil.copy(EXAMPLE / name, clone.directory)
    clone.shell("git init -q")
    clone.follow("Write the deployment")
    override = yaml.safe_load((EXAMPLE / "compose.yml").read_text())
    override["services"]["web"]["env_file"] = [".replog/secrets.env"]
    clone.prepare(".", override)
    (secrets := clone.directory / ".replog/secrets.env").write_text("TOKEN='a $b'\nPEM=\"one\\nit's two\"\n")
    clone.shell("docker compose up --detach")
    wait_for(lambda: fetch(f"http://127.0.0.1:{port}/home", "POST"))

    def variables(service):
        return clone.shell(f"docker compose exec -T {service} sh -c 'echo \"$TOKEN|$PEM|$REPLOG_LOG_LEVEL\"'")

    with traffic(clone, "traffic", CLASS.replace("page", "title")):
        secrets.write_text("TOKEN=wrong\n")
        clone.shell("echo REPLOG_LOG_LEVEL=verbose >>replog.env")
        assert "no node was changed" in clone.refusal("replog compose upgrade --no-build")
        assert clone.is_settled()

        clone.shell("sed -i s/=verbose/=warning/ replog.env")
        clone.shell("sed -i 's/^        self.counts: .*/&\\n        self.total: int = 0/' visits.py")
        clone.shell("sed -i 's/return client.read.*/raise RuntimeError(\"a bad release\")/' web.py")
        clone.shell("git add -A && git -c user.name=test -c user.email=test@example.com commit -qm bad")
        assert "web fails its health check" in clone.refusal("replog compose upgrade")
        commit = clone.shell("git rev-parse --short=12 HEAD").strip()
        assert f"project {clone.setting('COMPOSE_PROJECT_NAME')}, commit {commit}\n" in clone.shell("replog status")
        assert variables("node2") == "wrong|one\nit's two|warning\n"
        before = clone.containers()
        assert "a-release-is-unfinished" in clone.refusal("docker compose up --detach")
        assert clone.containers() == before

        assert "--discard Visits.total" in clone.refusal("replog compose rollback")
        print(clone.shell("replog compose rollback --discard Visits.total 2>&1"))

    assert json.loads(fetch(f"http://127.0.0.1:{port}/"))["home"] == 1
    assert variables("node2") == variables("web") == "a $b|one\nit's two|\n"
    assert (clone.is_settled(), clone.shell("git status --porcelain")) == (True, "")
    assert "web | RuntimeError: a bad release" in clone.shell("replog compose logs --release 2")

    clone.shell(f"cp {EXAMPLE}/web.py .")
    clone.follow("Add your application's container")
    assert ("COMPOSE_FILE" in clone.shell("cat .env"), clone.is_settled()) == (False, True)


def test_the_store_of_its_own_tutorial(clones):
    clone = clones[0]
    shutil.copytree(ROOT / "examples/lmdb_store", clone.directory, dirs_exist_ok=True)
    write, start = commands("state-machines", "Deploy the example").strip().splitlines()
    ports = free_ports(3)
    clone.environment |= {f"REPLOG_SERVICE_PORT_{number}": str(port) for number, port in enumerate(ports, 1)}

    clone.shell(write)
    clone.prepare()
    clone.shell(start)

    assert '{"value":"ann","revision":1}' in clone.shell(commands("state-machines", "Deploy the example", position=1))

    store, protocol = clone.directory / "store.py", clone.directory / "resp.py"
    with writing(ports, clone.directory / ".replog/client") as advance:
        clone.shell(f"docker compose kill {(leader := clone.status()['leader'])}")
        advance()
        clone.shell(f"docker compose start {leader}")
        store.write_text(store.read_text().replace("PAGE = 1000", "PAGE = 500"))
        clone.shell("replog compose upgrade")
        advance()

        # A release that takes its service's port before the node does.
        source, others = protocol.read_text(), clone.shell("docker compose ps --quiet node2 node3")
        taking = "import socket, sys\ntaken = 'serve' in sys.argv and socket.create_server(('0.0.0.0', 7100))\n"
        protocol.write_text(source + taking)
        assert "node1 keeps stopping" in clone.shell("replog compose upgrade 2>&1 || true")
        assert clone.shell("docker compose ps --quiet node2 node3") == others
        advance()
        clone.shell("replog compose rollback")
        assert clone.shell("docker compose ps --quiet node2 node3") == others


def test_an_application_reaches_two_services(clones):
    clone = clones[0]
    ports = {name: clone.environment.pop(name) for name in [*clone.environment] if re.match("REPLOG_.*PORT", name)}
    (clone.directory / "visits.py").write_text(CLASS)
    (clone.directory / "requirements.txt").write_text("sqlalchemy")
    issuing, joining = map(yaml.safe_load, re.findall(r"(?s)```yaml\n(.*?)```", GUIDE)[-2:])
    add, *use = commands("compose", "Run several services").splitlines()
    (clone.directory / ".env").write_text("".join(f"{name}={value}\n" for name, value in ports.items()))
    clone.follow("Write the deployment")
    clone.shell(add)
    clone.prepare()
    clone.prepare("replog-sql", issuing)
    clone.follow("Start it")

    status = clone.shell("\n".join(use))

    assert re.findall(r"(?m)^(\S+) \(--dir (\S+)\)", status) == [("visits:Visits", "."), ("sql", "replog-sql")]
    override = yaml.safe_load((EXAMPLE / "compose.yml").read_text())
    override["services"]["web"] |= {"entrypoint": ["sleep", "infinity"], "ports": [], "init": True}
    del override["services"]["web"]["healthcheck"]
    clone.prepare(".", override, joining)
    clone.follow("Run several services", position=1)
    (clone.directory / "both.py").write_text(BOTH)
    for count, leader in enumerate(FIVE[:3], 1):
        for home in (".", "replog-sql"):
            clone.shell(f"replog transfer-leader {leader} --dir {home} --timeout 60")
        assert clone.shell("docker compose exec -T web python3 - <both.py").split() == [str(count)] * 2
    assert clone.shell("""replog objects call Visits.add '{"page": "home"}'""").strip() == "4"


def merged(first, second):
    """Combine two parts of a compose file."""
    if not (isinstance(first, dict) and isinstance(second, dict)):
        return second
    return first | {key: merged(first.get(key), value) for key, value in second.items()}


def check_secrets(clone):
    clone.shell("replog compose keygen 'spare key' && replog compose upgrade --no-build")
    clone.shell("echo AWS_SECRET_ACCESS_KEY=dummy >>.replog/secrets.env && docker compose build certificates")
    search = "grep -rlE 'PRIVATE KEY|AGE-SECRET-KEY|AWS_SECRET' {} || [ $? = 1 ]"
    assert len(clone.shell(search.format(". --exclude='*.whl'")).splitlines()) == 3

    image = clone.setting("REPLOG_IMAGE")
    assert images.run("docker", "run", "--rm", "--entrypoint=sh", image, "-c", search.format("/opt/app")) == ""
    clone.shell("git add -A && git -c user.name=test -c user.email=test@example.com commit -qm deployment")
    assert set(clone.shell("git ls-files").split()) == {
        *(".dockerignore", ".gitignore", "Dockerfile", "compose.yaml", "compose.override.yaml", "replog.env"),
        *("pyproject.toml", "visits.py"),
    }


def check_a_copy(clone):
    """The copy has the original's `.env`, so Compose takes it for the same project."""
    clone.shell("cp -a . ../copy && cd ../copy && docker compose down --volumes && rm -r ../copy")
    clone.shell(f"docker volume rm {clone.setting('COMPOSE_PROJECT_NAME')}_node2")
    clone.shell("replog compose up")
    assert clone.status()["voters"] == list(FIVE[:3])


def check_a_second_clone(first, second):
    second.shell(f"git clone -q {first.directory} .")
    with pytest.raises(AssertionError, match="replog init"):
        second.shell("docker compose down --volumes")
    second.shell("replog init")
    second.prepare()
    second.shell("docker compose up --detach")
    second.follow("Call it")
    assert second.visit("home") == 1
    assert second.setting("REPLOG_IMAGE") != first.setting("REPLOG_IMAGE")

    second.shell("docker compose down --volumes")

    assert first.visit("home") == 4
