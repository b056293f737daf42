"""Revalidation of certificates on open connections, and the revocation list.

TLS validates a certificate only during the handshake, but a connection may last for months.
Meanwhile the certificate can expire or be revoked, and its CA can be rotated out.

The revocation list (`CertificateFiles.revoked`) has one entry per line::

    9f86d081884c7d65...    client anna

An entry is the SHA-256 of a public key, which revokes every certificate for that key, or a
certificate's serial number or fingerprint as printed by the audit log, openssl or Windows. The rest
of the line is a comment.
"""

from __future__ import annotations

import hashlib
import os
import re
from collections.abc import Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import Final

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from replog.config import CertificateFiles
from replog.errors import ConfigError
from replog.security.identity import Subject, identity_in, serial_of
from replog.security.pem import read_certificates, write_file
from replog.text.decoding import NotText, decode
from replog.text.escaping import escape

DISTINCTIVE_DIGITS: Final = 16
"""A hexadecimal word of this length is no name or date. "ada" is hexadecimal, too."""
KEY_DIGITS: Final = 64
_LABEL: Final = re.compile(
    r"""(?ix) ^ [\s"'*-]* (?: serial (?:[ _-]?n(?:umber|o))? | (?:sha-?(?:1|256)\ )? (?:finger|thumb)print | sha256 )
    ["']? (?: \s*[=:]\s* | \s+ | $ ) (?: \d+ \s+ \( (?=0x) )?"""
)
"""What tools print in front of the number. openssl has ``Serial Number: 4096 (0x1000)``."""
_NUMBER: Final = re.compile(
    r"""(?ix) [\s"'“”‘’,;]* (?: -\s+ )?
    (?: (?P<pairs> [0-9a-f]{2} (?: (?: :[0-9a-f]{2} )+ | (?: [ -][0-9a-f]{2} ){3,} ) )
      | (?:0x)? (?P<digits> [0-9a-f]+ ) )
    (?= $ | [\s"'“”‘’,;)] )"""
)
_LONG_NUMBER: Final = re.compile(r"(?i)(?:[0-9a-f]{2}:?){8}")
_NEXT_SHORT_NUMBER: Final = re.compile(r"(?i)(?:0x)?[0-9a-f]*[0-9][0-9a-f]*(?=$|[\s,;])")
_NEXT_LIST_ITEM: Final = re.compile(r"(?i)[,;]\s*(?:0x)?(?:[0-9a-f]{2}:?){8}")
_ANY_NUMBER: Final = re.compile(r"(?i)[0-9a-f]{2}(?:[: -]?[0-9a-f]){14,}")


@dataclass(frozen=True, slots=True)
class Credential:
    """What is kept of a certificate while its connection is open."""

    certificate: x509.Certificate
    ends: float
    """Expiry as a Unix time."""
    marks: frozenset[str]
    """See `marks_of`."""


def parse_peer_certificate(certificate: bytes) -> tuple[Subject | None, Credential]:
    """Parse a peer's DER certificate. Raises `ValueError` if it is malformed.

    Takes about 40 us, so call it once per connection.
    """
    try:
        presented = x509.load_der_x509_certificate(certificate)
        presented.issuer.public_bytes()  # it is parsed lazily, and must not fail later
        credential = Credential(presented, presented.not_valid_after_utc.timestamp(), marks_of(presented))
        return identity_in(presented), credential
    except (x509.InvalidVersion, UnsupportedAlgorithm) as error:
        raise ValueError(str(error)) from None


def key_mark(certificate: x509.Certificate) -> str:
    """SHA-256 of the certificate's public key, in hexadecimal."""
    key = certificate.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    return hashlib.sha256(key).hexdigest().upper()


@lru_cache(maxsize=1024)
def has_signed(issuer: x509.Certificate, certificate: x509.Certificate) -> bool:
    """Whether the key of `issuer` has signed `certificate`."""
    try:
        certificate.verify_directly_issued_by(issuer)
    except (ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm):
        return False
    return True


def _identity_of_ca(certificate: x509.Certificate) -> tuple[bytes, str]:
    """Its name and key. A renewed CA keeps both, and a replacement may keep the name."""
    try:
        key = key_mark(certificate)
    except (ValueError, UnsupportedAlgorithm):  # a bundle may contain any kind of key
        key = certificate.fingerprint(hashes.SHA256()).hex()
    return certificate.subject.public_bytes(), key


def marks_of(certificate: x509.Certificate) -> frozenset[str]:
    """Every number by which a revocation list may name the certificate."""
    sha1, sha256 = (certificate.fingerprint(each).hex() for each in (hashes.SHA1(), hashes.SHA256()))  # noqa: S303
    marks = [key_mark(certificate), serial_of(certificate), sha1, sha256]
    if len(decimal := str(certificate.serial_number)) >= DISTINCTIVE_DIGITS:  # as Go and Python print it
        marks.append(decimal)
    return frozenset(map(_canonical, marks))


