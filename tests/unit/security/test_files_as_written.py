"""Revocation lists and PEM files as people and tools write them, and outside CAs."""

import itertools
import logging
import re
import ssl
import textwrap
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from replog.config import CertificateFiles
from replog.errors import ConfigError
from replog.net.certificates import Certificates, read_pem
from replog.security import authority as own
from replog.security.description import describe
from replog.security.identity import ClientRole, serial_of
from replog.security.pem import read_certificates, write_certificates, write_keys
from replog.security.revocation import revoke
from replog.security.trust import TrustStore, add_revoked, parse_peer_certificate, read_revoked
from tests.support.certificates import Authority

SERVER, CLIENT = ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH


@pytest.fixture
def authority(tmp_path):
    return Authority(tmp_path)


def is_revoked(files, trust):
    return trust.revokes(parse_peer_certificate(read_certificates(files.certificate)[0].public_bytes(Encoding.DER))[1])


def listed_in(directory):
    return TrustStore({}, frozenset(read_revoked(f"{directory}/revoked.txt")))


def pairs(digits, separator):
    return separator.join(textwrap.wrap(digits, 2))


def spellings(certificate):
    serial = serial_of(certificate)
    return [
        f"serial={serial}",
        f"        Serial Number:\n            {pairs(serial.lower(), ':')}",
        f"Serial Number: {certificate.serial_number} (0x{certificate.serial_number:x})",
        f"0x{serial.lower()}  # anna",
        f"00{serial}\tanna",
        f'"{serial}",',
        f'"serial": "{serial}"',
        f"- {serial}",
        f"{serial};anna;2026-01-01",
        f"{'AB' * 20}, {serial}",
        "\u200e" + pairs(serial.lower(), " "),
        str(certificate.serial_number),
        "sha256 Fingerprint=" + pairs(certificate.fingerprint(hashes.SHA256()).hex().upper(), ":"),
        certificate.fingerprint(hashes.SHA1()).hex(),
    ]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_a_certificate_is_revoked_however_the_list_names_it(authority, tmp_path, encoding):
    stolen, other = authority.client("anna"), authority.client("bob")
    for line, ending in zip(spellings(read_certificates(stolen.certificate)[0]), itertools.cycle(("\n", "\r\n", "\r"))):
        text = f"{line}\n\n# gestohlen in Köln".replace("\n", ending)
        (tmp_path / "revoked.txt").write_bytes(text.encode(encoding, "ignore"))

        assert is_revoked(stolen, listed_in(tmp_path)), line
        assert not is_revoked(other, listed_in(tmp_path)), line


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-be", "cp1252"])
def test_a_list_in_another_encoding_stops_a_start_and_on_reload_lets_nobody_in(authority, encoding):
    node, stolen = authority.node("n1"), authority.client("anna")
    certificates = Certificates(node, itertools.count().__next__, node="n1")
    Path(node.revoked).write_text(f"{serial_of(read_certificates(stolen.certificate)[0])} # Köln\n", encoding)

    certificates.poll()

    assert is_revoked(stolen, certificates.trust)
    with pytest.raises(ConfigError, match=r"revoked\.txt.*UTF-8"):
        Certificates(node, node="n1")


def test_adding_to_a_list_keeps_its_comments_and_writes_what_earlier_releases_read(tmp_path):
    path = tmp_path / "revoked.txt"
    path.write_bytes("# stolen keys\r\nserial=0a:1b anna # Monday\r\n".encode("utf-8-sig"))

    add_revoked(str(path), {"CD": "CD  bob\nEF"})

    assert path.read_text() == "# stolen keys\n0A1B  anna # Monday\nCD  bob\\nEF\n"
    assert all(re.fullmatch("[0-9A-Fa-f]{2,64}", line.split()[0]) for line in path.read_text().splitlines()[1:])


@pytest.mark.parametrize("line", ["anna {}", "ada {}", "2026-01-01 {}", "1 {}", '{{"serial": "{}"}}', "12 anna {}"])
def test_an_unreadable_line_stops_a_start_and_on_reload_lets_nobody_in(authority, caplog, line):
    node = authority.node("n1")
    earlier, garbled, later, innocent = (authority.client(name) for name in "abcd")
    first, second, third = (serial_of(read_certificates(each.certificate)[0]) for each in (earlier, garbled, later))
    Path(node.revoked).write_text(first)
    clock = [0]
    certificates = Certificates(node, lambda: clock[0], node="n1")

    Path(node.revoked).write_text(f"# stolen\n{line.format(second)}\n{third}\n")
    for clock[0] in (40, 80, 120):
        certificates.poll()

    assert [is_revoked(each, certificates.trust) for each in (earlier, garbled, later, innocent)] == [1, 1, 1, 0]
    assert [record.levelno for record in caplog.records] == [logging.ERROR] * 2, "once a minute"
    assert "revoked.txt, line 2" in certificates.revocation_error
    with pytest.raises(ConfigError, match=r"revoked\.txt, line 2: found .*allowed: a line that begins with a serial"):
        Certificates(node, node="n1")

    Path(node.revoked).write_text(f"{second}\n{third}\n")
    clock[0] += 1
    certificates.poll()
    assert is_revoked(earlier, certificates.trust), "the file may be incomplete, as during a copy"
    clock[0] += 1
    certificates.poll()
    assert not is_revoked(earlier, certificates.trust)
    assert not certificates.revocation_error
    assert first in caplog.text.partition("no longer revoked: ")[2]


