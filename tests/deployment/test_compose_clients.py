"""The `certificates` service follows changes of `CLIENTS`."""

import pytest

from replog.cli.main import run
from replog.security.identity import identity_in
from replog.security.pem import read_certificates
from replog.security.trust import key_mark, read_revoked


@pytest.fixture
def up(tmp_path, monkeypatch):
    """Runs the commands that the compose files of all releases have."""
    (tmp_path / "certificates").mkdir()
    monkeypatch.chdir(tmp_path / "certificates")
    monkeypatch.setenv("REPLOG_DIR", str(tmp_path))
    for command in ("ca", "node node1", "client status-page", "client anna --role admin"):
        assert run(["cert", *command.split()]) == 0

    def up(clients):
        monkeypatch.setenv("CLIENTS", clients)
        for name, role, _ in (each.split(":") for each in clients.split()):
            run(["cert", "client", name, "--role", role, "--if-missing"])
        return run(["cert", "renew"])

    return up


def certificate(name="web"):
    return read_certificates(f"{name}/tls.crt")[0]


def role_at_the_nodes(presented):
    return None if key_mark(presented) in read_revoked("node1/revoked.txt") else identity_in(presented).role.value


@pytest.mark.parametrize(("role", "former"), [("reader", None), ("writer", "writer"), ("admin", "writer")])
def test_a_client_gets_its_listed_role_and_loses_a_higher_one(role, former, up):
    run(["cert", "client", "web", "--role", "writer"])  # as an earlier release has left it
    before = certificate()
    assert up(f"web:{role}:1") == up(f"web:{role}:1") == 0
    assert (role_at_the_nodes(certificate()), role_at_the_nodes(before)) == (role, former)


def test_a_removed_client_is_revoked_even_without_its_volume_and_can_return(up, tmp_path):
    up("web:writer:1")
    before, volume = certificate(), tmp_path / "certificates/web"
    volume.rename(tmp_path / "unmounted")
    assert up("") == 0
    assert (role_at_the_nodes(before), role_at_the_nodes(certificate("anna"))) == (None, "admin")
    (tmp_path / "unmounted").rename(volume)
    assert up("web:writer:1") == 0
    assert (role_at_the_nodes(before), role_at_the_nodes(certificate())) == (None, "writer")


@pytest.mark.parametrize("clients", ["web:raeder:1", "web:admin:1 web:reader:1"])
def test_an_unclear_list_is_refused_and_changes_nothing(clients, up, capsys):
    up("web:admin:1")
    assert up(clients) != 0
    assert "CLIENTS" in capsys.readouterr().err
    assert role_at_the_nodes(certificate()) == "admin"


def test_the_variable_means_nothing_outside_of_the_service(up, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert up("anna:reader:1") == 0
    assert identity_in(certificate("certificates/anna")).role.value == "admin"
