"""An open connection depends on the key of its CA, whatever the CA is called."""

import shutil
from dataclasses import replace
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.serialization import Encoding

from replog.security import authority
from replog.security.pem import read_certificates
from replog.security.trust import TrustStore, parse_peer_certificate


@pytest.mark.parametrize(
    ("bundle", "days_later", "is_valid"),
    [
        ("other", 0, False),
        ("own other", 0, True),
        ("own", 0, True),
        ("own other", 20, False),
        ("renewed", 20, True),
        ("renewed own", 20, True),
    ],
)
def test_cas_of_one_name_are_told_apart_by_key(tmp_path, monkeypatch, bundle, days_later, is_valid):
    monkeypatch.setattr(authority.secrets, "token_hex", lambda _: "same")
    monkeypatch.chdir(tmp_path)
    files = authority.Authority.create("renewed", days=100).certify_node("node", "n1", days=50)
    shutil.copytree("renewed", "own", ignore=shutil.ignore_patterns("ca.crt"))
    authority.Authority.create("own", days=10)
    authority.Authority.create("other", days=100)
    (certificate,) = read_certificates(files.certificate)
    _, credential = parse_peer_certificate(certificate.public_bytes(Encoding.DER))

    def trust(names):
        Path("bundle").write_text("".join(Path(name, "ca.crt").read_text() for name in names.split()))
        return TrustStore.read(replace(files, authority="bundle"))

    now = certificate.not_valid_before_utc.timestamp() + days_later * 86400
    assert (not trust(bundle).flaw(credential, trust("own other"), now)) == is_valid