@pytest.mark.parametrize(
    "spoil", [Path.mkdir, lambda path: path.symlink_to("gone"), lambda path: (path.touch(), path.chmod(0o666))]
)
def test_a_list_that_cannot_be_used_is_an_error_and_not_an_empty_list(authority, caplog, spoil):
    node = authority.node("n1")
    Path(node.revoked).write_text("AB")
    certificates = Certificates(node, itertools.count().__next__, node="n1")
    Path(node.revoked).unlink()
    spoil(Path(node.revoked))

    certificates.poll()

    assert certificates.trust.revoked == {"AB"}
    assert [record.levelno for record in caplog.records] == [logging.ERROR]
    with pytest.raises(ConfigError, match=r"revoked\.txt"):
        Certificates(node, node="n1")


def handshake(server, client):
    """Raises `ssl.SSLError` unless each end accepts the other."""
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = [
        Certificates(client, listens=False).for_client().wrap_bio(back, there, server_hostname="replog"),
        Certificates(server, node="n1").for_server().wrap_bio(there, back, server_side=True),
    ]
    for end in ends * 3:
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()
    assert all(end.getpeercert() for end in ends)


PEM_VARIANTS = {
    "bom": lambda text: text.encode("utf-8-sig"),
    "windows": lambda text: text.replace("\n", "\r\n").encode(),
    "cr": lambda text: text.replace("\n", "\r").encode(),
    "attributes": lambda text: ("Bag Attributes\n    friendlyName: Köln\n" + text).encode(),
}
NOT_PEM = {
    "utf-16": lambda text: text.encode("utf-16"),
    "utf-16 without a mark": lambda text: text.encode("utf-16-le"),
    "indented": lambda text: textwrap.indent(text, "    ").encode(),
    "one line": lambda text: text.replace("\n", " ").encode(),
    "escaped": lambda text: ('"' + text.replace("\n", "\\n") + '"').encode(),
    "latin-1": lambda text: ("friendlyName: Köln\n" + text).encode("latin-1"),
    "der": lambda text: ssl.PEM_cert_to_DER_cert(text.replace("PRIVATE KEY", "CERTIFICATE")),
}


@pytest.mark.parametrize("variant", PEM_VARIANTS)
def test_pem_files_work_however_they_were_saved(authority, variant):
    node, client = authority.node("n1"), authority.client("anna")
    for path in (path for files in (node, client) for path in (files.certificate, files.key, files.authority)):
        strict = Path(path).read_bytes()
        Path(path).write_bytes(PEM_VARIANTS[variant](strict.decode()))
        assert read_pem(path) == strict

    handshake(node, client)


@pytest.mark.parametrize("variant", NOT_PEM)
@pytest.mark.parametrize("file", ["certificate", "key", "authority"])
def test_a_file_that_is_not_pem_in_utf_8_is_refused_by_name(authority, variant, file):
    path = Path(getattr(node := authority.node("n1"), file))
    path.write_bytes(NOT_PEM[variant](path.read_text()))

    with pytest.raises(ConfigError, match=rf"{path.name}.*PEM file( in UTF-8|; a BEGIN line)"):
        Certificates(node, node="n1")


def test_a_truncated_bundle_is_refused(authority):
    node = authority.node("n1")
    Path(node.authority).write_text((Path(node.authority).read_text() * 2)[:-40])

    with pytest.raises(ConfigError, match=r"ca\.crt.*no matching END line"):
        Certificates(node, node="n1")


def test_a_file_without_pem_is_not_handed_to_grpc_as_nothing(tmp_path):
    (tmp_path / "ca.crt").write_text("404 Not Found")

    with pytest.raises(ConfigError, match=r"ca\.crt.*a PEM file"):
        read_pem(str(tmp_path / "ca.crt"))


