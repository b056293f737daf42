"""`replog serve --join`, as processes with TLS."""

import asyncio
import os
import signal
import subprocess
import sys

import pytest

from replog.client.admin import AdminClient
from replog.errors import ReplogError
from replog.server.local import free_ports
from tests import ROOT
from tests.compat.releases import extract
from tests.support.certificates import Authority

pytestmark = [pytest.mark.long, pytest.mark.slow]

PROGRAM = "import sys; from replog.cli.main import run; sys.exit(run(sys.argv[1:]))"


class Processes:
    def __init__(self, directory):
        self.directory = directory
        self.authority = Authority(directory)
        self.admin = self.authority.client("anna")
        self.addresses = {f"n{number}": f"127.0.0.1:{port}" for number, port in enumerate(free_ports(4), 1)}
        self.running = {}

    def serve(self, name, *arguments, tree=ROOT, **variables):
        clean = {key: value for key, value in os.environ.items() if not key.startswith("REPLOG_")}
        variables = {
            "node_id": name,
            "data_dir": name,
            "bind_address": self.addresses[name],
            "certificates": os.path.dirname(self.authority.node(variables.get("node_id", name)).certificate),
            **variables,
        }
        settings = {f"REPLOG_{key.upper()}": value for key, value in variables.items() if value is not None}
        with (self.directory / f"{name}.log").open("a") as log:
            self.running[name] = subprocess.Popen(
                [sys.executable, "-c", PROGRAM, "serve", *arguments],
                cwd=self.directory,
                env={**clean, "PYTHONPATH": str(tree), **settings},
                stderr=log,
            )

    def kill(self, name):
        process = self.running.pop(name)
        process.kill()
        process.wait()

    async def until(self, name, condition):
        async with asyncio.timeout(90), AdminClient(self.addresses[name], tls=self.admin) as admin:
            while True:
                try:
                    if condition(status := await admin.status()):
                        return status
                except ReplogError:
                    pass
                await asyncio.sleep(0.1)

    async def logs(self, name, text):
        async with asyncio.timeout(90):
            while text not in (self.directory / f"{name}.log").read_text():
                await asyncio.sleep(0.1)


@pytest.fixture
def processes(tmp_path):
    processes = Processes(tmp_path)
    yield processes
    for name in list(processes.running):
        processes.kill(name)


def has_voters(count):
    return lambda status: len(status["membership"]["voters"]) == count and status["leader"]


async def test_three_nodes_found_a_cluster_and_a_fourth_joins_it(processes):
    seeds = ",".join([*processes.addresses.values()][:3])
    processes.serve("n1", "--join", seeds, "--expected-size", "3")
    await processes.until("n1", lambda status: "found 1 of 3 nodes" in status["bootstrap_pending"])
    for name in ("n2", "n3"):
        processes.serve(name, join=seeds, expected_size="3")
    await processes.until("n1", has_voters(3))

    processes.serve("n4", join=seeds, expected_size="4")
    await processes.until("n1", has_voters(4))

    processes.kill("n1")
    processes.serve("n1", join=seeds, expected_size="3", data_dir="new disk")
    status = await processes.until("n1", lambda status: has_voters(4)(status) and not status["bootstrap_pending"])
    assert status["membership"]["members"]["n1"]["incarnation"] == status["incarnation"]


async def test_a_reload_lets_a_refused_node_join(processes):
    file, seed = processes.directory / "n1.toml", processes.addresses["n1"]
    file.write_text(f'[node]\njoin = ["{seed}"]\nexpected_size = 1\naccept_joins = false\n')
    processes.serve("n1", "--config", str(file))
    await processes.until("n1", has_voters(1))
    processes.serve("n2", join=seed)
    await processes.logs("n2", "accept_joins is off on n1")

    file.write_text(file.read_text().replace("false", "true"))
    processes.running["n1"].send_signal(signal.SIGHUP)

    await processes.until("n2", has_voters(2))


async def test_a_node_waits_for_the_upgrade_of_its_seed(processes):
    seed = processes.addresses["n1"]
    processes.serve("n1", tree=extract("ef75da4a", processes.directory / "old"), initial_members=f"n1={seed}")
    await processes.until("n1", has_voters(1))
    processes.serve("n2", join=seed, expected_size="1")
    await processes.logs("n2", "a release without joining by address")

    processes.kill("n1")
    processes.serve("n1", join=seed)

    await processes.until("n2", lambda status: "n2" in status["membership"]["members"] and status["leader"] == "n1")


async def test_an_empty_node_on_a_random_port_warns(processes):
    processes.serve("n1", bind_address=None)

    await processes.logs("n1", "listens on a random one")
