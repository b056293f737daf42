"""`replog up` and `replog init` give a service with a port of its own an address on each node."""

import json
import shutil
import socket
from pathlib import Path

import pytest
import yaml

from replog.server.config_file import load
from replog.server.declared_port import declared_port
from replog.server.local import LocalCluster, free_ports
from tests import ROOT
from tests.unit.cli.test_init import init, variables  # noqa: F401 - a fixture

MACHINE = """
import replog
class {name}(replog.StateMachine):
    apply = snapshot = restore = None
"""
SERVICE = """
from replog.service import HasPort, Service
class Own(Service, HasPort):
    default_port = 22002
"""


@pytest.mark.parametrize(
    ("sources", "port"),
    [
        ({"shop.py": SERVICE}, 22002),
        ({"shop.py": "def make():\n import api", "api.py": SERVICE.replace("port =", "port: int =")}, 22002),
        ({"src/shop/__init__.py": "from . import api", "src/shop/api.py": SERVICE.replace("22002", "PORT")}, 0),
        ({"shop.py": "from replog.service import HasPort as P\nclass A(P): pass"}, 0),
        ({"shop.py": "import api, missing, json, replog.service", "api.py": "import shop", "unused.py": SERVICE}, None),
        ({"shop.py": "not ( Python"}, None),
    ],
)
def test_the_port_is_found_in_the_modules_that_the_application_imports(sources, port, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name, text in sources.items():
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text)

    assert (declared_port("shop:Store"), declared_port("kv")) == (port, None)


# -- replog up ------------------------------------------------------------------------------------


@pytest.fixture
def up(replog, tmp_path, monkeypatch):
    """Prepares the clusters without a start, and returns the ports of the nodes and services."""

    async def skipped(_):
        return 0

    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr("replog.cli.up._run", skipped)
    monkeypatch.setattr("replog.server.services.load_application", lambda _: None)
    monkeypatch.setattr("replog.cli.up.is_loaded_state_machine", lambda _: True)
    monkeypatch.setattr("replog.cli.up.make_machine", lambda _: None)
    Path("with_port.py").write_text(MACHINE.format(name="A") + MACHINE.format(name="B") + SERVICE)

    def run(*arguments):
        done = replog("up", "--insecure", *arguments)
        assert done.code == 0, done.err
        nodes = [load(str(path), {}).node for path in sorted(Path("data").rglob("node.toml"))]
        for each in nodes:
            Path(each.data_dir).mkdir(exist_ok=True)
        addresses = [each.bind_address for each in nodes], [each.service_bind_address for each in nodes]
        return [[int(each.rpartition(":")[2]) for each in some if each] for some in addresses]

    return run


def test_up_gives_every_node_of_every_service_its_own_port_and_keeps_it(up):
    first = up("with_port:A", "with_port:B", "kv")

    assert [len(each) for each in first] == [9, 6]
    assert len({*first[0], *first[1]}) == 15
    assert up() == up("with_port:A") == first


def test_up_prefers_a_port_beside_the_chosen_one_unless_it_is_taken(up, monkeypatch):
    with socket.create_server(("127.0.0.1", taken := free_ports(1)[0])):
        monkeypatch.setattr("replog.cli.up.taken_port", lambda first, count: None)
        monkeypatch.setattr("replog.server.local_ports.taken_port", lambda port, _: port if port == taken else None)

        _, ports = up("with_port:A", "--port", taken - 1001)

    assert ports[::2] == [taken - 1, taken + 1]
    assert ports[1] not in (taken - 1, taken, taken + 1)


def test_up_adds_the_port_of_a_later_release_and_keeps_the_users_edits(up):
    for local in LocalCluster.create("data", process={"app": "with_port:A"}).nodes.values():
        Path(local.data_dir).mkdir()
        path = Path(local.config_path)
        path.write_text(path.read_text().replace("[node]", '[ node ] # mine\nservice_bind_address = ""'))

    assert len({*up()[1]}) == 3
    assert "# mine" in path.read_text()


# -- replog init ----------------------------------------------------------------------------------


@pytest.fixture
def example(init):  # noqa: F811
    shutil.copytree(ROOT / "examples/lmdb_store", ".", dirs_exist_ok=True)


def test_init_publishes_the_port_of_each_node(example, replog):
    done = replog("init", "store:Store", "--helm")

    assert "The service's own port will be at 127.0.0.1:8001,127.0.0.1:8002,127.0.0.1:8003." in done.out
    services = yaml.safe_load(Path("compose.yaml").read_text())["services"]
    for number in range(1, 6):
        node = services[f"node{number}"]
        loaded = load(None, variables("replog.env") | node["environment"] | {"REPLOG_DATA_DIR": "data"})
        assert loaded.node.service_bind_address == "0.0.0.0:7100"
        assert node["ports"][1] == f"127.0.0.1:${{REPLOG_SERVICE_PORT_{number}:-800{number}}}:7100"
    assert yaml.safe_load(Path("replog-chart/values.yaml").read_text())["service"]["ownPort"] == 6379


def test_init_avoids_the_ports_of_listeners_and_of_other_services(example, replog, monkeypatch):
    Path("with_port.py").write_text(MACHINE.format(name="A") + SERVICE)
    monkeypatch.setattr("replog.cli.init.taken_port", lambda first, count: first if first == 8001 else None)

    for _ in range(2):
        reports = json.loads(replog("init", "store:Store", "with_port:A", "--json").out)["services"]
        monkeypatch.setattr("replog.cli.init.taken_port", lambda first, count: first)  # the clusters run

        assert [each["service_addresses"].split(",")[0] for each in reports] == ["127.0.0.1:8011", "127.0.0.1:8021"]


def test_init_names_the_port_on_three_hosts(example, replog):
    done = replog("init", "store:Store", "--hosts", "alpha=10.0.0.1,beta=10.0.0.2,gamma=10.0.0.3")

    assert "will be at 10.0.0.1:6379,10.0.0.2:6379,10.0.0.3:6379." in done.out
    node = yaml.safe_load(Path("compose.hosts.yaml").read_text())["services"]["node"]
    assert node["network_mode"] == "host"
    assert "REPLOG_SERVICE_BIND_ADDRESS" not in node["environment"] | variables("replog.env")


def test_init_tells_how_to_publish_the_port_of_a_later_release(init, replog):  # noqa: F811
    Path("shop.py").write_text(MACHINE.format(name="A"))
    before = init("shop:A")
    assert "SERVICE" not in Path("compose.yaml").read_text() + Path(".env").read_text()
    Path("shop.py").write_text(MACHINE.format(name="A") + SERVICE)

    assert "compose.yaml does not publish the port of shop:A; delete it" in replog("init").err
    Path("compose.yaml").unlink()

    assert init().items() >= (before | {"REPLOG_SERVICE_PORT_1": "8001"}).items()
