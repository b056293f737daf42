"""Three servers that boot systemd, as containers on a network without a route out."""

import os
import re
import sys
from contextlib import ExitStack, contextmanager
from urllib.request import ProxyHandler, build_opener

from tests import ROOT
from tests.containers.compose import wait_for
from tests.containers.guide import CHECKOUT_GUIDE, commands
from tests.containers.images import run

CHECKOUT = "/root/replog"
CONFIG = "/etc/replog/replog.toml"


class Server:
    def __init__(self, node_id, container):
        self.node_id, self.container = node_id, container
        self.host = run(
            "docker", "inspect", "--format={{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}", container
        ).strip()
        self.address = f"{self.host}:7000"

    def __call__(self, script):
        """Run a shell script as root in the checkout, and return its output."""
        return run("docker", "exec", self.container, "sh", "-euc", script, seconds=600)

    def write(self, path, text):
        run("docker", "exec", self.container, "sh", "-c", 'printf %s "$1" >"$0"', path, text)

    def receive(self, directory, path):
        run("docker", "cp", f"{directory}/.", f"{self.container}:{path}")

    def journal(self):
        return self("journalctl -u replog -o cat")

    def pid(self):
        return int(self("systemctl show --property MainPID --value replog"))

    def wait_ready(self):
        wait_for(self._is_ready, bool, explain=self.journal)

    def _is_ready(self):
        try:
            with build_opener(ProxyHandler({})).open(f"http://{self.address}/readyz", timeout=5):
                return True
        except OSError:
            return False


class Servers(list):
    """The servers, and the operator's machine, on which `directory` holds the certificates."""

    def __init__(self, servers, directory):
        super().__init__(servers)
        self.directory = directory
        self.addresses = [server.address for server in self]
        self.certificates = directory / "data/certificates/client"

    def replog(self, *arguments):
        environment = {**os.environ, "REPLOG_ENDPOINTS": ",".join(self.addresses)}
        return run(
            sys.executable, "-m", "replog_program", *arguments, directory=self.directory, environment=environment
        )

    def config(self, server, app):
        """Return the manual's configuration file, adapted to a server."""
        text = re.search(r"```toml\n(.*?)```", (ROOT / "docs/deployment.md").read_text(), re.DOTALL)[1]
        text = re.sub(r'advertise_address = ".*"', f'advertise_address = "{server.address}"', text)
        text = re.sub(r'(?m)^n(\d) = ".*"', lambda found: f'n{found[1]} = "{self.addresses[int(found[1]) - 1]}"', text)
        return text.replace('node_id = "n1"', f'node_id = "{server.node_id}"').replace("orders:Orders", app)

    def install(self, checkout):
        self.replog("cert", "ca")
        for server in self:
            self.replog("cert", "node", server.node_id, "--host", server.host)
            server.receive(checkout, CHECKOUT)
            server.receive(self.directory / "data/certificates" / server.node_id, f"{CHECKOUT}/n1")
            server.write("replog.toml", self.config(server, "kv"))
            server(commands(CHECKOUT_GUIDE, "systemd"))
        self.wait_ready()

    def start_afresh(self, app):
        for server in self:
            server("systemctl stop replog; rm -r /var/lib/replog")
            server.write(CONFIG, self.config(server, app))
        for server in self:
            server("systemctl start replog")
        self.wait_ready()

    def wait_ready(self):
        for server in self:
            server.wait_ready()


@contextmanager
def booted(image, directory):
    name = f"replogtest{os.getpid()}systemd"
    options = (
        *(f"--network={name}", f"--volume={name}:/mnt/backups", f"--workdir={CHECKOUT}"),
        *("--env=PIP_NO_INDEX=1", f"--env=PIP_FIND_LINKS={CHECKOUT}/cluster/wheels"),
        # systemd mounts cgroups of its own, and the unit's sandbox needs mount namespaces.
        *("--cap-add=SYS_ADMIN", "--security-opt=apparmor=unconfined", "--cgroupns=private"),
        *("--tmpfs=/run", "--tmpfs=/run/lock", "--tmpfs=/sys/fs/cgroup", "--env=container=docker"),
    )
    with ExitStack() as cleanup:
        run("docker", "network", "create", "--internal", name)
        cleanup.callback(run, "docker", "network", "rm", name)
        run("docker", "volume", "create", name)
        cleanup.callback(run, "docker", "volume", "rm", name)
        servers = []
        for node_id in ("n1", "n2", "n3"):
            container = run("docker", "run", "--detach", *options, image, "/lib/systemd/systemd").strip()
            cleanup.callback(run, "docker", "rm", "--force", container)
            servers.append(Server(node_id, container))
        for server in servers:
            wait_for(lambda server=server: server("systemctl is-active multi-user.target"))
        yield Servers(servers, directory)
