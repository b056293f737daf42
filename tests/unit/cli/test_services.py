"""How state machines are divided into services, and how commands find the cluster of each."""

import json
from pathlib import Path

import pytest

from replog.cli import options, up
from replog.security.authority import Authority
from replog.security.discovery import chosen
from replog.security.identity import ClientRole
from replog.server.local import LocalCluster
from replog.server.services import is_declared_state_machine, split_services

SOURCES = {
    "src/depot/__init__.py": "from .stores import *",
    "src/depot/base.py": "from replog import StateMachine as Machine\nclass Base(Machine): ...",
    "src/depot/stores.py": """
import only_in_the_image, replog.kv, replog as r
from . import base
class Store(only_in_the_image.Mixin, base.Base): ...
class Sql(r.StateMachine): ...
class Visits(r.Replicated): ...
class Loop(Loop.inner): ...
def make_store():
    return Store("path")
def make_objects():
    return [Visits()]
store = make_store()
""",
}


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("replog.deploy.scaffold.write_wheel", lambda directory: None)
    monkeypatch.setattr("replog.cli.init.taken_port", lambda first, count: None)
    for name, text in SOURCES.items():
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text)


@pytest.mark.parametrize("name", ["Store", "Sql", "make_store", "store"])
def test_a_state_machine_is_recognized_without_an_import(name):
    assert is_declared_state_machine(f"depot:{name}")


@pytest.mark.parametrize(
    "app", ["depot:Visits", "depot:make_objects", "depot:Loop", "a:B", "replog.objects:Queue[str]"]
)
def test_anything_else_counts_as_objects(app):
    assert not is_declared_state_machine(app)


def test_all_objects_are_one_service():
    found = split_services("MACHINE", ["depot:Visits,sql", "depot:Sql", "m=replog.objects:Dict[str,int]", "sql"])

    assert [(each.name, each.app) for each in found] == [
        ("objects", "depot:Visits,m=replog.objects:Dict[str,int]"),
        ("sql", "sql"),
        ("own-sql", "depot:Sql"),
    ]


class Found(BaseException):
    """Ends a command before it connects."""


@pytest.fixture
def target(replog, monkeypatch):
    """The first address and the certificate directory that a command would use."""

    def stop(*arguments, find=options.find_cluster):
        raise Found(find(*arguments))

    def call(command):
        with monkeypatch.context() as patch, pytest.raises(Found) as found:  # noqa: PT012
            patch.setattr(options, "find_cluster", stop)
            patch.setattr(options, "is_stopped", lambda *_: False)
            pytest.fail(str(replog(*command.split())))
        addresses, _, tls = found.value.args[0]
        return addresses[0], tls and Path(tls.certificate).parent.relative_to(Path.cwd()).as_posix()

    return call


@pytest.fixture
def deploy(replog):
    """Runs `replog init`, and issues the certificates as the first start does."""

    def run(*services):
        for each in json.loads(replog("init", *services, "--json").out)["services"]:
            if not Path(authority := f"ca/{each['project']}").exists():
                Authority.create(authority).certify_client(each["certificates"], "host", ClientRole.ADMIN)

    return run


def test_the_only_deployment_is_found_without_options(deploy, target, monkeypatch):
    Path("Dockerfile").touch()
    Path("data").mkdir()  # the application's own
    deploy("kv")

    assert target("status") == target("member list") == ("127.0.0.1:7001", "replog-cluster/.replog/client")
    monkeypatch.chdir("replog-cluster")
    monkeypatch.setenv("REPLOG_PORT_1", "8001")
    assert target("kv get a") == ("127.0.0.1:8001", ".replog/client")


def test_a_deployment_that_was_never_started_says_so(replog):
    replog("init")

    done = replog("status")

    assert (done.code, "start the cluster" in done.err) == (1, True)


def test_each_command_finds_the_deployment_of_its_service(deploy, target):
    deploy("depot:Store", "sql", "kv", "events", "depot:Visits")

    assert target("sql ;") == ("127.0.0.1:7011", "replog-sql/.replog/client")
    assert target("kv get a") == target("alarm list") == ("127.0.0.1:7021", "replog-kv/.replog/client")
    assert target("events list") == ("127.0.0.1:7031", "replog-events/.replog/client")
    objects = ("127.0.0.1:7041", "replog-objects/.replog/client")
    assert target("objects list") == target("check replog.objects:Queue[str]") == objects
    assert target("member list --dir replog-store/")[0] == "127.0.0.1:7001"
    assert target("status --dir replog-kv -e 127.0.0.1:7022") == ("127.0.0.1:7022", "replog-kv/.replog/client")


