"""The parts of a cluster on several hosts that need no Docker. tests/containers has the rest."""

import re
import shutil
import subprocess
import sys
import time
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest

from replog.config import CertificateFiles
from replog.deploy.cluster import THREE
from replog.deploy.engine import Stream
from replog.deploy.host import Failure, Host
from replog.deploy.hosts import backup_files, checks, inventory, lock, ssh
from replog.deploy.hosts.certificates import Certificates
from replog.deploy.hosts.environment import DEFAULT
from replog.deploy.hosts.inventory import Inventory, Machine
from replog.security.authority import Authority
from replog.security.description import describe
from replog.security.pem import read_certificates
from replog.security.trust import key_mark, read_revoked

LISTED = Inventory(
    project="shop-1",
    port=7001,
    machines={
        "node1": Machine(ssh="admin@a.example:2222", address="10.0.0.1"),
        "node2": Machine(ssh="b", address="b"),
        "node3": Machine(ssh="[fd00::3]", address="fd00:0::3"),
    },
)


@pytest.fixture(autouse=True)
def clone(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "first"))


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_the_inventory_survives_an_editor(encoding):
    inventory.write(LISTED)
    Path(DEFAULT.inventory_file).write_text(Path(DEFAULT.inventory_file).read_text(), encoding=encoding, newline="\r\n")

    assert inventory.read() == LISTED
    assert LISTED.endpoints == ["10.0.0.1:7001", "b:7001", "[fd00:0::3]:7001"]


@pytest.mark.parametrize(
    ("old", "new", "cause"),
    [
        ("port = 7001", "prot = 7001", "prot"),
        ("port = 7001", "port = 80", "`port`"),
        ("shop-1", "../shop", "`project`"),
        ("node3 =", "node4 =", "node1 to node3"),
        ('ssh = "b"', 'ssh = "-oProxyCommand=x"', "invalid host"),
        ('address = "b"', 'address = "b:7001"', "without a port"),
        ('address = "b"', 'address = "10.0.0.1"', "two nodes"),
        ('address = "b"', 'address = "127.0.0.1"', "b=ADDRESS"),
        ("[nodes]", "<<<<<<< HEAD\n[nodes]", "line"),
    ],
)
def test_a_mistake_in_the_inventory_is_named(old, new, cause):
    inventory.write(LISTED)
    Path(DEFAULT.inventory_file).write_text(Path(DEFAULT.inventory_file).read_text().replace(old, new))

    with pytest.raises(Failure, match=f"{DEFAULT.inventory_file}.*{re.escape(cause)}"):
        inventory.read()


def test_a_host_has_the_address_that_ssh_uses_unless_it_names_one(tmp_path, monkeypatch):
    (tmp_path / "ssh").write_text('#!/bin/sh\nfor last; do :; done; echo "user me"; echo "hostname $last.example"\n')
    (tmp_path / "ssh").chmod(0o700)
    monkeypatch.setenv("PATH", str(tmp_path))

    assert ssh.machines_from("a, ssh://me@b:22=10.0.0.2,c=[fd00::3],") == [
        Machine(ssh="a", address="a.example"),
        Machine(ssh="me@b:22", address="10.0.0.2"),
        Machine(ssh="c", address="fd00::3"),
    ]


def test_mixed_architectures_are_refused():
    stations = {
        node: SimpleNamespace(
            machine=machine,
            engine=SimpleNamespace(platform="linux/aarch64" if node == "node2" else "linux/x86_64", identity=node),
        )
        for node, machine in LISTED.machines.items()
    }

    with pytest.raises(Failure, match="b is linux/aarch64"):
        checks.check_machines(stations, ())


@pytest.mark.parametrize(
    ("location", "mount", "is_shared"),
    [
        ("s3://bucket/shop", "", True),
        ("/backups", "", False),
        ("/mnt/backups/shop", "- /srv/nfs:/mnt/backups", True),
        ("/mnt/backups/shop", "# - /srv/nfs:/mnt/backups", False),
        ("/var/lib/replog/backups", "- data:/var/lib/replog", False),
    ],
)
def test_a_continuous_backup_needs_a_place_that_the_hosts_share(location, mount, is_shared):
    Path("replog.env").write_text(f"REPLOG_BACKUP_TO={location}\n")
    Path(DEFAULT.compose_file).write_text(f"volumes:\n  {mount}\n")

    if is_shared:
        assert checks.check_backup_location(Host()) is None
    else:
        with pytest.raises(Failure, match="do not share"):
            checks.check_backup_location(Host())


