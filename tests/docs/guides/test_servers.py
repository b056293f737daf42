"""The shell samples of deployment.md, operations.md and backup.md work as written.

Each server is a directory and a loopback port. The samples that need root, Docker or Kubernetes run
in `tests/containers` and `tests/deployment`.
"""

import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import time
import tomllib
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from pathlib import Path

import pytest

from replog.server.config_file import render
from replog.server.local_files import free_ports
from tests import ROOT
from tests.containers.guide import commands
from tests.integration.restore.clusters import replog

pytestmark = [pytest.mark.long, pytest.mark.slow, pytest.mark.timeout(600)]

THREE = ("n1", "n2", "n3")
ORDERS = """
import replog


class Orders(replog.Replicated):
    def __init__(self) -> None:
        self.count = 0

    @replog.command
    def add(self) -> int:
        self.count += 1
        return self.count
"""
AGE_KEYGEN = """
import pathlib, sys
from pyrage.x25519 import Identity

option, path = sys.argv[1], pathlib.Path(sys.argv[2])
if option == "-o":
    path.write_text(f"{Identity.generate()}\\n")
else:
    print(Identity.from_str(path.read_text().strip()).to_public())
"""
"""The two uses of `age-keygen` in the guide, since that program is not a Python package."""


def settings(page, heading):
    """Return the first TOML block under `heading`."""
    text = re.split(rf"(?m)^#+ {heading}\n", (ROOT / f"docs/{page}.md").read_text())[1]
    return re.search(r"```toml\n(.*?)```", text, re.DOTALL)[1]


def wait_for(read, accept):
    deadline = time.monotonic() + 120
    while not accept(found := read()):
        assert time.monotonic() < deadline, found
        time.sleep(0.2)
    return found


