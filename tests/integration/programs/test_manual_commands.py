"""The commands of the manual run as written, with local values in place of its examples.

So do the complete commands of messages, unless they interpolate values. `test_advice.py` checks
that those are the right remedy. The container tests follow the Compose and Kubernetes guides.
"""

import asyncio
import json
import os
import re
import shlex
import shutil
import sqlite3
import subprocess
import sys
import time
from contextlib import closing, contextmanager
from functools import cache
from pathlib import Path

import pytest

from replog.server.config_file import render
from replog.server.local import LocalCluster
from replog.server.local_files import free_ports
from replog.sqlite import dbapi
from tests import ROOT
from tests.integration.etcd.stores import replog_store
from tests.unit.cli.conftest import make_log, replog  # noqa: F401 (a fixture)
from tests.unit.cli.test_advice import advice_in_manual, advice_in_source, root_command, usage_error, words_of

pytestmark = [pytest.mark.long, pytest.mark.xdist_group("manual")]

ONLINE = (
    "kv put", "kv get", "kv scan", "kv keep", "kv lock", "status", "scrub", "transfer-leader", "member list",
    "snapshot take", "backup create", "backup list", "backup verify", "backup log", "backup restore",
    "alarm list", "alarm disarm", "kv compact",
)  # fmt: skip
OFFLINE = (
    "recover", "reset", "moved", "config check", "snapshot list", "snapshot export", "snapshot import",
    "wal init", "wal verify", "wal dump", "wal repair", "wal rewrite",
)  # fmt: skip
CERTIFICATES = ("cert ca", "cert node", "cert client", "cert show", "cert renew", "cert rotate", "cert revoke")
MEMBERSHIP = {  # the role of n2 before and after
    "member remove": ("voter", None),
    "member add-learner": (None, "voter"),
    "member demote": ("voter", "learner"),
    "member promote": ("learner", "voter"),
    "member readmit": ("voter", "voter"),
    "member change": ("voter", "learner"),
    "member set": (None, "voter"),
    "member update": ("voter", "voter"),
    "member replace": (None, "voter"),
}
SERVERS = ("serve", "up")
APPLICATIONS = ("sql", "check", "objects list", "objects call", "objects dump")
EVENTS = ("events append", "events consumers", "events erase", "events info", "events retention")
MIGRATION = ("etcd import", "etcd export")
ELSEWHERE = {
    "events tail": "unit/cli/test_events.py",
    "events reset-consumer": "unit/cli/test_events.py",
    "events backoff": "unit/cli/test_events.py",
    "events retry-now": "unit/cli/test_events.py",
    "events redeliver": "unit/cli/test_events.py",
    "events discard-dead-letters": "unit/cli/test_events.py",
    "events read": "unit/cli/test_events.py",
    "accept": "integration/programs/test_accept.py",
    "locks list": "docs/test_example_shop.py",
    "locks evict": "docs/test_example_shop.py",
    "wal bench": "unit/cli/test_wal_bench.py",
}
COMPLETED = [
    "kv lock job -- true",
    "snapshot list DIR",
    "snapshot import fresh saved.snap --node-id n1 --cluster-id local",
    "wal init data --checksum crc64 --preallocate 1MiB --first-sequence 1",
    "member demote NODE",
    "member promote NODE",
    "member change demote=NODE",
    "member set MEMBERS",
]
"""Commands that the manual names, or gives only the syntax of."""
KEY = ROOT / "tests/data/compat/backup-1-age/key.txt"
APP = """import replog
class Shop(replog.Replicated):
    @replog.command
    def add(self, page: str) -> None: ...
    @replog.command
    def order(self, item: str) -> None: ...
"""


def subcommand(line):
    """Empty if the line names only a group."""
    command, words = root_command(), line.split()
    for length, word in enumerate(words, 1):
        if not hasattr(command := command.get_command(None, word), "commands"):
            return " ".join(words[:length])
    return ""