def issue(name, issuer=None, *, names=(), usages=(), serial=None):
    """A key and a certificate of an outside CA. Without `names` it is that of a CA."""
    key, subject = ec.generate_private_key(ec.SECP256R1()), x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
    now = datetime.now(UTC)
    builder = x509.CertificateBuilder(
        issuer[1].subject if issuer else subject, subject, key.public_key(), serial or x509.random_serial_number()
    )
    builder = builder.not_valid_before(now - timedelta(days=1)).not_valid_after(now + timedelta(days=90))
    builder = builder.add_extension(x509.BasicConstraints(not names, None), critical=True)
    if names:
        general = [(x509.UniformResourceIdentifier if ":" in each else x509.DNSName)(each) for each in names]
        builder = builder.add_extension(x509.SubjectAlternativeName(general), critical=False)
    if usages:
        builder = builder.add_extension(x509.ExtendedKeyUsage(usages), critical=False)
    return key, builder.sign(issuer[0] if issuer else key, hashes.SHA256())


def saved(directory, leaf, chain, trusted):
    files = CertificateFiles.in_directory(str(directory))
    write_keys(files.key, [leaf[0]])
    write_certificates(files.certificate, [each[1] for each in (leaf, *chain)])
    write_certificates(files.authority, [each[1] for each in trusted])
    return files


@pytest.mark.parametrize(
    ("chain", "trusted"), [("", "i"), ("i", "i"), ("i", "r"), ("ir", "r"), ("", "ri"), ("ir", "i")]
)
def test_an_intermediate_ca_may_be_in_either_file(tmp_path, chain, trusted):
    root = issue("root")
    cas = {"r": root, "i": issue("issuing", root)}
    chain, trusted = [cas[each] for each in chain], [cas[each] for each in trusted]
    node = saved(tmp_path / "n1", issue("n1", cas["i"], names=["replog:node/n1", "replog"]), chain, trusted)
    client = saved(tmp_path / "anna", issue("anna", cas["i"], names=["replog:client/anna/admin"]), chain, trusted)

    handshake(node, client)
    assert describe(node).problems == ()


def test_trusting_an_intermediate_ca_does_not_trust_its_siblings(tmp_path):
    root = issue("root")
    ours, theirs = issue("ours", root), issue("theirs", root)
    node = saved(tmp_path / "n1", issue("n1", ours, names=["replog:node/n1", "replog"]), [], [ours])
    client = saved(tmp_path / "eve", issue("eve", theirs, names=["replog:client/eve/admin"]), [theirs, root], [ours])

    with pytest.raises(ssl.SSLCertVerificationError):
        handshake(node, client)


@pytest.mark.parametrize(
    ("host", "usages", "cause"), [("n1.example", [SERVER, CLIENT], "DNS:replog"), ("replog", [CLIENT], "serverAuth")]
)
def test_a_node_does_not_start_with_a_certificate_that_clients_reject(tmp_path, host, usages, cause):
    root = issue("root")
    node = saved(tmp_path, issue("n1", root, names=["replog:node/n1", host], usages=usages), [], [root])

    with pytest.raises(ConfigError, match=cause):
        Certificates(node, node="n1")
    assert cause in describe(node).problems[0]


def test_a_certificate_that_only_peers_reject_is_logged(tmp_path, caplog):
    root = issue("root")
    node = saved(tmp_path, issue("n1", root, names=["replog:node/n1", "replog"], usages=[SERVER]), [], [root])

    Certificates(node, node="n1")

    assert "clientAuth" in caplog.text


@pytest.mark.parametrize("who", ["anna/tls.crt", "anna", "serial=1000", "0x1000", "10:00"])
@pytest.mark.parametrize(("directory", "out"), [("n1", None), ("data", "n1")])
def test_a_certificate_of_an_outside_ca_is_revoked_without_its_key(tmp_path, monkeypatch, who, directory, out):
    monkeypatch.chdir(tmp_path)
    root = issue("root")
    node = saved("n1", issue("n1", root, names=["replog:node/n1", "replog"]), [], [root])
    anna = saved("anna", issue("anna", root, names=["replog:client/anna/admin"], serial=0x1000), [], [root])

    assert revoke(who, directory, out).path == node.revoked

    assert is_revoked(anna, listed_in("n1"))
    assert not is_revoked(node, listed_in("n1"))
    with pytest.raises(ConfigError, match="to distrust a CA"):
        revoke(node.authority, directory)


def test_a_name_revokes_all_keys_of_its_holder_wherever_they_are(tmp_path):
    home = tmp_path / "data/certificates/authority"
    ca = own.Authority.create(str(home))
    laptop, phone = (ca.certify_client(str(tmp_path / each), "anna", ClientRole.ADMIN) for each in ("laptop", "phone"))
    node = ca.certify_node(str(tmp_path / "node"), "anna")

    with pytest.raises(ConfigError, match="node/anna or client/anna"):
        revoke("anna", str(tmp_path / "data"))
    revoke("client/anna", str(tmp_path / "data"))

    assert [is_revoked(each, listed_in(home)) for each in (laptop, phone, node)] == [True, True, False]
