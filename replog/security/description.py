"""Certificate inspection: subject, validity period and configuration problems."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Final, Literal

from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from replog.config import CertificateFiles
from replog.errors import ConfigError
from replog.security.identity import CERTIFIED_NAME, Subject, identity_in
from replog.security.pem import fits, read_certificates, read_keys
from replog.security.trust import has_signed, marks_of, read_revoked

WARNING_DAYS: Final = 14
"""Warn about a certificate that expires within this many days, if it is in its `last_third`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Description:
    """The certificate of a node or a client."""

    identity: Subject | None
    """None if the certificate has no replog identity."""
    hosts: tuple[str, ...]
    """The DNS names and IP addresses that it is valid for."""
    valid_from: datetime
    valid_until: datetime
    """Expiry of the certificate or its CA, whichever is earlier."""
    authority: str
    """Name of the issuer."""
    problems: tuple[str, ...]
    """Why it cannot be used as it is; empty: it can."""


def describe(files: CertificateFiles) -> Description:
    """Raises `ConfigError` when a file cannot be read."""
    certificate, ends = read_certificates(files.certificate)[0], expiry_of(files).at
    identity, now = identity_in(certificate), datetime.now(UTC)
    problems: list[str] = []
    try:
        if not fits(read_keys(files.key)[0], certificate):
            problems.append(f"{files.key} is the key of another certificate")
    except ConfigError as error:
        problems.append(str(error))
    if marks_of(certificate) & read_revoked(files.revoked).keys():
        problems.append("it was revoked")
    if identity is None:
        problems.append("it names no node and no client of replog")
    elif identity.kind == "node" and (problem := server_problem(certificate)):
        problems.append(problem)
    if problem := client_problem(certificate):
        problems.append(problem)
    if not is_signed(files):
        problems.append(f"it was not signed by the CA in {files.authority}")
    if ends <= now:
        problems.append(f"it expired on {shown(ends)}")
    if certificate.not_valid_before_utc > now:
        problems.append(
            f"it is not valid before {shown(certificate.not_valid_before_utc)}; is this machine's clock right?"
        )
    return Description(
        identity=identity,
        hosts=_hosts(certificate),
        valid_from=certificate.not_valid_before_utc,
        valid_until=ends,
        authority=certificate.issuer.rfc4514_string(),
        problems=tuple(problems),
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class Expiry:
    """Expiry of a certificate or its CA, whichever is earlier."""

    at: datetime
    of: Literal["certificate", "CA"]
    warn_from: datetime

    @property
    def is_near(self) -> bool:
        return datetime.now(UTC) >= self.warn_from


def last_third(certificate: x509.Certificate) -> timedelta:
    """The longest before its expiry that a certificate is renewed or warned about."""
    return (certificate.not_valid_after_utc - certificate.not_valid_before_utc) / 3


def expiry_of(files: CertificateFiles) -> Expiry:
    """Raises `ConfigError`."""
    own, authorities = read_certificates(files.certificate), read_certificates(files.authority)
    signer = signer_of(own, authorities)
    first = min((*own, *([signer] if signer is not None else [])), key=lambda each: each.not_valid_after_utc)
    at, notice = first.not_valid_after_utc, min(timedelta(days=WARNING_DAYS), last_third(first))
    return Expiry(at=at, of="certificate" if first is own[0] else "CA", warn_from=at - notice)


def is_signed(files: CertificateFiles) -> bool:
    """Whether the certificate chains to a trusted CA. Raises `ConfigError`."""
    return signer_of(read_certificates(files.certificate), read_certificates(files.authority)) is not None


def shown(moment: datetime) -> str:
    """Format a UTC time for display."""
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
    """The first trusted CA on the chain that begins with ``own[0]``. It need not be a root."""
    current, rest = own[0], own[1:]
    while True:
        if trusted := next((each for each in authorities if has_signed(each, current)), None):
            return trusted
        if not (issuer := next((each for each in rest if has_signed(each, current)), None)):
            return None
        rest.remove(issuer)
        current = issuer


def server_problem(certificate: x509.Certificate) -> str:
    """Why replog's clients and other nodes would reject a node that has it; empty: they do not."""
    names = _alternative_names(certificate).get_values_for_type(x509.DNSName)
    # OpenSSL looks at the common name only if there is no DNS name.
    names = names or [str(each.value) for each in certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)]
    if CERTIFIED_NAME not in map(str.lower, names):
        return f"it lacks the subject alternative name DNS:{CERTIFIED_NAME}, which nodes and replog's clients verify"
    if not _allows(certificate, ExtendedKeyUsageOID.SERVER_AUTH):
        return "it lacks the extended key usage serverAuth, so every client rejects it"
    return ""


def client_problem(certificate: x509.Certificate) -> str:
    """Why a node would reject a connection that is made with it; empty: it does not."""
    if _allows(certificate, ExtendedKeyUsageOID.CLIENT_AUTH):
        return ""
    return "it lacks the extended key usage clientAuth, so nodes reject connections that are made with it"


def _allows(certificate: x509.Certificate, usage: x509.ObjectIdentifier) -> bool:
    try:
        return usage in certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    except x509.ExtensionNotFound:
        return True


def _alternative_names(certificate: x509.Certificate) -> x509.SubjectAlternativeName:
    try:
        return certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return x509.SubjectAlternativeName([])


def _hosts(certificate: x509.Certificate) -> tuple[str, ...]:
    names = _alternative_names(certificate)
    return (*names.get_values_for_type(x509.DNSName), *map(str, names.get_values_for_type(x509.IPAddress)))
