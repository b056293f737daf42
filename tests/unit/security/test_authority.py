"""Certificates as replog makes them, and what OpenSSL says of them."""

from __future__ import annotations

import os
import ssl
import stat
import subprocess
from pathlib import Path

import pytest

from replog.config import CertificateFiles
from replog.errors import ConfigError
from replog.security.authority import Authority
from replog.security.identity import ClientRole, Subject
from replog.security.trust import parse_peer_certificate


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority.create(str(tmp_path / "authority"))


def shaken_hands(server: CertificateFiles, client: CertificateFiles, name: str = "replog") -> tuple[bytes, bytes]:
    """The certificates that both ends see of each other (DER). Raises what the handshake raises.

    With Python's strictest checks.
    """
    contexts = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    for context, files in zip(contexts, (server, client), strict=True):
        context.load_cert_chain(files.certificate, files.key)
        context.load_verify_locations(files.authority)
        context.verify_mode = ssl.CERT_REQUIRED
        context.verify_flags |= ssl.VERIFY_X509_STRICT
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = [
        contexts[1].wrap_bio(to_client, to_server, server_hostname=name),
        contexts[0].wrap_bio(to_server, to_client, server_side=True),
    ]
    waiting = list(ends)
    while waiting:
        end = waiting.pop(0)
        try:
            end.do_handshake()
        except ssl.SSLWantReadError:
            waiting.append(end)
    seen = [end.getpeercert(binary_form=True) for end in ends]
    assert seen[0] is not None
    assert seen[1] is not None
    return seen[0], seen[1]


@pytest.mark.long
def test_nodes_and_clients_know_each_other_by_their_certificates(authority: Authority, tmp_path: Path) -> None:
    node = authority.certify_node(str(tmp_path / "n1"), "n1", ["10.0.0.1", "n1.example.org", "localhost"])
    client = authority.certify_client(str(tmp_path / "anna"), "anna", ClientRole.WRITER)

    for name in ("replog", "localhost", "127.0.0.1", "::1", "10.0.0.1", "n1.example.org"):
        seen_by_client, seen_by_node = shaken_hands(node, client, name)

        assert parse_peer_certificate(seen_by_client)[0] == Subject("node", "n1", None, serial_of(node))
        assert parse_peer_certificate(seen_by_node)[0] == Subject(
            "client", "anna", ClientRole.WRITER, serial_of(client)
        )
    with pytest.raises(ssl.SSLError, match="mismatch"):
        shaken_hands(node, client, "other.example.org")
    with pytest.raises(ssl.SSLError, match="purpose"):  # a client cannot pretend to be a node
        shaken_hands(client, client)


def serial_of(files: CertificateFiles) -> str:
    command = ("openssl", "x509", "-in", files.certificate, "-noout", "-serial")
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip().removeprefix("serial=")


def test_a_key_is_for_its_user_alone_and_is_never_replaced(authority: Authority, tmp_path: Path) -> None:
    mask = os.umask(0)
    try:
        files = authority.certify_node(str(tmp_path / "made" / "n1"), "n1")
    finally:
        os.umask(mask)
    key = Path(files.key).read_bytes()

    for path, mode in ((files.key, 0o600), (tmp_path / "made" / "n1", 0o700), (tmp_path / "authority/ca.key", 0o600)):
        assert stat.S_IMODE(os.stat(path).st_mode) == mode
    with pytest.raises(ConfigError, match="a directory without one"):
        authority.certify_node(str(tmp_path / "made" / "n1"), "n1")
    with pytest.raises(ConfigError, match="a directory without a CA"):
        Authority.create(authority.directory)
    Path(files.certificate).unlink()
    authority.certify_node(str(tmp_path / "made" / "n1"), "n1")
    assert Path(files.key).read_bytes() == key


def test_an_authority_is_replaced_step_by_step_and_nobody_meets_a_stranger(
    authority: Authority, tmp_path: Path
) -> None:
    node = authority.certify_node(str(tmp_path / "n1"), "n1", ["10.0.0.1"])
    client = authority.certify_client(str(tmp_path / "anna"), "anna", ClientRole.READER)
    old = ssl.PEM_cert_to_DER_cert(Path(authority.directory, "ca.crt").read_text())

    for _ in range(3):
        authority = Authority.open(authority.directory)
        authority.rotate()
        for directory in ("n1", "anna"):  # in between, one has the new files and the other has not
            Authority.open(authority.directory).renew(str(tmp_path / directory))
            shaken_hands(node, client, "10.0.0.1")

    assert ssl.PEM_cert_to_DER_cert(Path(node.authority).read_text()) != old
    assert len(Path(authority.directory, "ca.key").read_text().split("BEGIN")) == 2


@pytest.mark.parametrize("name", ["", "n 1", "n1/admin", "x" * 65])
def test_a_name_that_cannot_be_one_is_refused_and_nothing_is_made(
    authority: Authority, tmp_path: Path, name: str
) -> None:
    with pytest.raises(ConfigError, match="1 to 64 characters"):
        authority.certify_node(str(tmp_path / "made"), name)
    with pytest.raises(ConfigError, match="1 to 64 characters"):
        authority.certify_client(str(tmp_path / "made"), name, ClientRole.ADMIN)
    with pytest.raises(ConfigError, match="without a port"):
        authority.certify_node(str(tmp_path / "made"), "n1", ["10.0.0.1:7000"])
    assert not (tmp_path / "made").exists()


def test_files_that_do_not_fit_are_named(authority: Authority, tmp_path: Path) -> None:
    files = authority.certify_client(str(tmp_path / "anna"), "anna", ClientRole.READER)
    other = authority.certify_client(str(tmp_path / "eve"), "eve", ClientRole.READER)
    Path(files.key).write_bytes(Path(other.key).read_bytes())
    with pytest.raises(ConfigError, match="one that matches the key"):
        authority.renew(str(tmp_path / "anna"))
    Path(files.key).write_text("-----BEGIN PRIVATE KEY-----\nrubbish\n-----END PRIVATE KEY-----\n")
    with pytest.raises(ConfigError, match=r"tls\.key.* no password"):
        authority.renew(str(tmp_path / "anna"))
    with pytest.raises(ConfigError, match="`replog cert ca` creates one"):
        Authority.open(str(tmp_path / "anna"))


def test_what_another_authority_has_signed_is_not_renewed(authority: Authority, tmp_path: Path) -> None:
    real = authority.certify_client(str(tmp_path / "anna"), "anna", ClientRole.READER)
    forged = Authority.create(str(tmp_path / "evil")).certify_client(str(tmp_path / "eve"), "root", ClientRole.ADMIN)
    with open(forged.certificate, "a") as chain:
        chain.write(Path(real.certificate).read_text())

    with pytest.raises(ConfigError, match="signed by this CA"):
        authority.renew_if_due(str(tmp_path / "eve"))


def test_what_was_revoked_is_not_renewed(authority: Authority, tmp_path: Path) -> None:
    serial = serial_of(authority.certify_node(str(tmp_path / "n1"), "n1"))
    Path(authority.directory, "revoked.txt").write_text(serial)

    with pytest.raises(ConfigError, match="not revoked"):
        authority.renew(str(tmp_path / "n1"))
