"""While a CA is replaced, every node can talk to every other one, and to every client."""

import shutil
from pathlib import Path

import pytest

from replog.deploy.host import Failure
from replog.security.authority import Authority
from replog.security.description import signer_of
from replog.security.identity import ClientRole
from replog.security.pem import read_certificates
from tests.unit.deploy.test_hosts import (  # noqa: F401
    LISTED,
    Volume,
    become_a_teammate,
    certificates,
    clone,
    contents,
    volumes,
)

# ruff: noqa: F811


def accepts(directory, other):
    return signer_of(read_certificates(f"{other}/tls.crt")[:1], read_certificates(f"{directory}/ca.crt")) is not None


def reached_by(client, volumes):
    return [
        node for node, each in volumes.items() if accepts(client, each.directory) and accepts(each.directory, client)
    ]


def issue(name):
    Authority.open(str(LISTED.kept / "certificates/authority")).certify_client(name, name, ClientRole.WRITER)
    return name


@pytest.fixture(autouse=True)
def _nodes_always_trust_each_other(clone, monkeypatch, volumes):
    shell = Volume.shell

    def checked(self, *arguments, **options):
        output = shell(self, *arguments, **options)
        equipped = [each.directory for each in volumes.values() if (each.directory / "tls.crt").exists()]
        assert all(accepts(one, other) for one in equipped for other in equipped)
        return output

    monkeypatch.setattr(Volume, "shell", checked)


@pytest.mark.long
@pytest.mark.parametrize("is_lost", [False, True])
def test_both_kinds_of_client_work_until_the_former_ca_is_dropped(volumes, monkeypatch, is_lost):
    old = issue("old")
    if is_lost:
        become_a_teammate(monkeypatch, with_authority=False)

    certificates(volumes).add_authority()
    new = issue("new")
    certificates(volumes).add_authority()  # a repetition keeps the new CA
    certificates(volumes).update()  # as in each deployment
    assert reached_by(old, volumes) == reached_by(new, volumes) == [*volumes]

    certificates(volumes).drop_superseded()
    assert not any(accepts(each.directory, old) for each in volumes.values())
    assert reached_by(new, volumes) == reached_by(LISTED.client_certificates, volumes) == [*volumes]


def test_a_clone_with_the_former_ca_undoes_nothing(volumes, monkeypatch, tmp_path):
    become_a_teammate(monkeypatch, with_authority=True)
    certificates(volumes).add_authority()
    before = contents(volumes)
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "first"))

    certificates(volumes).update()

    assert contents(volumes) == before
    with pytest.raises(Failure, match="needs the cluster's CA"):
        certificates(volumes).drop_superseded()


@pytest.mark.long
def test_a_copy_from_the_overlap_does_not_bring_the_former_ca_back(volumes, monkeypatch, tmp_path):
    old = issue("old")
    certificates(volumes).add_authority()
    become_a_teammate(monkeypatch, with_authority=True)
    certificates(volumes).drop_superseded()
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "first"))

    certificates(volumes).update()

    assert not any(accepts(each.directory, old) for each in volumes.values())


def test_a_host_can_be_replaced_during_the_overlap(volumes, monkeypatch):
    old, former_key = issue("old"), volumes["node3"].key()
    become_a_teammate(monkeypatch, with_authority=False)
    shutil.rmtree(volumes.pop("node3").directory)
    certificates(volumes).add_authority()
    volumes["node3"] = Volume("node3")

    certificates(volumes).update()

    assert (reached_by(old, volumes), reached_by(issue("new"), volumes)) == (["node1", "node2"], [*volumes])
    assert former_key in volumes["node1"].revoked()


@pytest.mark.long
def test_a_host_that_has_missed_both_steps_gets_a_new_key(volumes):
    absent = volumes.pop("node3")
    certificates(volumes).add_authority()
    certificates(volumes).drop_superseded()

    certificates(volumes | {"node3": absent}).update()

    assert reached_by(issue("new"), volumes | {"node3": absent}) == ["node1", "node2", "node3"]
    assert len(read_certificates(str(Path(absent.directory, "ca.crt")))) == 1


@pytest.mark.parametrize("step", ["update", "add_authority"])
def test_a_host_that_has_missed_a_replacement_does_not_bring_a_leaked_ca_back(volumes, monkeypatch, tmp_path, step):
    old, all_nodes = issue("old"), dict(volumes)
    become_a_teammate(monkeypatch, with_authority=True)
    volumes.clear()  # they do not trust each other meanwhile
    present = {node: all_nodes[node] for node in ("node1", "node2")}
    certificates(present).replace_authority()
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "first"))

    getattr(certificates(all_nodes), step)()

    assert not any(accepts(each.directory, old) for each in present.values())


def revoke_a_node(volumes):
    certificates({node: volumes[node] for node in ("node1", "node2")}).update(revoked=["node3"])


def drop_the_former_ca(volumes):
    certificates(volumes).add_authority()
    certificates(volumes).drop_superseded()


@pytest.mark.parametrize(
    "change", [lambda volumes: certificates(volumes).add_authority(), drop_the_former_ca, revoke_a_node]
)
def test_a_change_is_in_force_when_its_command_ends(volumes, monkeypatch, change):
    """A node loads its files only while the command waits."""

    def trust():
        return [(Path(each.directory, "ca.crt").read_bytes(), each.revoked()) for each in volumes.values()]

    loaded = [trust()]
    monkeypatch.setattr("time.sleep", lambda _: loaded.append(trust()))

    change(volumes)

    assert loaded[0] != loaded[-1] == trust()


def test_a_deployment_that_changes_no_certificate_does_not_wait(volumes, monkeypatch):
    waits = []
    monkeypatch.setattr("time.sleep", waits.append)

    certificates(volumes).update()

    assert not waits