@pytest.mark.parametrize("command", ["member list", "kv get a"])
def test_an_ambiguous_command_names_the_choices(deploy, replog, target, command):
    deploy("sql")
    deploy("sql", "events")

    done = replog(*command.split())

    assert (done.code, "--dir . (sql) or --dir replog-events (events)" in done.err) == (2, True)
    assert target(f"{command} --dir .")[0] == "127.0.0.1:7001"


def test_no_command_falls_through_to_a_deployment(deploy, replog, target, monkeypatch):
    deploy("sql")
    assert replog("status", "--dir", "data").code == 2
    assert target("status -e other:1") == ("other:1", "")
    with monkeypatch.context() as patch:
        patch.setenv("REPLOG_DIR", "data")
        assert replog("status").code == 2
        patch.setenv("REPLOG_ENDPOINTS", "other:1")
        assert target("status") == ("other:1", "")
        assert target("status --dir .") == ("127.0.0.1:7001", ".replog/client")

    LocalCluster.create("data", 3)

    assert "the cluster in data is not running" in replog("sql", ";").err


def create(place, app):
    return LocalCluster.create(place, 1, secure=True, process={"app": app})


def test_each_command_and_client_finds_the_local_cluster_of_its_service(target, replog):
    objects, sql = create("data", "depot:Visits"), create("data/services/sql", "sql")

    assert target("objects list") == target("scrub --dir data") == (objects.addresses[0], "data/certificates/client")
    assert target("sql ;") == target("sql ; --dir data") == (sql.addresses[0], "data/services/sql/certificates/client")
    assert chosen(None, sql.addresses) == sql.certificate_files
    done = replog("status", "--json")
    reports = [json.loads(line) for line in done.out.splitlines()]
    assert (done.code, [each["service"] for each in reports]) == (1, ["objects", "sql"])


QUEUE, STORE = "replog.objects:Queue[str]", "replog.kv.store:KeyValueStore"


@pytest.mark.parametrize(
    ("existing", "names", "expected"),
    [
        ({}, [], {"data": "kv"}),
        ({}, [QUEUE, f"b={QUEUE}"], {"data": f"{QUEUE},b={QUEUE}"}),
        ({}, [f"kv,{STORE}"], {"data/services/kv": "kv", "data/services/keyvaluestore": STORE}),
        ({"data": "a:B"}, ["sql", QUEUE], {"data/services/sql": "sql", "data": QUEUE}),
        ({"data": "a:B", "data/services/sql": "sql"}, [], {"data": "kv", "data/services/sql": "kv"}),
        ({"data/services/sql": "sql"}, ["sql"], {"data/services/sql": "sql"}),
        ({"data/services/sql": "sql"}, ["kv"], {"data/services/kv": "kv"}),
        ({"data/services/b": "a:B"}, [QUEUE], {"data/services/objects": QUEUE}),
        ({"data/services/keyvaluestore": "a:KeyValueStore"}, [STORE], {"data/services/keyvaluestore-2": STORE}),
    ],
)
def test_up_continues_the_cluster_of_each_service(existing, names, expected):
    for place, app in existing.items():
        LocalCluster.create(place, 1, process={"app": app})

    assert up._place_services("data", names) == expected


def test_up_gives_a_further_service_the_next_ports():
    Path(LocalCluster.create("data", 3, port=7001).node("n1").data_dir).mkdir()

    assert up._first_ports("data", ["a", "data", "b"], 3, 7001) == {"a": 7004, "data": 0, "b": 7007}


@pytest.mark.parametrize(
    ("location", "expected"), [("a?b/", "a?b/sql"), ("s3://bucket/?region=eu", "s3://bucket/sql?region=eu")]
)
def test_each_service_has_its_own_folder_for_backups(location, expected):
    assert up._subfolder(location, "sql") == expected
