"""The systemd guide works as written, under a real systemd."""

import re
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests import ROOT
from tests.compat.releases import python_blocks
from tests.containers import images
from tests.containers.compose import wait_for
from tests.containers.guide import CHECKOUT_GUIDE, Load, commands
from tests.containers.systemd import CHECKOUT, CONFIG, booted

pytestmark = [pytest.mark.containers, pytest.mark.exhaustive, pytest.mark.timeout(1500)]
VISIT = """
import sys, replog, visits
with replog.blocking.ReplogClient(sys.argv[1:], tls="/root/client") as client:
    print(client.call(visits.Visits().add))
"""
A_QUERY = """
    @replog.query
    def total(self) -> int:
        return self.count
"""


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    if missing := images.engine_missing():
        pytest.skip(missing)
    try:
        image = images.systemd_image(tmp_path_factory.mktemp("image"))
    except images.NoImage as reason:
        pytest.skip(str(reason))
    checkout = tmp_path_factory.mktemp("checkout")
    images.build_context(checkout, images.python_version(image))
    with booted(image, tmp_path_factory.mktemp("operator")) as servers:
        servers.install(checkout)
        yield servers


def test_restarts_a_crash_and_a_reset_lose_no_write(servers):
    servers.start_afresh("kv")
    first, second, _ = servers

    with Load(servers.addresses, servers.certificates) as load:
        for server in servers:
            server("systemctl restart replog")
            server.wait_ready()
        first(f"kill -KILL {(killed := first.pid())}")
        wait_for(first.pid, lambda pid: pid not in (0, killed))
        first.wait_ready()
        second("systemctl stop replog; replog reset /var/lib/replog --yes; systemctl start replog")
        second.wait_ready()

    assert wait_for(load.is_on_every_node)


def test_a_running_node_takes_new_certificates_and_outlives_a_bad_reload(servers):
    servers.start_afresh("kv")
    server, pid = servers[0], servers[0].pid()
    (install,) = (line for line in commands(CHECKOUT_GUIDE, "systemd").splitlines() if "certificates" in line)

    servers.replog("cert", "node", "n1", "--host", server.host, "--out", "new")
    server.receive(servers.directory / "new", f"{CHECKOUT}/n1")
    server(install)
    wait_for(server.journal, lambda log: "new certificates are in use" in log)
    server(f"echo 'log_levle = \"debug\"' >>{CONFIG}")
    with pytest.raises(AssertionError, match=r"Job for replog\.service failed"):
        server("systemctl reload replog")

    wait_for(server.journal, lambda log: "log_levle" in log)
    server.wait_ready()
    assert server.pid() == pid


def is_backed_up(status):
    """Return whether the backup has reached the leader's commit index."""
    commit = re.search(r"leader +\S+ +(\S+)", status)
    return bool(commit) and f"backup: index {commit[1]} in" in status


def test_a_backup_is_restored_on_old_and_new_servers(servers):
    servers.start_afresh("kv")

    with Load(servers.addresses, servers.certificates) as load:
        for server in servers:
            server(f"""sed -i '/^node_id/a backup_to = "/mnt/backups/orders"' {CONFIG}""")
            server(commands("deployment", "Backups under systemd"))
            server.wait_ready()
        with load.paused():
            wait_for(lambda: servers.replog("status"), is_backed_up)
            plan = servers[0](f"replog backup restore /mnt/backups/orders --config {CONFIG} --force --dry-run")
            name, index = re.search(r"--backup (\S+) --to-index (\d+)", plan).groups()
            members = ",".join(f"{each.node_id}={each.address}" for each in servers)
            values = {
                "orders-20260301T020000Z-9f41c2": name,
                "--to-index 48211": f"--to-index {index}",
                "n1=10.0.0.1:7000,n2=10.0.0.2:7000,n3=10.0.0.3:7000": members,
            }
            trial, restore = (commands("backup", "Restoring", values, each) for each in (1, 2))
            for step in (trial, "systemctl stop replog"):
                for server in servers:
                    server(step)
            servers[-1]("rm -r /var/lib/replog")  # as on a new server
            for step in (restore, "systemctl start replog"):
                for server in servers:
                    server(step)
            servers.wait_ready()

    assert "epoch 1" in servers.replog("status")
    assert wait_for(load.is_on_every_node)


