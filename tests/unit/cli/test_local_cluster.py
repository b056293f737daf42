"""A cluster on a laptop gets neither the backup location nor the secrets of the hosts."""

from pathlib import Path
from types import SimpleNamespace

import pytest
import yaml

from replog.deploy import env_file, layout
from replog.deploy.cluster import FIVE
from replog.deploy.host import Host, Result
from replog.deploy.hosts.cluster import SeveralHosts
from replog.deploy.hosts.environment import DEFAULT
from replog.server.config_file import load
from tests.unit.deploy.test_hosts import LISTED

HOSTS = ("--hosts", "alpha=10.0.0.1,beta=10.0.0.2,gamma=10.0.0.3")
PRODUCTION = ("s3://production/shop", "secret")
NOTHING = ("", None)
WRITTEN = "env_file: [replog.env, .replog/secrets.env]"


@pytest.fixture
def init(replog, tmp_path, monkeypatch):
    monkeypatch.setattr("replog.deploy.scaffold.write_wheel", lambda directory: None)
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "share"))
    (tmp_path / "shop").mkdir()
    monkeypatch.chdir(tmp_path / "shop")

    def run(*arguments):
        done = replog("init", *arguments)
        assert done.code == 0, done.err
        return done

    return run


def turn_on_the_backup(home="."):
    Host().append(f"{home}/{layout.SETTINGS}", "REPLOG_BACKUP_TO=s3://production/shop\n")
    Host().append(f"{home}/{layout.SECRETS}", "AWS_SECRET_ACCESS_KEY=secret\n")


def variables_of(service, file):
    definition, variables = yaml.safe_load(file.read_text())["services"][service], {}
    for name in definition["env_file"]:
        variables |= env_file.parse((file.parent / name).read_text())
    return variables | definition["environment"]


def of_local_nodes(home="."):
    """Return the backup location and the secret, which all five nodes must agree on."""
    given = [variables_of(node, Path(home, "compose.yaml")) | {"REPLOG_DATA_DIR": "data"} for node in FIVE]
    (found,) = {(load(None, each).node.backup_to, each.get("AWS_SECRET_ACCESS_KEY")) for each in given}
    return found


def of_hosts(home="."):
    variables = variables_of("node", Path(home, DEFAULT.compose_file))
    return variables["REPLOG_BACKUP_TO"], variables["AWS_SECRET_ACCESS_KEY"]


def as_an_earlier_release_wrote_it(init):
    init("sql")
    before = Path("compose.yaml").read_bytes()
    init(*HOSTS)
    Path("compose.yaml").write_bytes(before)
    Path("replog.local.env").unlink(missing_ok=True)
    turn_on_the_backup()


class Station(SimpleNamespace):
    __hash__ = object.__hash__


def hosts(monkeypatch, container):
    monkeypatch.setattr(Host, "run", lambda *_, **__: Result(0, ""))
    monkeypatch.setattr("replog.deploy.hosts.station.Station.container", lambda _: container)
    cluster = SeveralHosts(Host(), "replog compose", LISTED)
    cluster.stations = {"node1": Station(node="node1", name="node1", tidy_containers=lambda: None)}
    cluster.lock = cluster.is_moving = cluster.find_contact = lambda: None
    cluster.is_ready = lambda _: True
    cluster._compose = lambda *_, **__: Result(0, "")
    return cluster


@pytest.mark.parametrize(("services", "homes"), [(["kv"], ["."]), (["kv", "sql"], ["replog-kv", "replog-sql"])])
def test_only_the_hosts_back_up_in_a_new_project(init, services, homes):
    init(*services, *HOSTS)

    for home in homes:
        turn_on_the_backup(home)
        assert (of_local_nodes(home), of_hosts(home)) == (NOTHING, PRODUCTION)
    assert layout.homes(Host()) == homes


def test_a_project_on_one_host_keeps_its_backup(init):
    init("sql")
    turn_on_the_backup()

    init()

    assert of_local_nodes() == PRODUCTION


@pytest.mark.parametrize(
    "form",
    [WRITTEN, 'env_file:\n    - replog.env\n    - "./.replog/secrets.env" # keys'],
    ids=["as written", "reformatted"],
)
@pytest.mark.parametrize("newline", ["\n", "\r\n"])
def test_a_clone_of_an_earlier_project_is_separated_once_and_keeps_its_edits(init, form, newline):
    as_an_earlier_release_wrote_it(init)
    file = Path("compose.yaml")
    file.write_text(file.read_text().replace(WRITTEN, form) + "x-own: ../.replog/secrets.env\n", newline=newline)

    assert "changed  compose.yaml" in init().out

    separated = file.read_bytes()
    assert (of_local_nodes(), of_hosts()) == (NOTHING, PRODUCTION)
    assert separated.count(b"\n") == separated.count(newline.encode())
    assert b"x-own: ../.replog/secrets.env" in separated
    assert ("kept     compose.yaml" in init().out, file.read_bytes()) == (True, separated)


def test_a_local_cluster_can_have_a_backup_of_its_own(init):
    init("sql", *HOSTS)
    turn_on_the_backup()
    Path("replog.local.env").write_text("REPLOG_BACKUP_TO=/backups\n")

    init()

    assert (of_local_nodes(), of_hosts()) == (("/backups", None), PRODUCTION)


def test_a_clone_gets_the_local_settings_although_git_has_ignored_them(init):
    init("sql", *HOSTS)
    Path("replog.local.env").unlink()

    init()

    assert of_local_nodes() == NOTHING


def test_a_cluster_that_awaits_its_move_backs_up_until_the_hosts_start(init, monkeypatch):
    init("sql")
    turn_on_the_backup()
    Path(layout.CLIENT, "tls.crt").touch()  # its first start has issued this

    assert "keeps its backup location" in " ".join(init(*HOSTS).err.split())
    (cluster := hosts(monkeypatch, None)).claim()
    assert of_local_nodes() == PRODUCTION

    cluster.start(["node1"])
    assert (of_local_nodes(), of_hosts()) == (NOTHING, PRODUCTION)


def test_a_command_on_running_hosts_separates_an_earlier_project(init, monkeypatch, capsys):
    as_an_earlier_release_wrote_it(init)

    hosts(monkeypatch, {"Created": "", "Config": {"Labels": {}}}).claim()

    assert (of_local_nodes(), of_hosts()) == (NOTHING, PRODUCTION)
    assert "compose.yaml" in capsys.readouterr().err


def test_a_read_only_clone_can_still_operate_the_hosts(init, monkeypatch, capsys):
    def refuse(path, *_):
        raise PermissionError(13, "Permission denied", path)

    as_an_earlier_release_wrote_it(init)
    monkeypatch.setattr(Host, "append", refuse)

    hosts(monkeypatch, None).start(["node1"])

    assert "would use the hosts' backup location" in capsys.readouterr().err