@pytest.mark.parametrize(
    ("arguments", "position", "path"),
    [
        ("/backups/a.rbk", 0, "first/replog/shop-1/backups/a.rbk"),
        ("--grep /backups --json old.rbk", 3, "old.rbk"),
        ("--to-time=now /backups --dry-run", 1, "first/replog/shop-1/backups"),
    ],
)
def test_the_backup_is_found_among_the_options(tmp_path, arguments, position, path):
    found = backup_files.location_in(LISTED, arguments.split())

    assert (found[0], found[1].absolute()) == (position, tmp_path / path)
    assert backup_files.location_in(LISTED, ["s3://bucket", "--grep", "x"]) is None


@pytest.mark.parametrize(
    ("source", "target"), [("echo cut; echo why >&2; exit 1", "cat"), ("yes", "echo why >&2; exit 1")]
)
def test_a_transfer_fails_if_either_end_does(source, target):
    with pytest.raises(Failure, match="why"):
        Stream("here", ("sh", "-c", source)).pipe_to(Stream("there", ("sh", "-c", target)))


def test_a_lost_host_is_reported_in_the_words_of_ssh():
    said = (
        'docker: error during connect: Head "http://docker.example.com/_ping": command [ssh -- gamma docker system'
        " dial-stdio] has exited with exit status 255, make sure the URL is valid: stderr=ssh: connect to host gamma"
        " port 22: Connection timed out\r\n\n\nRun 'docker run --help' for more information"
    )

    with pytest.raises(Failure) as raised, Stream("gamma", ("sh", "-c", 'echo "$0" >&2; exit 125', said)).held():
        pass

    assert (
        str(raised.value) == "gamma: the connection is lost: ssh: connect to host gamma port 22: Connection timed out"
    )


def test_settings_that_only_some_nodes_have_are_named_without_their_values():
    def container(node, *variables):
        own = (f"REPLOG_NODE_ID={node}", f"REPLOG_ADVERTISE_ADDRESS={node}:7001", "REPLOG_APP=sql")
        return {"Config": {"Env": [*own, *variables]}}

    former = [container(node, "SECRET=old") for node in THREE[:2]]
    replaced = container("node3", "SECRET=new", "REPLOG_BACKUP_TO=s3://bucket")

    assert checks.differing_settings(former) == []
    assert checks.differing_settings([*former, replaced]) == ["REPLOG_BACKUP_TO", "SECRET"]


def test_a_held_program_ends_with_the_block_and_keeps_its_error():
    program = Stream("here", (sys.executable, "-c", "print('held', flush=True); input()"))

    with pytest.raises(Failure, match="of the block"), program.held() as line:
        raise Failure(f"{line}: an error of the block")
    with pytest.raises(Failure, match="taken"), Stream("here", ("sh", "-c", "echo taken >&2; exit 1")).held():
        pass


class Volume:
    """Stands for a node's host. Its certificates are in a directory here."""

    def __init__(self, node):
        self.node, self.name, self.machine = node, node, LISTED.machines[node]
        self.directory = Path("store/certificates", node)
        self.directory.mkdir(parents=True)

    def shell(self, script, *, given=b""):
        script = "chown() { :; }; " + script.replace("/store", "store")
        return subprocess.run(["sh", "-euc", script], input=given, capture_output=True, check=True).stdout

    def files(self):
        return {path.name: path.read_bytes() for path in self.directory.iterdir()}

    def key(self):
        return key_mark(read_certificates(str(self.directory / "tls.crt"))[0])

    def revoked(self):
        return set(read_revoked(str(self.directory / "revoked.txt")))


@pytest.fixture
def volumes(monkeypatch):
    monkeypatch.setattr("time.sleep", lambda _: None)
    made = {node: Volume(node) for node in THREE}
    certificates(made).update(is_new_cluster=True)
    return made


def certificates(volumes):
    return Certificates(Host(), LISTED, volumes)


def contents(volumes):
    return {node: each.files() for node, each in volumes.items()}


def become_a_teammate(monkeypatch, *, with_authority):
    authority = LISTED.kept / "certificates/authority"
    monkeypatch.setenv("XDG_DATA_HOME", str(Path("second").absolute()))
    if with_authority:
        shutil.copytree(authority, LISTED.kept / "certificates/authority")