def test_a_node_starts_while_its_backup_folder_is_missing(servers):
    servers.start_afresh("kv")
    server = servers[0]
    server(commands("deployment", "Backups under systemd"))

    server(
        "mv /mnt/backups/orders /mnt/backups/away; systemctl restart replog; mv /mnt/backups/away /mnt/backups/orders"
    )

    server.wait_ready()
    assert server("systemctl is-active replog").strip() == "active"


def test_a_class_is_served_from_the_configuration_directory(servers):
    for server in servers:
        server.write("/etc/replog/visits.py", python_blocks(ROOT / "docs/index.md")[0])

    servers.start_afresh("visits:Visits")
    servers[0].receive(servers.certificates, "/root/client")
    servers[0].write("/root/visit.py", VISIT)
    visit = f"PYTHONPATH=/etc/replog /opt/replog/bin/python /root/visit.py {servers[1].address}"

    assert [servers[0](visit).strip() for _ in range(2)] == ["1", "2"]


def test_a_slow_sql_read_survives_the_restart_of_its_node(servers):
    """The read runs in a child process of the node, which must not get systemd's SIGTERM."""
    servers.start_afresh("sql")
    server, rows = servers[0], 10_000_000
    query = f"WITH c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < {rows}) SELECT count(*) FROM c"
    servers.replog("transfer-leader", server.node_id)

    with ThreadPoolExecutor() as threads:
        read = threads.submit(servers.replog, "sql", query, "--timeout", "100")
        # The child has threads once it has started. Stopping it keeps the read in flight.
        server(f"until ps -o nlwp= --ppid {server.pid()} | grep -q '[3-9]'; do sleep 0.05; done; sleep 0.2")
        server(f"pkill -STOP --oldest --parent {server.pid()}; systemctl restart replog")

        assert str(rows) in read.result()


def test_a_project_with_a_local_library_is_installed_and_changed(servers, tmp_path):
    """This test comes last, since it replaces the installation that the others share."""
    (library := tmp_path / "libs/steps").mkdir(parents=True)
    (library / "pyproject.toml").write_text('[project]\nname = "steps"\nversion = "1.0"\n')
    (library / "steps.py").write_text("STEP = 1\n")
    (tmp_path / "requirements.txt").write_text("replog\n./libs/steps\n")
    module = python_blocks(ROOT / "docs/index.md")[0].replace("+= 1", "+= steps.STEP")
    (tmp_path / "visits.py").write_text(f"import steps\n{module}")
    images.run(sys.executable, "-m", "replog_program", "init", "visits:Visits", "--systemd", directory=tmp_path)
    # The servers have no index from which the library's build could get its backend.
    images.run(
        sys.executable, "-m", "pip", "download", "--dest", ".replog/wheels", "setuptools", "wheel", directory=tmp_path
    )
    config = (tmp_path / "replog.toml").read_text()
    config = re.sub(r'(?m)^n(\d) = ".*"', lambda found: f'n{found[1]} = "{servers[int(found[1]) - 1].address}"', config)
    steps = commands("deployment", "Your project under systemd")
    for server in servers:
        server("systemctl disable --now replog; userdel replog")
        server("rm -r /usr/local/bin/replog /etc/replog /var/lib/replog /etc/systemd/system/replog.service*")
    for server in servers:
        server.receive(tmp_path, "/root/shop")
        own = config.replace('"n1"', f'"{server.node_id}"').replace("10.0.0.1:7000", server.address)
        server.write("/root/shop/replog.toml", own)
        server(f"cp -r n1 /root/shop; cp cluster/wheels/*.whl /root/shop/.replog/wheels; cd /root/shop\n{steps}")
    servers.wait_ready()
    assert servers.replog("objects", "call", "Visits.add").strip() == "1"

    for server in servers:
        server.write("/root/shop/visits.py", f"import steps\n{module}{A_QUERY}")
        server("\n".join(["systemctl stop replog; cd /root/shop", *steps.splitlines()[:2], "systemctl start replog"]))
        server.wait_ready()

    assert wait_for(lambda: servers.replog("objects", "call", "Visits.total")).strip() == "1"
