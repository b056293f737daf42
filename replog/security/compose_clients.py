"""Makes the certificates of a Compose project follow its list of clients.

The `certificates` service issues what is missing for each `NAME:ROLE:UID` in `CLIENTS`, and then
runs `replog cert renew`. Users keep their compose file through upgrades, so that command has to
recognize the service by itself.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from pathlib import Path

from replog.config import REVOKED_FILE, CertificateFiles
from replog.errors import ConfigError
from replog.security.authority import Authority
from replog.security.description import describe
from replog.security.identity import ClientRole
from replog.security.pem import read_certificates, write_file
from replog.security.revocation import revoke
from replog.security.trust import key_mark, read_revoked
from replog.validation import parsing


def listed_roles(directory: str) -> dict[str, ClientRole] | None:
    """Return the role of each client in `CLIENTS`; None outside of the `certificates` service."""
    store = Path(directory, "certificates").resolve()
    if os.environ.get("REPLOG_DIR") != directory or store != Path.cwd() or not (store / "status-page").is_dir():
        return None
    roles: dict[str, ClientRole] = {}
    for entry in os.environ.get("CLIENTS", "").split():
        name, word, *_ = *entry.split(":"), ""
        role = ClientRole(parsing.choice(f"the role of {name} in CLIENTS", word, [each.value for each in ClientRole]))
        if roles.setdefault(name, role) is not role:
            raise ConfigError("CLIENTS", entry, f"only one role for {name}")
    return roles


def apply_roles(authority: Authority, directory: str, roles: dict[str, ClientRole]) -> Iterator[str]:
    """Revoke each key with more rights than `roles` grants, reissue, and describe each change.

    The CA records the keys of listed clients, because a removed client's volume is no longer
    mounted, and because certificates that an operator has issued by hand must stay valid.
    """
    record, revoked = Path(authority.directory, "clients.json"), str(Path(authority.directory, REVOKED_FILE))
    keys: dict[str, list[str]] = json.loads(record.read_bytes()) if record.exists() else {}

    def remember(files: CertificateFiles, name: str, role: ClientRole) -> str:
        if keys.get(mark := key_mark(read_certificates(files.certificate)[0])) != [name, role.value]:
            keys[mark] = [name, role.value]
            write_file(str(record), json.dumps(keys).encode(), 0o600)
        return mark

    for name, role in roles.items():
        files = CertificateFiles.in_directory(where := str(Path(directory, "certificates", name)))
        present = describe(files) if Path(files.certificate).exists() else None
        if present is None or present.identity is None or (former := present.identity.role) is None:
            continue
        # A client whose role rises keeps its key, so that its connections stay open.
        needs_key = remember(files, name, former) in read_revoked(revoked) or not role.allows(former)
        if needs_key or role is not former:
            if needs_key:
                Path(files.key).unlink(missing_ok=True)
            Path(files.certificate).unlink()
            authority.certify_client(where, name, role, hosts=present.hosts)
            remember(files, name, role)
            yield f"{name} has a new certificate with the role {role.value}; restart its container"
    for mark, (name, word) in keys.items():
        if mark not in read_revoked(revoked) and not (name in roles and roles[name].allows(ClientRole(word))):
            revoke(mark, directory)
            yield f"revoked a certificate of {name}, since CLIENTS no longer gives it the role {word}"