def test_each_node_gets_only_its_own_key_and_keeps_it(volumes):
    before = contents(volumes)
    certificates(volumes).update()

    assert contents(volumes) == before
    assert {name for files in before.values() for name in files} == {"ca.crt", "issued.txt", "tls.crt", "tls.key"}
    assert [path.parent.name for path in LISTED.kept.rglob("tls.key")] == ["client"]
    found = describe(CertificateFiles.in_directory(str(volumes["node1"].directory)))
    assert (found.identity.name, "10.0.0.1" in found.hosts, found.problems) == ("node1", True, ())


def test_a_clone_without_the_authority_changes_no_certificate(volumes, monkeypatch, capfd):
    before = contents(volumes)
    become_a_teammate(monkeypatch, with_authority=False)
    Authority.create(str(LISTED.kept / "certificates/authority"))  # a CA that the cluster does not know

    certificates(volumes).update()
    assert contents(volumes) == before
    assert "is not the cluster's CA" in capfd.readouterr().err
    (volumes["node3"].directory / "tls.crt").unlink()
    with pytest.raises(Failure, match="--add-ca"):
        certificates(volumes).update()


@pytest.mark.long
def test_a_new_key_revokes_the_former_one_whichever_clone_issued_it(volumes, monkeypatch, tmp_path):
    become_a_teammate(monkeypatch, with_authority=True)
    former = set()
    for home in ("second", "first"):
        monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / home))
        former.add(volumes["node3"].key())
        shutil.rmtree(volumes["node3"].directory)
        volumes["node3"] = Volume("node3")
        certificates(volumes).update()

    assert [each.revoked() for each in volumes.values()] == [former] * 3
    assert len({volumes["node3"].key(), *former}) == 3


def test_a_locked_node_stays_locked_with_a_new_key(volumes):
    directory = volumes["node2"].directory
    former = (directory / "tls.key").rename(directory / "tls.key.locked").read_bytes()

    certificates(volumes).replace_authority()

    assert not (directory / "tls.key").exists()
    assert (directory / "tls.key.locked").read_bytes() != former
    assert len([*LISTED.kept.glob("certificates*/authority/ca.key")]) == 2


@pytest.mark.long
def test_the_nodes_follow_a_rotation_with_their_keys(volumes):
    keys, former = [each.key() for each in volumes.values()], volumes["node1"].files()["ca.crt"]

    for _ in range(3):
        Authority.open(str(LISTED.kept / "certificates/authority")).rotate()
        certificates(volumes).update()

    assert [each.key() for each in volumes.values()] == keys
    assert former not in volumes["node1"].files()["ca.crt"]
    assert describe(CertificateFiles.in_directory(str(volumes["node1"].directory))).problems == ()


def test_the_users_own_connect_timeout_is_kept(tmp_path, monkeypatch):
    cases = '-G*slow) echo connecttimeout 45 ;; -G*) echo connecttimeout none ;; *) echo "$*" >>calls ;;'
    script = f'case "$*" in {cases} esac'
    (tmp_path / "ssh").write_text(f"#!/bin/sh\n{script}\n")
    (tmp_path / "ssh").chmod(0o700)
    monkeypatch.setenv("PATH", str(tmp_path))

    with closing(ssh.Connections()) as connections:
        connections.open("slow")
        connections.open("other")

    assert re.findall(r"ConnectTimeout=(\d+)", Path("calls").read_text()) == ["45", "10"]


def test_a_program_that_hangs_before_its_first_line_is_a_failure(monkeypatch):
    monkeypatch.setattr("replog.deploy.engine._ANSWER_SECONDS", 0.05)

    with pytest.raises(Failure, match="has not started"), Stream("gamma", ("sleep", "60")).held():
        pass


@pytest.mark.slow
@pytest.mark.parametrize(("interval", "lease", "is_kept"), [(0.01, "60", True), (60, "0.05", False)])
def test_a_lock_ends_if_its_holder_is_silent(interval, lease, is_kept):
    with Stream("here", ("sh", "-c", lock._PROGRAM, lease)).renewed(interval) as is_held:
        deadline = time.monotonic() + (0.3 if is_kept else 30)
        while is_held() and time.monotonic() < deadline:
            time.sleep(0.01)
        assert is_held() == is_kept
    assert not is_held()


def test_earlier_backups_are_copied_without_replacing_any(tmp_path):
    for directory, text in (("old/compose", "former"), ("new", "present")):
        Path(directory).mkdir(parents=True)
        Path(directory, "a.rbk").write_text(text)
    Path("old/a.rbk").write_text("former")

    assert backup_files.unpack_missing(Stream("here", ("tar", "c", "-C", "old", ".")), Path("new")) == 1
    assert [Path("new", name).read_text() for name in ("a.rbk", "compose/a.rbk")] == ["present", "former"]
