"""Certificates for tests: an authority, and what it signs."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path

from replog.config import CertificateFiles
from replog.security import authority
from replog.security.identity import ClientRole
from replog.security.pem import read_certificates
from replog.security.trust import add_revoked, key_mark

EXPIRED: float = -0.01
"""Days that a certificate has left which ended a quarter of an hour ago."""


class Authority:
    """Writes into `directory`. One of another `name` is a stranger."""

    def __init__(self, directory: Path, name: str = "authority") -> None:
        self._directory = directory / name
        self._authority = authority.Authority.create(str(self._directory))
        self.path = str(self._directory / "ca.crt")

    def node(self, node_id: str, *, days: float = 30) -> CertificateFiles:
        """The certificate of a node and a key, new ones each time."""
        return self._authority.certify_node(self._emptied(f"node-{node_id}"), node_id, days=days)

    def client(self, user: str, role: ClientRole = ClientRole.ADMIN, *, days: float = 30) -> CertificateFiles:
        """The certificate of a client and a key, new ones each time."""
        return self._authority.certify_client(self._emptied(f"{role.value}-{user}"), user, role, days=days)

    def rotate(self) -> Iterator[None]:
        """Take the next of three steps to another authority.

        All certificates are renewed, and each time that one is, the caller may look.
        """
        self._authority.rotate()
        for path in self._directory.glob("*/tls.crt"):
            self._authority.renew(str(path.parent))
            yield

    def _emptied(self, name: str) -> str:
        shutil.rmtree(self._directory / name, ignore_errors=True)
        return str(self._directory / name)


def revoke(stolen: CertificateFiles, *, known_to: CertificateFiles) -> None:
    mark = key_mark(read_certificates(stolen.certificate)[0])
    add_revoked(known_to.revoked, {mark: mark})