@cache
def advised():
    """Each advised subcommand, with its complete command lines."""
    found = {}
    for line in [*(line for _, line, _ in (*advice_in_manual(), *advice_in_source())), *COMPLETED]:
        lines = found.setdefault(subcommand(line), {})
        # An environment names hosts, so `--env` is left to the tests of projects.
        if not re.search(r" \.\.\.|host:1|%s|--help|--env ", line) and not usage_error(line, is_complete=True):
            local = re.sub(r"\b[a-z]+:[A-Za-z]+|MACHINE|MODULE:CLASS", "manual_app:Shop", line)
            lines[shlex.join(words_of(local))] = None
    return {name: list(lines) for name, lines in found.items() if name}


def test_every_advised_subcommand_is_run():
    here = {*ONLINE, *OFFLINE, *CERTIFICATES, *MEMBERSHIP, *SERVERS, *APPLICATIONS, *EVENTS, *MIGRATION}
    in_containers = {name for name in advised() if name.split()[0] in ("init", "compose")}
    assert advised().keys() - ELSEWHERE.keys() - in_containers == here
    assert [name for name in here if not advised()[name]] == []
    for name, path in ELSEWHERE.items():
        assert json.dumps(name.split())[1:-1] in (ROOT / "tests" / path).read_text()


def localized(line, values):
    """The words of `line`, with each pattern of `values` replaced by its value."""
    for pattern, value in values.items():
        line = re.sub(rf"(?<![\w/-])(?:{pattern})(?![\w-])", str(value), line)
    remote = r"[ =']/|://(?!127\.0\.0\.1:)|(?<!127\.0\.0\.1)(?<!localhost):\d|\b700\d\b"
    assert not re.search(remote, line), f"{line}: give this example a local value"
    return shlex.split(line)


def wait_for(condition):
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.05)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    root = tmp_path_factory.mktemp("manual")
    with LocalCluster.create(str(root / "data"), node={"preallocate": False}, secure=True) as cluster:
        cluster.start_all()
        asyncio.run(cluster.wait_serving())
        yield cluster


@pytest.fixture
def run(replog):  # noqa: F811
    def call(line, values=None):
        done = replog(*localized(line, values or {}))
        assert done.code == 0, (line, done)
        return done.out

    return call


@pytest.fixture
def lines(tmp_path_factory, monkeypatch):
    """Yields the lines of a subcommand, each in a new working directory."""

    def each(name):
        for line in advised()[name]:
            monkeypatch.chdir(tmp_path_factory.mktemp("cwd"))
            Path("manual_app.py").write_text(APP)
            yield line

    return each


def configure(*peers):
    """Write the node.toml of n1, and return the same settings as variables."""
    names = ("n1", *peers)
    members = {name: f"127.0.0.1:{port}" for name, port in zip(names, free_ports(len(names)), strict=True)}
    node = {"node_id": "n1", "data_dir": "node", "bind_address": members["n1"], "preallocate": False}
    Path("node.toml").touch(0o600)
    Path("node.toml").write_text(render({"cluster": {"initial_members": members}, "node": node}))
    node["initial_members"] = ",".join(map("=".join, members.items()))
    return {f"REPLOG_{name.upper()}": str(value) for name, value in node.items()}


@pytest.mark.parametrize("name", ONLINE)
def test_commands_for_a_running_cluster(name, cluster, lines, run, monkeypatch):
    recipient = re.search(r"age1\w+", KEY.read_text())[0]
    for line in lines(name):
        for link, target in {"data": cluster.directory, "me": "data/certificates/client", "backup.key": KEY}.items():
            os.symlink(target, link)
        values = {
            r"(10|127)\.0\.0\.1:700\d|ADDRESS": cluster.addresses[0],
            r"10\.0\.0\.2:7000": cluster.addresses[1],
            r"(s3:/|/mnt)?/backups/\S*|SOURCE|DEST": "backups/",
            r"age1\.\.\.|\$\(age-keygen -y backup\.key\)": recipient,
            r"/etc/replog/node\.toml|replog\.toml": "node.toml",
            r"orders-\d+T\d+Z-\w+": "first.rbk",
            r"\[NODE\]|NODE": "n1",
            "rehearsal": "data",
            r"\.replog/client": "me",
        }
        if name.startswith("backup"):
            for variable, value in configure().items():
                monkeypatch.setenv(variable, value)
            values = {r"(a|n1)=10\.[01]\.0\.1:7000,\S+|NODE=ADDRESS": os.environ["REPLOG_INITIAL_MEMBERS"]} | values
            encrypted = f"--recipient {recipient}" if "--identity" in line else ""
            if name != "backup create":
                values["encrypted/"] = "backups/"
            run("kv put key value")
            made = json.loads(run(f"backup create backups/first.rbk --json {encrypted}"))
            values["48211"] = made["index"]
            values["2026-03-01T14:30:00Z"] = re.sub("[-:]", "", made["ranges"][-1]["last_time"])
        elif name == "status":
            run("kv put key value")  # waits for the election
        elif name == "kv get":
            run(f"{line.replace('get', 'put', 1)} value")
        run(line, values)


