"""Revocation by name, file or serial number. It needs no CA key, so it works for any CA."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from cryptography import x509

from replog.config import AUTHORITY_FILE, REVOKED_FILE, CertificateFiles
from replog.errors import ConfigError
from replog.security.authority import KEY_FILE, Authority
from replog.security.discovery import directories_with
from replog.security.identity import identity_in
from replog.security.pem import read_certificates
from replog.security.trust import (
    DISTINCTIVE_DIGITS,
    KEY_DIGITS,
    add_revoked,
    key_mark,
    marks_in,
    marks_of,
    read_revoked,
)

_CERTIFICATE: Final = "tls.crt"


@dataclass(frozen=True, slots=True)
class Revocation:
    path: str
    """The revocation list to copy to the nodes."""
    warnings: tuple[str, ...]


def revoke(target: str, directory: str, out: str | None = None) -> Revocation:
    """Add `target` to the revocation lists in `directory` and in `out`. Raises `ConfigError`.

    `directory` is that of `replog cert` or `replog up`, or one with a ``ca.crt``.
    """
    home = Path(directory, "certificates", "authority")
    records = Authority(str(home), (), ())  # without keys: it only looks up what was issued
    stored = _stored(directory)
    named = _directory_of(target, directory)
    if named is not None:
        stored[named] = _read(str(Path(named, _CERTIFICATE)))
    marks, warnings = _marks(target, stored.get(named or ""), records, stored)

    lists = directories_with(AUTHORITY_FILE, directory)  # a node whose certificate was deleted may still run
    lists += [directory] if Path(directory, AUTHORITY_FILE).exists() else []
    lists += [str(Path(out).parent) if Path(out).name == REVOKED_FILE else out] if out else []
    if not home.exists() and not lists:
        warnings.append(f"{directory} has no certificates, so this is a new list: append it to any that nodes have")
    path = str(Path(home if home.exists() or not lists else lists[-1], REVOKED_FILE))
    add_revoked(path, {mark: f"{mark}  {comment}".rstrip() for mark, comment in marks.items()})
    failures = []
    for each in lists:
        try:
            add_revoked(str(Path(each, REVOKED_FILE)), read_revoked(path))
        except (ConfigError, OSError) as error:  # the other nodes must learn of it all the same
            failures.append(error)
    if failures:
        raise failures[0]
    for where, certificate in stored.items():
        # Deleting makes room for new files, which only a CA whose key is here can issue.
        if marks_of(certificate) & marks.keys() and (home / KEY_FILE).exists():
            files = CertificateFiles.in_directory(where)
            for file in (files.key, files.certificate):
                Path(file).unlink(missing_ok=True)
    return Revocation(path, tuple(warnings))


def _marks(
    target: str, named: x509.Certificate | None, records: Authority, stored: dict[str, x509.Certificate]
) -> tuple[dict[str, str], list[str]]:
    """What to revoke, with a comment for each, and warnings."""
    kind, _, name = target.partition("/") if target.startswith(("node/", "client/")) else ("", "", target)
    keys = records.keys_of(name)
    for certificate in stored.values():
        if (identity := identity_in(certificate)) and identity.name == name:
            keys[key_mark(certificate)] = identity.kind
    if named is not None:
        kind = keys.get(key_mark(named), "neither")
    of_name = {key: f"{each} {name}" for key, each in keys.items() if kind in ("", each)}
    if named is not None:
        return {**of_name, key_mark(named): _holder(named, target)}, []
    if len(set(of_name.values())) > 1:
        raise ConfigError("name", target, f"node/{name} or client/{name}, as both have a certificate")
    if of_name:
        return of_name, []
    if Path(target).exists() and not Path(target).is_dir():
        certificate = _read(target)
        return {key_mark(certificate): _holder(certificate, target)}, []
    return _marks_of_number(target, records, stored)


def _marks_of_number(
    target: str, records: Authority, stored: dict[str, x509.Certificate]
) -> tuple[dict[str, str], list[str]]:
    """With a serial number goes its key, as a renewal gives the same key another number."""
    found, rest = marks_in(target)
    is_explicit = target.lower().startswith(("0x", "serial")) or ":" in target
    if len(found) != 1 or rest or not (is_explicit or len(target) >= DISTINCTIVE_DIGITS):
        raise ConfigError(
            "name",
            target,
            "a name that this CA has recorded; for any other certificate its file, its directory, or its serial "
            "number in hexadecimal (a short one as serial=0A1B)",
        )
    mark = found[0]
    holder = next((each for each in stored.values() if mark in marks_of(each)), None)
    if holder is not None:
        return {mark: "", key_mark(holder): _holder(holder, f"the key of {mark}")}, []
    if key := records.key_of(mark):
        return {mark: "", key: f"the key of {mark}"}, []
    warning = f"{mark}: its key is not known here, so other certificates for that key stay valid"
    return {mark: ""}, [warning] if len(mark) < KEY_DIGITS else []


def _directory_of(target: str, directory: str) -> str | None:
    candidates = (str(Path(directory, "certificates", target)), str(Path(directory, target, "certificates")), target)
    return next((each for each in candidates if Path(each, _CERTIFICATE).exists()), None)


def _stored(directory: str) -> dict[str, x509.Certificate]:
    found = {}
    for where in directories_with(_CERTIFICATE, directory):
        with suppress(ConfigError):  # no corrupt file holds up a revocation
            found[where] = _read(str(Path(where, _CERTIFICATE)))
    return found


def _read(path: str) -> x509.Certificate:
    certificate = read_certificates(path)[0]
    with suppress(x509.ExtensionNotFound):
        is_ca = certificate.extensions.get_extension_for_class(x509.BasicConstraints).value.ca
        if is_ca and identity_in(certificate) is None:
            raise ConfigError("certificate", path, "that of a node or client; to distrust a CA, remove it from ca.crt")
    return certificate


def _holder(certificate: x509.Certificate, otherwise: str) -> str:
    identity = identity_in(certificate)
    return f"{identity.kind} {identity.name}" if identity is not None else otherwise
