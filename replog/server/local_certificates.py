"""Automatic certificate management for a local cluster.

::

    data/certificates/authority/    the CA
    data/certificates/client/       admin certificate, used by clients in this directory
    data/n1/certificates/           certificate of node n1
"""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from typing import Final

from replog.config import AUTHORITY_FILE, CertificateFiles
from replog.security.authority import KEY_FILE, Authority
from replog.security.identity import Role
from replog.server.local_files import LocalNode

USER: Final = "local"


def client_files(root: str) -> CertificateFiles | None:
    """The client certificate of the cluster in `root`, or None if it uses plaintext."""
    files = CertificateFiles.in_directory(f"{root}/certificates/client")
    return files if Path(files.certificate).exists() else None


def certify(root: str, nodes: Iterable[LocalNode]) -> None:
    """Create the CA and the client and node certificates, if missing. Raises `ConfigError`."""
    where = f"{root}/certificates/authority"
    authority = (Authority.open if Path(where, AUTHORITY_FILE).exists() else Authority.create)(where)
    if client_files(root) is None:
        authority.certify_client(f"{root}/certificates/client", USER, Role.ADMIN)
    for local in nodes:
        if not local.has_certificates:
            authority.certify_node(local.certificates, local.node_id)


def renew(root: str, nodes: Iterable[LocalNode]) -> None:
    """Renew certificates that expire soon, and replace those deleted by `replog cert revoke`.

    Does nothing if the CA key is absent. Raises `ConfigError`.
    """
    where = f"{root}/certificates/authority"
    if Path(where, KEY_FILE).exists():
        authority, known = Authority.open(where), list(nodes)
        certify(root, known)
        for directory in (f"{root}/certificates/client", *(local.certificates for local in known)):
            authority.renew_if_due(directory)
