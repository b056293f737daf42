"""What there is to know of a certificate: for whom, until when, and whether its files fit."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Final

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm

from replog.config import CertificateFiles
from replog.errors import ConfigError
from replog.security.identity import Identity, identity_in, serial_of
from replog.security.pem import fits, read_certificates, read_keys
from replog.security.trust import key_mark, read_revoked

WARNING_DAYS: Final = 14
"""A certificate that ends within so many days is warned of."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Description:
    """The certificate of a node or a client."""

    identity: Identity | None
    """None: nobody's in replog."""
    hosts: tuple[str, ...]
    """Names and addresses under which it is believed."""
    valid_from: datetime
    valid_until: datetime
    """The end of the certificate, or that of the authority if it comes first."""
    authority: str
    """Who signed it."""
    problems: tuple[str, ...]
    """Why it cannot be used as it is; empty: it can."""


def describe(files: CertificateFiles, now: datetime | None = None) -> Description:
    """Raises `ConfigError` when a file cannot be read."""
    own, authorities = read_certificates(files.certificate), read_certificates(files.authority)
    certificate, identity = own[0], identity_in(own[0])
    signer = signer_of(own, authorities)
    ends = [each.not_valid_after_utc for each in (*own, *([signer] if signer is not None else []))]
    now = now or datetime.now(UTC)
    problems: list[str] = []
    try:
        if not any(fits(key, certificate) for key in read_keys(files.key)[:1]):
            problems.append(f"{files.key} is the key of another certificate")
    except ConfigError as error:
        problems.append(str(error))
    if {serial_of(certificate), key_mark(certificate)} & read_revoked(files.revoked).keys():
        problems.append("it was revoked")
    if identity is None:
        problems.append("it names no node and no client of replog")
    if signer is None:
        problems.append(f"it was not signed by the authority in {files.authority}")
    if min(ends) <= now:
        problems.append(f"it ended on {shown(min(ends))}")
    if certificate.not_valid_before_utc > now:
        problems.append(
            f"it counts only from {shown(certificate.not_valid_before_utc)}; is this machine's clock right?"
        )
    return Description(
        identity=identity,
        hosts=_hosts(certificate),
        valid_from=certificate.not_valid_before_utc,
        valid_until=min(ends),
        authority=certificate.issuer.rfc4514_string(),
        problems=tuple(problems),
    )


def valid_until(files: CertificateFiles) -> datetime:
    """The end of the certificate, or that of the authority if it comes first.

    Raises `ConfigError` when a file cannot be read.
    """
    own, authorities = read_certificates(files.certificate), read_certificates(files.authority)
    signer = signer_of(own, authorities)
    return min(each.not_valid_after_utc for each in (*own, *([signer] if signer is not None else [])))


def is_signed(files: CertificateFiles) -> bool:
    """Whether one of the authorities that are believed has signed the certificate.

    Raises `ConfigError` when a file cannot be read.
    """
    return signer_of(read_certificates(files.certificate), read_certificates(files.authority)) is not None


def shown(moment: datetime) -> str:
    """For people, in UTC."""
    return f"{moment:%Y-%m-%d %H:%M} UTC"


_UNITS: Final = ((86_400, "day"), (3_600, "hour"), (60, "minute"))


def remaining(left: timedelta) -> str:
    """``in 13 days``, ``in 5 hours``, ``2 days ago``."""
    seconds = abs(left.total_seconds())
    length, unit = next((each for each in _UNITS if seconds >= each[0]), _UNITS[-1])
    count = int(seconds / length)
    text = f"{count} {unit}{'s' if count != 1 else ''}"
    return f"in {text}" if left > timedelta() else f"{text} ago"


def signer_of(own: list[x509.Certificate], authorities: list[x509.Certificate]) -> x509.Certificate | None:
    """The authority at the end of the chain that begins with `own`."""
    for authority in authorities:
        try:
            own[-1].verify_directly_issued_by(authority)
        except (ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm):
            continue
        return authority
    return None


def _hosts(certificate: x509.Certificate) -> tuple[str, ...]:
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return ()
    return (
        *names.get_values_for_type(x509.DNSName),
        *map(str, names.get_values_for_type(x509.IPAddress)),
    )
