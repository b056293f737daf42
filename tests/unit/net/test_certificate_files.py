"""Certificate files that are mixed up, missing or open to others: each is named at the start."""

from __future__ import annotations

import itertools
import os
import shutil
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace

import pytest

from replog.config import CertificateFiles
from replog.errors import ConfigError
from replog.net.certificates import Certificates
from tests.support.certificates import Authority, revoke


@pytest.fixture
def files(tmp_path: Path) -> CertificateFiles:
    return Authority(tmp_path).node("n1")


def emptied(path: str) -> None:
    Path(path).write_text("")


def of_another(name: str) -> Callable[[str], None]:
    """Puts the file `name` of another cluster's node n1 in the place of one."""

    def put(path: str) -> None:
        other = Authority(Path(path).parent, "other").node("n1")
        shutil.copy(Path(other.certificate).parent / name, path)

    return put


@pytest.mark.parametrize(
    ("name", "spoil", "told"),
    [
        ("tls.key", lambda path: Path(path).unlink(), "a PEM file that can be read"),
        ("tls.key", emptied, "a PEM file with a private key"),
        ("tls.key", of_another("tls.key"), "the key of .*tls.crt; this one is for another certificate"),
        ("tls.key", of_another("tls.crt"), "a PEM file with a private key"),
        ("tls.crt", emptied, "a PEM file of certificates"),
        ("ca.crt", of_another("ca.crt"), "the CA that signed .*tls.crt"),
        ("tls.key", lambda path: Path(path).chmod(0o666), "it is world-writable .*0666.*chmod go-w"),
        ("ca.crt", lambda path: Path(path).chmod(0o646), "it is world-writable .*0646.*chmod go-w"),
        (".", lambda path: Path(path).chmod(0o777), "it is world-writable .*0777.*chmod go-w"),
        (".", lambda path: Path(path).chmod(0o1777), "it is world-writable .*1777.*chmod go-w"),
    ],
)
def test_a_node_does_not_start_and_the_file_is_named(
    files: CertificateFiles, name: str, spoil: Callable[[str], None], told: str
) -> None:
    path = Path(files.certificate).parent / name
    spoil(str(path))

    with pytest.raises(ConfigError, match=f"found '{path}', allowed: .*{told}"):
        Certificates(files, node="n1")


def test_a_key_that_every_user_can_read_is_warned_of(files: CertificateFiles, caplog: pytest.LogCaptureFixture) -> None:
    """It is no error: orchestrators mount secrets so, in containers with one user."""
    Path(files.key).chmod(0o644)
    Certificates(files, node="n1")
    assert not caplog.records, "nobody else gets into its directory"

    Path(files.key).parent.chmod(0o755)
    Certificates(files, node="n1")

    assert f"{files.key}: private key is world-readable" in caplog.text
    assert "chmod 600" in caplog.text


def test_a_secret_as_kubernetes_mounts_it_is_taken(files: CertificateFiles, monkeypatch: pytest.MonkeyPatch) -> None:
    Path(files.key).parent.chmod(0o1777)
    monkeypatch.setattr(os, "statvfs", lambda _: SimpleNamespace(f_flag=os.ST_RDONLY))

    assert Certificates(files, node="n1").seconds_left > 0


def test_a_revocation_counts_while_other_files_do_not_fit(files: CertificateFiles) -> None:
    certificates = Certificates(files, itertools.count().__next__, node="n1")
    Path(files.key).unlink()
    revoke(files, known_to=files)

    certificates.poll()

    assert certificates.trust.revoked
