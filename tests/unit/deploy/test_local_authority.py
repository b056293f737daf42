"""A new CA on one host, whose volumes are directories here."""

import shutil
import subprocess
from types import SimpleNamespace

import pytest

from replog.deploy import local_authority
from replog.deploy.host import Failure, Host


@pytest.fixture
def cluster(tmp_path):
    for name in ("authority/ca.key", "authority/ca.crt", "node1/tls.key", "node1/tls.crt", "node1/releases/1.json"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(name)

    def with_keys(script):
        return subprocess.run(["sh", "-euc", script], cwd=tmp_path, check=True, capture_output=True, text=True).stdout

    def issue(**_):
        assert not [*tmp_path.glob("authority/ca.*"), *tmp_path.glob("*/tls.*")], "these would be kept"
        (tmp_path / "authority/ca.key").write_text("new")

    names = {"program": "replog compose", "compose_name": "docker compose"}
    return SimpleNamespace(claim=lambda: None, with_keys=with_keys, issue_certificates=issue, host=Host(), **names)


def test_every_former_ca_is_set_aside_and_the_releases_stay(cluster, tmp_path):
    local_authority.replace(cluster)
    local_authority.replace(cluster)

    assert {path.read_text() for path in tmp_path.glob("authority/former-*/ca.key")} == {"authority/ca.key", "new"}
    assert (tmp_path / "node1/releases/1.json").exists()


def test_the_nodes_of_an_unfinished_restore_get_no_keys(cluster, tmp_path):
    (tmp_path / "node1/tls.key").rename(tmp_path / "node1/tls.key.locked")

    with pytest.raises(Failure, match="replog compose unlock"):
        local_authority.replace(cluster)

    assert (tmp_path / "authority/ca.key").read_text() == "authority/ca.key"


@pytest.mark.usefixtures("cluster")
def test_a_lost_ca_causes_no_error_message(tmp_path):
    shutil.rmtree(tmp_path / "authority")
    done = subprocess.run(["sh", "-euc", local_authority._SET_ASIDE], cwd=tmp_path, capture_output=True, check=True)

    assert (done.stderr, [*tmp_path.glob("*/tls.*")]) == (b"", [])