@pytest.fixture
def backup(cluster, run, monkeypatch):
    """A backup file of the cluster, and its last index."""
    monkeypatch.chdir(Path(cluster.directory).parent)
    (path := Path.cwd() / "saved.rbk").unlink(missing_ok=True)
    return path, json.loads(run("backup create saved.rbk --json"))["index"]


@pytest.mark.parametrize("name", OFFLINE)
def test_commands_for_a_stopped_node(name, backup, lines, run, monkeypatch):
    monkeypatch.setenv("REPLOG_INSECURE", "true")
    for line in lines(name):
        os.symlink(backup[0], "saved.rbk")
        for variable, value in configure("n2", "n3").items():
            monkeypatch.setenv(variable, value)
        run("backup restore saved.rbk --cluster-id local")
        run("snapshot export node saved.snap")
        make_log(Path("old"), first=990)
        values = {
            "data|(?<=dump )DIR": "new" if name == "wal init" else "old",
            "DIR|DATA_DIR|/var/lib/replog|/srv/copy": "node",
            r"/etc/replog/replog\.toml": "node.toml",
        }
        run(re.sub(r"10\.(1\.0|0\.9)\.\d:7000", lambda _: f"127.0.0.1:{free_ports(1)[0]}", line), values)


@pytest.mark.parametrize("name", CERTIFICATES)
def test_certificate_commands(name, lines, run):
    for line in lines(name):
        if name != "cert ca":
            run("cert ca")
        if name == "cert revoke":
            run("cert client anna")
            run("cert client web")
        if ".replog/hosts" in line:
            shutil.copytree("data/certificates", ".replog/hosts/certificates")
        run(line, {"CERT_DIR": "data/certificates/client", "(?<=revoke )NAME": "anna"})
        run("cert show")


@contextmanager
def serving(words, variables):
    """Run `serve` or `up` until it is ready, and expect a clean shutdown."""
    command, log = [sys.executable, "-m", "replog_program", *words], Path("output")
    environment = {**os.environ, **variables, "REPLOG_READY_FILE": "ready"}
    Path("ready").unlink(missing_ok=True)
    with log.open("w") as out, subprocess.Popen(command, env=environment, stdout=out, stderr=out) as process:
        try:
            wait_for(lambda: process.poll() is not None or Path("ready").exists() or "ctrl-C" in log.read_text())
            assert process.poll() is None, (words, log.read_text())
            yield
        finally:
            process.terminate()
    assert process.returncode == 0, (words, log.read_text())


