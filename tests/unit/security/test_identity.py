"""Who a certificate is for, as its bytes say."""

from __future__ import annotations

import contextlib
from datetime import UTC, datetime, timedelta
from random import Random

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding

from replog.security.identity import ClientRole, Subject, client_uri
from replog.security.trust import parse_peer_certificate

_KEY = ec.generate_private_key(ec.SECP256R1())


def certificate(*uris: str, serial: int = 0xABC, hosts=()) -> bytes:
    """One that has `uris` as its other names, and says nothing else about who it is for."""
    name, now = x509.Name([]), datetime.now(UTC)
    builder = (
        x509.CertificateBuilder(name, name, _KEY.public_key(), serial)
        .not_valid_before(now)
        .not_valid_after(now + timedelta(days=1))
    )
    if uris or hosts:
        names = x509.SubjectAlternativeName([*map(x509.UniformResourceIdentifier, uris), *map(x509.DNSName, hosts)])
        builder = builder.add_extension(names, critical=False)
    return builder.sign(_KEY, hashes.SHA256()).public_bytes(Encoding.DER)


def identity_of(certificate: bytes) -> Subject | None:
    return parse_peer_certificate(certificate)[0]


def test_a_certificate_says_which_node_or_user_it_is_for() -> None:
    assert identity_of(certificate("replog:node/n-1.a")) == Subject("node", "n-1.a", None, "0ABC")
    anna = identity_of(certificate("https://example.org", "replog:client/anna@example.org/writer"))
    assert anna == Subject("client", "anna@example.org", ClientRole.WRITER, "0ABC")
    assert client_uri("anna@example.org", ClientRole.WRITER) == "replog:client/anna@example.org/writer"


@pytest.mark.parametrize(
    ("uris", "hosts", "expected"),
    [
        ((), ["replog", "n1.db.default.svc", "n1.node.replog"], ("node", "n1", None)),
        ((), ["N1.a.Node.Replog", "N1.a.Node.Replog"], ("node", "N1.a", None)),
        (["spiffe://example.org/anna"], ["anna.Writer.client.replog"], ("client", "anna", ClientRole.WRITER)),
        ((), ["anna.admin.reader.client.replog"], ("client", "anna.admin", ClientRole.READER)),
        ((), ["replog", "n1"], None),
        ((), ["*.node.replog"], None),
        ((), ["n1.node.replog", "*.node.replog"], None),
        ((), ["n1.node.replog.example.org"], None),
        ((), ["anna.owner.client.replog"], None),
        ((), ["n1.node.replog", "n2.node.replog"], None),
        ((), ["n1.node.replog", "anna.reader.client.replog"], None),
        (["replog:client/anna/reader"], ["anna.admin.client.replog"], ("client", "anna", ClientRole.READER)),
        (["replog:client/anna"], ["anna.admin.client.replog"], None),
    ],
)
def test_without_a_replog_uri_exactly_one_dns_name_gives_the_identity(uris, hosts, expected):
    assert identity_of(certificate(*uris, hosts=hosts)) == (expected and Subject(*expected, "0ABC"))


@pytest.mark.parametrize(
    "uris",
    [
        (),
        ("https://example.org",),
        ("replog:node/",),
        ("replog:node/n1/admin",),
        ("replog:node/n1\n",),
        ("replog:client/anna",),
        ("replog:client/anna/owner",),
        ("replog:client/anna/admin/",),
        ("replog:client/../admin/reader",),
        ("REPLOG:node/n1",),
        ("replog:client/anna/reader", "replog:client/anna/admin"),
        ("replog:node/n1", "replog:node/n2"),
    ],
)
def test_what_names_nobody_or_two_is_nobodys(uris: tuple[str, ...]) -> None:
    assert identity_of(certificate(*uris)) is None


@pytest.mark.filterwarnings("ignore::cryptography.utils.CryptographyDeprecationWarning")  # of numbers that are odd
def test_damaged_bytes_are_nobodys_or_somebodys_or_no_certificate() -> None:
    whole = certificate("replog:client/anna/reader")
    for place in range(len(whole)):
        for damaged in (whole[:place], whole[:place] + Random(place).randbytes(1) + whole[place + 1 :]):
            with contextlib.suppress(ValueError):
                identity_of(damaged)


def test_a_role_may_do_what_the_ones_before_it_may() -> None:
    roles = list(ClientRole)
    assert [[role.allows(needed) for needed in roles] for role in roles] == [
        [True, False, False, False],
        [True, True, False, False],
        [True, True, True, False],
        [True, True, True, True],
    ]