@dataclass(frozen=True, slots=True)
class TrustStore:
    """The trusted CAs and the revocation list, as loaded from files."""

    authorities: Mapping[tuple[bytes, str], x509.Certificate]
    """By name and key, each CA's certificate that expires last."""
    revoked: frozenset[str]
    """Keys and serial numbers."""

    @classmethod
    def read(cls, files: CertificateFiles) -> TrustStore:
        """Raises `ConfigError`."""
        by_expiry = sorted(read_certificates(files.authority), key=lambda each: each.not_valid_after_utc)
        authorities = {_identity_of_ca(each): each for each in by_expiry}
        return cls(authorities, frozenset(read_revoked(files.revoked)))

    def flaw(self, credential: Credential, before: TrustStore, now: float) -> str:
        """Why a certificate that was valid under `before` no longer is; empty if it still is."""
        if self.revokes(credential):
            return "the certificate was revoked"
        if self.ends(credential) <= now:
            return "the certificate has expired"
        # With an intermediate CA the root is unknown, so the removal of any CA invalidates it.
        if not before.authorities.keys() <= self.authorities.keys() and self._signer(credential) is None:
            return "the CA of the certificate is no longer trusted"
        return ""

    def revokes(self, credential: Credential) -> bool:
        return not self.revoked.isdisjoint(credential.marks)

    def ends(self, credential: Credential) -> float:
        """Expiry of the certificate or its CA, whichever is earlier."""
        signer = self._signer(credential)
        return credential.ends if signer is None else min(credential.ends, signer.not_valid_after_utc.timestamp())

    def _signer(self, credential: Credential) -> x509.Certificate | None:
        presented = credential.certificate
        issuer = presented.issuer.public_bytes()
        return next(
            (ca for (name, _), ca in self.authorities.items() if name == issuer and has_signed(ca, presented)), None
        )


def marks_in(line: str) -> tuple[list[str], str]:
    """The numbers that a line begins with, and the comment after them."""
    marks: list[str] = []
    rest = _LABEL.sub("", line.strip().lstrip("\u200e\u200f"))  # Windows' certificate dialog adds these
    while found := _NUMBER.match(rest):
        digits = re.sub("[ :-]", "", found["pairs"] or found["digits"])
        if len(digits) > KEY_DIGITS or (marks and len(digits) < DISTINCTIVE_DIGITS):
            break
        marks.append(_canonical(digits))
        rest = rest[found.end() :]
    return marks, rest.lstrip(" \t\"'“”‘’,;)")


def _canonical(digits: str) -> str:
    """As `key_mark` and `serial_of` write it."""
    if len(digits) == KEY_DIGITS:
        return digits.upper()
    digits = digits.upper().lstrip("0") or "0"
    return "0" * (len(digits) % 2) + digits


class RevocationListError(ConfigError):
    """Some lines of a revocation list cannot be read. Correct them."""

    def __init__(self, field: str, value: str, allowed: str, salvaged: frozenset[str]) -> None:
        super().__init__(field, value, allowed)
        self.salvaged = salvaged
        """The marks on all other lines, and whatever looks like one on these."""


def read_revoked(path: str) -> dict[str, str]:
    """The keys and serial numbers in the file, each with a line that all releases can read.

    No file: none. Raises `ConfigError`, or `RevocationListError` if a part of it can be read.
    """
    found: dict[str, str] = {}
    unreadable: dict[int, str] = {}
    for number, line in enumerate(_lines(path), 1):
        entry, sign, comment = line.partition("#")
        marks, rest = marks_in(entry)
        is_short = marks and len(marks[0]) < DISTINCTIVE_DIGITS
        # A short number in front of a long one could be a date, a name or the number of a row.
        is_ambiguous = is_short and (marks[1:] or _LONG_NUMBER.search(rest))
        is_list = (is_short and _NEXT_SHORT_NUMBER.match(rest)) or _NEXT_LIST_ITEM.search(rest)
        if is_ambiguous or is_list or (not marks and rest):
            unreadable[number] = line.strip()
        remark = f"{rest} {sign}{comment}".strip()
        found |= {mark: f"{mark}  {remark}".rstrip() for mark in marks}
    if unreadable:
        number, line = next(iter(unreadable.items()))
        more = f" ({len(unreadable) - 1} more lines cannot be read)" if len(unreadable) > 1 else ""
        allowed = "a line that begins with a serial number or the SHA-256 of a key, in hexadecimal, or with #"
        salvaged = _possible_marks("\n".join(unreadable.values())).union(found)
        raise RevocationListError(f"{path}, line {number}", line, allowed + more, salvaged)
    return found


def _possible_marks(text: str) -> frozenset[str]:
    """A running node refuses these too, so that a faulty list lets no revoked certificate in."""
    numbers = _ANY_NUMBER.findall(text)
    words = (word for each in numbers for word in (each, *each.split()) if len(word) >= DISTINCTIVE_DIGITS)
    return frozenset(_canonical(re.sub("[ :-]", "", word)) for word in words)


def _lines(path: str) -> list[str]:
    try:
        with open(path, "rb") as file:
            return decode(data := file.read()).split("\n")
    except NotText as error:
        salvaged = _possible_marks(data.replace(b"\0", b"").decode("ascii", "replace"))
        raise RevocationListError("revoked", path, f"text in UTF-8; {error}", salvaged) from None
    except OSError as error:
        if isinstance(error, FileNotFoundError) and not _is_broken_link(path):
            return []
        raise ConfigError("revoked", path, f"a file that can be read ({error.strerror})") from None


def _is_broken_link(path: str) -> bool:
    """Kubernetes leaves a link to ``..data`` for a moment when a key is removed from a secret."""
    return os.path.islink(path) and not os.readlink(path).startswith("..data")


def add_revoked(path: str, more: Mapping[str, str]) -> None:
    """Add lines to the file. Comments are kept. Raises `ConfigError`."""
    known = read_revoked(path)
    if more.keys() - known.keys():
        comments = [line.strip() for line in _lines(path) if line.lstrip().startswith("#")]
        lines = (*comments, *known.values(), *(line for mark, line in more.items() if mark not in known))
        write_file(path, "".join(escape(line, keep="\t") + "\n" for line in lines).encode(), 0o644)