@pytest.mark.parametrize("name", SERVERS)
@pytest.mark.exhaustive
def test_servers_start(name, backup, lines, run):
    """Each line needs new processes. The next test runs both commands in every CI run."""
    for line in lines(name):
        variables = configure()
        if name == "serve" and "--insecure" not in line:
            run("cert ca")
            run("cert node n1 --out own")
            variables |= {} if "--certificates" in line else {"REPLOG_CERTIFICATES": "own"}
        if "diverged.snap" in line:
            with serving(["serve", "manual_app:Shop", "--insecure"], variables):
                run(f"backup create saved.rbk -e {variables['REPLOG_BIND_ADDRESS']}")  # waits for the election
                run(f"snapshot take -e {variables['REPLOG_BIND_ADDRESS']}")
            shutil.copy(max(Path("node/snapshots").glob("*.snap")), "diverged.snap")
        shutil.copy(backup[0], "saved.rbk")
        values = {
            r"\S+\.toml|FILE": "node.toml",
            "/etc/replog/certificates|CERT_DIR": "own",
            "(/mnt)?/backups/orders|SOURCE": "saved.rbk",
            "manual_app:Shop(?= --restore)": "kv",  # the backup is of the key-value store
            r"\S+/diverged\.snap": "diverged.snap",
            "48211": backup[1],
            "700[01]": free_ports(1)[0],
        }
        with serving(localized(line + (" --nodes 1" if name == "up" else ""), values), variables):
            pass


@pytest.mark.parametrize("name", APPLICATIONS)
def test_commands_for_other_state_machines(name, run, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    Path("manual_app.py").write_text(APP)
    Path("script.sql").write_text("SELECT 1;")
    with closing(sqlite3.connect("shop.db")) as database:
        database.execute("CREATE TABLE orders (id INTEGER PRIMARY KEY)")
    with (
        serving(["up", "sql" if name == "sql" else "manual_app:Shop", "--nodes", "1"], {}),
        open("script.sql") as stdin,
    ):
        monkeypatch.setattr(sys, "stdin", stdin)
        for line in advised()[name]:
            if "--kill" not in line:
                run(line, {"Visits": "Shop"})
                continue
            with closing(dbapi.connect(json.loads(run("status --json"))["nodes"][0]["address"])) as forgotten:
                forgotten.execute("CREATE TABLE uncommitted (x)")
                run(line, {"(?<=--kill )\\w+": re.search(r"\b[0-9a-f]{12}\b", run("sql --activity"))[0]})


def test_commands_for_the_event_log(run, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with serving(["up", "events", "--nodes", "1"], {}):
        for stream in ("order-17", "customer-4"):
            run(f"events append {stream} text")
        for line in (line for name in EVENTS for line in advised()[name]):
            run(line)


@pytest.mark.parametrize("name", MIGRATION)
async def test_migration_commands(name, lines, run, monkeypatch):
    """A second cluster stands in for etcd."""
    for line in lines(name):
        async with replog_store() as source, replog_store() as target:
            await source.put(b"key", b"value")
            etcd, ours = (source, target) if name == "etcd import" else (target, source)
            monkeypatch.setenv("REPLOG_ENDPOINTS", ours.address)
            await asyncio.to_thread(run, line, {r"http://10\.0\.0\.9:2379|ETCD_URL": f"http://{etcd.address}"})
            assert "value" in await asyncio.to_thread(run, f"kv get key -e {target.address}")


def test_membership_commands(cluster, lines, run):
    """It comes last, because it leaves the cluster without n3."""
    n1, n2, _ = cluster.addresses

    def role():
        report = json.loads(run("status --json"))
        return "voter" if "n2" in report["voters"] else "learner" if "n2" in report["learners"] else None

    for name, (before, after) in MEMBERSHIP.items():
        values = {
            "NODE|NEW|n4|n5|(?<=add-learner )n3": "n2",
            "OLD": "n3",
            r"\[ADDRESS\]|ADDRESS|10\.0\.0\.[2-5]:7000": n2.replace("127.0.0.1", "localhost")
            if "update" in name
            else n2,
            r"10\.0\.0\.1:7000": n1,
            "MEMBERS": " ".join(f"{node.node_id}={node.address}" for node in cluster.nodes.values()),
        }
        done = []
        for line in lines(name):
            if (words := localized(line, values)) in done:  # n3 can be replaced only once
                continue
            done.append(words)
            os.symlink(cluster.directory, "data")
            if role() != before:
                run({None: "member remove n2", "learner": "member demote n2", "voter": "member promote n2"}[before])
            run(line, values)
            expected = "learner" if "--read-replica" in words else after
            wait_for(lambda expected=expected: role() == expected)