class Site:
    """The reader's workstation, project and servers."""

    def __init__(self, root):
        self.root = root
        self.addresses = {f"n{number}": f"127.0.0.1:{port}" for number, port in enumerate(free_ports(5), 1)}
        self.processes = {}
        for name in ("bin", "workstation", "project"):
            (root / name).mkdir()
        (root / "project/orders.py").write_text(ORDERS)
        (root / "bin/age-keygen").write_text(f"#!{sys.executable}{AGE_KEYGEN}")
        (root / "bin/age-keygen").chmod(0o700)
        self.environment = {
            "PATH": os.pathsep.join((str(root / "bin"), str(Path(sys.executable).parent), os.environ["PATH"])),
            "PYTHONPATH": str(root / "project"),
            "HOME": str(root),
        }
        # On loopback, a command does not find the certificate from `replog cert ca` by itself.
        self.operator = {
            "REPLOG_CERTIFICATES": str(root / "workstation/data/certificates/client"),
            "REPLOG_ENDPOINTS": ",".join(self.addresses[node] for node in THREE),
        }

    def adapt(self, text, node="n1"):
        """Replace the guide's addresses and absolute paths with those of this site."""
        text = re.sub(r"10\.0\.0\.(\d):7000", lambda found: self.addresses[f"n{found[1]}"], text)
        text = re.sub(r"10\.0\.0\.\d", "127.0.0.1", text).replace("0.0.0.0:7000", self.addresses[node])
        text = re.sub(r"/etc/replog|/var/lib/replog", lambda found: f"{self.root}/{node}{found[0]}", text)
        return text.replace("/mnt/backups", f"{self.root}/shared")

    def shell(self, script, on="workstation"):
        done = subprocess.run(
            ["sh", "-euc", self.adapt(script, on if on in self.addresses else "n1")],
            cwd=self.root / on,
            env=self.environment | (self.operator if on == "workstation" and "replog cert" not in script else {}),
            capture_output=True,
            text=True,
            timeout=180,
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def follow(self, page, heading, replacements=None, position=0, on="workstation"):
        return self.shell(commands(page, heading, replacements, position), on)

    def follow_on_all(self, *sample):
        with ThreadPoolExecutor() as threads:
            return list(threads.map(lambda node: self.follow(*sample, on=node), THREE))

    def configure(self, node, *blocks, founding=True):
        """Install the guide's file with further TOML blocks, and the node's certificates."""
        sections = {}
        for block in (settings("deployment", "Configure the nodes"), *blocks):
            for name, values in tomllib.loads(self.adapt(block, node)).items():
                sections.setdefault(name, {}).update(values)
        sections["node"] |= {"node_id": node, "advertise_address": self.addresses[node]}
        if not founding:
            del sections["cluster"]["initial_members"]
        etc = self.root / node / "etc/replog"
        shutil.copytree(self.root / "workstation/data/certificates" / node, etc / "certificates", dirs_exist_ok=True)
        (etc / "replog.toml").write_text(render(sections))
        (etc / "replog.toml").chmod(0o600)

    def spawn(self, name, script, node="n1"):
        with (self.root / f"{name}.log").open("a") as log:
            self.processes[name] = subprocess.Popen(
                ["sh", "-c", f"exec {self.adapt(script, node)}"],
                cwd=self.root / "project",
                env=self.environment,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def start(self, *nodes):
        for node in nodes:
            self.spawn(node, commands("deployment", "Your project under systemd", position=1), node)

    def stop(self, *names):
        for name in names:
            self.processes[name].terminate()
        for name in names:
            assert self.processes[name].wait(120) == 0, (self.root / f"{name}.log").read_text()
            del self.processes[name]

    def kill_all(self):
        for process in self.processes.values():
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
        self.processes.clear()

    def wait_ready(self, *nodes):
        for node in nodes:
            self.follow("operations", "Restarting a node", {"10.0.0.1:7000": self.addresses[node]})

    def ask(self, *arguments):
        """Run a command that is no sample in this process, which saves the start of another."""
        endpoints, certificates = self.operator["REPLOG_ENDPOINTS"], self.operator["REPLOG_CERTIFICATES"]
        done = replog(*arguments, "--endpoints", endpoints, "--certificates", certificates, "--timeout", 60)
        assert done.code == 0, done.err
        return done.out

    def wait_for_voters(self, *nodes):
        wait_for(
            lambda: json.loads(self.ask("member", "list", "--json")),
            lambda members: set(members["voters"]) == set(nodes),
        )

    def add_order(self):
        return int(self.ask("objects", "call", "Orders.add"))


@pytest.fixture(scope="module")
def prepared(tmp_path_factory):
    site = Site(tmp_path_factory.mktemp("site"))
    site.follow("deployment", "Issue the certificates")
    site.follow("deployment", "Configure the nodes", on="project")
    return site


@pytest.fixture
def site(prepared):
    yield prepared
    prepared.kill_all()
    for name in (*prepared.addresses, "shared"):
        shutil.rmtree(prepared.root / name, ignore_errors=True)


def test_the_guide_shows_the_file_that_init_writes(site):
    written = tomllib.loads((site.root / "project/replog.toml").read_text())
    written["cluster"]["cluster_id"] = "orders"

    assert written == tomllib.loads(settings("deployment", "Configure the nodes"))


def test_three_servers_are_set_up_and_their_members_changed(site):
    for node in THREE:
        site.configure(node)
    site.start(*THREE)
    assert re.search(r"cluster orders: n\d leads.* 3 voters", site.follow("deployment", "Check the cluster"))
    assert site.add_order() == 1

    site.shell("replog cert node n4 --host 10.0.0.4; replog cert node n5 --host 10.0.0.5")
    for node in ("n4", "n5"):
        site.configure(node, founding=False)
    site.start("n4", "n5")
    site.stop("n1")
    site.start("n1")
    site.follow("operations", "Restarting a node")
    assert "n4" in site.follow("operations", "Adding a node").splitlines()[-1]
    site.wait_for_voters(*THREE, "n4")
    site.follow("operations", "Removing a node")
    site.follow("operations", "Replacing a node")
    site.wait_for_voters("n1", "n2", "n5")
    assert "n2" in site.follow("operations", "Preferred leader")

    assert site.add_order() == 2


def test_nodes_with_seeds_found_a_cluster_and_take_back_one_that_was_reset(site):
    for node in THREE:
        site.configure(node, settings("operations", "Joining by address"), founding=False)
    site.start(*THREE)
    site.wait_ready(*THREE)
    assert site.add_order() == 1

    site.stop("n3")
    site.follow("backup", "Resetting a node", on="n3")
    site.start("n3")
    site.wait_ready("n3")

    assert (site.root / "n3/var/lib/replog/discarded-1").is_dir()
    site.wait_for_voters(*THREE)


def test_a_cluster_is_backed_up_recovered_and_restored(site):
    backup = settings("backup", "Continuous backup")
    for node in THREE:
        site.configure(node, backup)
    site.start(*THREE)
    site.wait_ready(*THREE)
    wait_for(lambda: list((site.root / "shared").rglob("*.rbk")), bool)
    assert site.add_order() == 1
    assert "created " in site.follow("backup", "Creating a backup")
    moment = datetime.now(UTC).isoformat()
    assert "encrypted" in site.follow("backup", "Encryption")
    assert site.add_order() == 2
    site.stop(*THREE)
    assert "continuous backup of cluster orders" in site.follow("backup", "Listing and verifying")

    site.spawn("rehearsal", commands("backup", "Rehearsing a restore"))
    wait_for((site.root / "rehearsal.log").read_text, lambda log: "ctrl-c" in log.lower())
    assert site.shell("replog objects call Orders.add --dir rehearsal", on="project") == "3\n"
    site.stop("rehearsal")

    for node in ("n2", "n3"):
        shutil.rmtree(site.root / node / "var")
        site.configure(node, backup, founding=False)
    assert "--yes" in site.follow("backup", "Recovering from quorum loss", on="n1")
    site.follow("backup", "Recovering from quorum loss", position=1, on="n1")
    site.start(*THREE)
    site.wait_ready("n1")
    site.follow("backup", "Recovering from quorum loss", position=2)
    site.wait_for_voters(*THREE)
    assert site.add_order() == 3

    plan = site.follow("backup", "Restoring", {"2026-03-01T14:30:00Z": moment})
    point = {
        "--backup orders-20260301T020000Z-9f41c2 --to-index 48211": re.search(r"--backup \S+ --to-index \d+", plan)[0]
    }
    assert all("check:" in output for output in site.follow_on_all("backup", "Restoring", point, 1))
    site.stop(*THREE)
    site.follow_on_all("backup", "Restoring", point, 2)
    site.start(*THREE)
    site.wait_ready(*THREE)

    assert site.add_order() == 2
