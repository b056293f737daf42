"""A release covers the application's containers, which run beside each node."""

import shutil
from pathlib import Path
from types import SimpleNamespace

import pytest

from replog.deploy import applications
from replog.deploy.host import Failure, Host
from replog.security.identity import ClientRole, identity_in
from replog.security.pem import read_certificates
from replog.security.trust import key_mark, read_revoked
from tests.unit.deploy.fake_hosts import NAMES

THREE = NAMES[:3]


def add_service(name, more=""):
    Host().append("compose.hosts.yaml", f"  {name}:\n    <<: *application\n    {more}\n")


@pytest.fixture
def shop(new_operator):
    add_service("web")
    new_operator("up")
    new_operator.world.started.clear()
    return new_operator


def certificate(shop, host):
    return read_certificates(str(shop.world.directory / host / "store/certificates/web/tls.crt"))[0]


def revoked(shop):
    return set(read_revoked(str(shop.world.directory / "alpha/store/certificates/node1/revoked.txt")))


@pytest.mark.long
def test_the_first_start_lists_each_step_once_and_ends_with_its_verdict(new_operator):
    add_service("web")

    done = new_operator.attempt("up")

    lines = (done.err + done.out).splitlines()
    assert (lines.count("Checking the certificates."), lines.count("Starting node1 on alpha.")) == (1, 1)
    assert lines[-1] == "Finished release 1. These are healthy: node1, node2, node3, web."


@pytest.mark.long
def test_a_misspelt_name_of_a_log_is_answered_with_the_services_too(shop):
    assert "there is no log of wbe. There are those of node1, node2, node3, web\n" in shop.refusal("logs wbe")


@pytest.mark.long
def test_callers_follow_the_nodes_in_an_upgrade_and_precede_them_in_a_rollback(shop):
    assert shop.deploy("second").count("These are healthy: node1, node2, node3, web.") == 1
    shop("rollback")
    shop("rollback 2")

    steps = ["node second", "web second", "web first", "node first", "node second", "web second"]
    assert shop.world.started == [(host, *step.split()) for step in steps for host in THREE]


@pytest.mark.long
def test_an_unhealthy_application_stops_at_one_host_and_leaves_its_log(shop):
    Path("code").write_text("bad web")

    assert "web on alpha fails its health check (500)" in shop.refusal("upgrade")
    assert shop.world.applications() == {"alpha": "bad web", "beta": "first", "gamma": "first"}
    assert "logs --release 2" in shop("rollback")

    assert shop.world.applications() == shop.world.running() == dict.fromkeys(THREE, "first")
    lines = sorted(shop.attempt("logs --release 2").out.splitlines())
    assert lines == [f"{name} | this is bad web" for name in ("node1", "node2", "node3", "web@node1")]
    assert sorted(shop.attempt("logs web").out.splitlines()) == [f"web@node{n} | this is first" for n in "123"]
    assert shop.attempt("logs --release 2 web").out == "web@node1 | this is bad web\n"
    assert "no node has had a release 9" in shop.refusal("logs --release 9")


@pytest.mark.long
def test_a_rollback_goes_on_if_the_former_application_needs_the_former_nodes(shop):
    Path("code").write_text("bad nodes")
    shop.refusal("upgrade")

    assert "so the nodes go back first" in shop("rollback")

    assert shop.world.applications() == shop.world.running() == dict.fromkeys(THREE, "first")


@pytest.mark.long
def test_a_rollback_to_an_unhealthy_application_is_no_success(new_operator):
    Path("code").write_text("bad web")
    add_service("web")
    new_operator.refusal("up")
    new_operator.deploy("second")

    assert "the application is not healthy" in new_operator.refusal("rollback")


@pytest.mark.long
def test_a_rollback_has_the_services_of_its_release(shop):
    add_service("worker")
    shop.deploy("second")
    assert len(shop.world.applications("worker")) == 3

    assert "differs from release 1: compose.hosts.yaml" in shop("rollback")
    shop("up")

    assert (shop.world.applications("worker"), len(shop.world.applications())) == ({}, 3)


@pytest.mark.long
def test_the_application_moves_with_a_node_and_its_former_key_is_revoked(shop):
    keys = {host: key_mark(certificate(shop, host)) for host in THREE}

    shop("replace gamma delta")

    assert [*shop.world.applications()] == ["alpha", "beta", "delta"]
    assert shop.world.hosts["alpha"].variables("web")["REPLOG_ENDPOINTS"] == "alpha:7001,beta:7001,delta:7001"
    assert revoked(shop) & set(keys.values()) == {keys["gamma"]}


@pytest.mark.long
def test_a_label_sets_the_role_and_only_a_new_certificate_needs_the_ca(shop):
    former, authority = certificate(shop, "beta"), Path(".replog/hosts/certificates/authority").resolve()
    shutil.move(authority, aside := shop.root / "aside")
    shop.deploy("second")
    Host().append("compose.hosts.yaml", "    labels: {replog.role: raeder}\n")
    assert "must be one of monitor, reader, writer, admin" in shop.refusal("upgrade")
    Path("compose.hosts.yaml").write_text(Path("compose.hosts.yaml").read_text().replace("raeder", "reader"))
    assert "needs the cluster's CA" in shop.refusal("upgrade")
    shutil.move(aside, authority)

    shop("upgrade")

    roles = [identity_in(each).role for each in (former, certificate(shop, "beta"))]
    assert (roles, key_mark(former) in revoked(shop)) == ([ClientRole.WRITER, ClientRole.READER], True)


def look(status="running", restarts=0, health=None, streak=0, code=0):
    state = {"Status": status, "ExitCode": code} | (
        {"Health": {"Status": health, "FailingStreak": streak}} if health else {}
    )
    return {"State": state, "RestartCount": restarts}


@pytest.mark.parametrize(
    ("looks", "verdict"),
    [
        ([look()] * 6, "healthy"),
        ([look()] * 4 + [look(restarts=1)] * 6, "healthy"),
        ([look(), look("restarting", 1), look(restarts=2)], "keeps stopping"),
        ([look(), look("exited")], "healthy"),
        ([look("exited", code=3)], "has exited with 3"),
        ([look(health="starting")] * 9 + [look(health="healthy")], "healthy"),
        ([look(health="unhealthy", streak=7), look(health="unhealthy", streak=8), look(health="healthy")], "healthy"),
        ([look(health="healthy", streak=1), look(health="unhealthy", streak=3)], "fails its health check"),
    ],
)
def test_the_verdict_on_a_container_comes_at_its_last_look(looks, verdict):
    watch = applications._Watch(looks[0])
    assert not any(map(watch.is_healthy, looks[:-1]))

    try:
        found = watch.is_healthy(looks[-1]) and "healthy"
    except Failure as failure:
        found = str(failure)

    assert found == verdict


def test_callers_wait_until_the_new_code_is_in_force(monkeypatch):
    monkeypatch.setattr("time.sleep", lambda _: None)
    rolling = {"notes": ["a rollout is in progress: ..."], "nodes": [{"node": "node1", "code_version": "new"}]}
    reports = [{}, rolling | {"code_version_in_force": "old"}, rolling | {"code_version_in_force": "new"}]

    applications.wait_for_new_code(SimpleNamespace(current_nodes=lambda: ["node1"], report=lambda _: reports.pop(0)))

    assert reports == []
