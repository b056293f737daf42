"""The certificate authority (CA) of a cluster.

::

    DIR/ca.key         signing key; never copy it to a node
    DIR/ca.crt         CA certificate, distributed to all nodes and clients
    DIR/revoked.txt    revocation list, also distributed (`replog.security.trust`)
    DIR/issued.txt     serial number, key hash and subject of each issued certificate

During a rotation (`Authority.rotate`), ``ca.key`` and ``ca.crt`` may hold two entries. The first
key signs.
"""

from __future__ import annotations

import ipaddress
import re
import secrets
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from replog.config import AUTHORITY_FILE, REVOKED_FILE, CertificateFiles, check_range
from replog.errors import ConfigError
from replog.filesystem import private
from replog.security.description import last_third, signer_of
from replog.security.discovery import dir_option, root_of
from replog.security.identity import CERTIFIED_NAME, ClientRole, client_uri, identity_in, node_uri, serial_of
from replog.security.pem import Key, fits, read_certificates, read_keys, write_certificates, write_keys
from replog.security.trust import add_revoked, has_signed, key_mark, marks_of, read_revoked
from replog.text.escaping import quote
from replog.validation.parsing import trim

AUTHORITY_DAYS: Final = 3650
CERTIFICATE_DAYS: Final = 825
"""The longest that Apple's systems accept."""
RENEWED_BEFORE: Final = timedelta(days=60)
"""Renewal threshold: this much remaining validity, or a third of the lifetime if that is less.

It must not be below `WARNING_DAYS`, because the expiry warning advises a renewal.
"""
KEY_FILE: Final = "ca.key"
_NAME: Final = "replog authority"
_LOCAL_HOSTS: Final = (CERTIFIED_NAME, "localhost", "127.0.0.1", "::1")
_CLOCK_DIFFERENCE: Final = timedelta(hours=1)
"""Certificates are backdated by this much to tolerate clock skew."""
_DAYS_MIN: Final = -0.04
"""Slightly negative, so that an expired certificate can be issued for testing."""
_DAYS_MAX: Final = 36_500
_DNS_NAME: Final = re.compile(r"(\*\.)?[A-Za-z0-9_-]{1,63}(\.[A-Za-z0-9_-]{1,63})*")


class Authority:
    """Issues and renews certificates. Use `create` or `open` to get one."""

    def __init__(self, directory: str, keys: Sequence[Key], certificates: Sequence[x509.Certificate]) -> None:
        self.directory = directory
        self._keys = list(keys)
        self._certificates = list(certificates)
        self._issued = Path(directory, "issued.txt")
        self._revoked = str(Path(directory, REVOKED_FILE))

    @classmethod
    def create(cls, directory: str, *, days: float = AUTHORITY_DAYS) -> Authority:
        """Create a CA in `directory`. Raises `ConfigError` if one exists."""
        key_path, certificate_path = Path(directory) / KEY_FILE, Path(directory) / AUTHORITY_FILE
        if certificate_path.exists():
            raise ConfigError(
                "authority",
                str(certificate_path),
                "a directory without a CA, since a new CA would invalidate all certificates; "
                f"`replog cert rotate{dir_option(root_of(directory))}` replaces it without downtime",
            )
        # A key alone is from an attempt that was interrupted, or was put there to be used.
        key = read_keys(str(key_path))[0] if key_path.exists() else ec.generate_private_key(ec.SECP256R1())
        made = cls(directory, [key], [_new_authority(key, days)])
        made._write()
        return made

    @classmethod
    def open(cls, directory: str) -> Authority:
        """Load the CA in `directory`. Raises `ConfigError`."""
        key_path, certificate_path = str(Path(directory) / KEY_FILE), str(Path(directory) / AUTHORITY_FILE)
        if not Path(key_path).exists():
            raise ConfigError(
                "authority", key_path, f"a CA key; `replog cert ca{dir_option(root_of(directory))}` creates one"
            )
        found = cls(directory, read_keys(key_path), read_certificates(certificate_path))
        if not any(fits(found._keys[0], each) for each in found._certificates):
            raise ConfigError("authority", key_path, f"a key that matches a certificate in {certificate_path}")
        return found

    # -- issuing ----------------------------------------------------------------------------------

    def certify_node(
        self, directory: str, node_id: str, hosts: Iterable[str] = (), *, days: float = CERTIFICATE_DAYS
    ) -> CertificateFiles:
        """Issue a node's key and certificate in `directory`.

        `hosts` are the names and addresses that third-party clients connect to; loopback names are
        always included. Raises `ConfigError` if a certificate exists.
        """
        names = [_host_name(host) for host in dict.fromkeys((*_LOCAL_HOSTS, *hosts))]
        purposes = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
        return self._certify_new(
            directory, node_id, [*names, x509.UniformResourceIdentifier(node_uri(node_id))], purposes, days
        )

    def certify_client(
        self, directory: str, user: str, role: ClientRole, *, hosts: Iterable[str] = (), days: float = CERTIFICATE_DAYS
    ) -> CertificateFiles:
        """Issue a client's key and certificate in `directory`.

        With `hosts` it is also a server certificate for those names, but never valid as a node's.
        Raises `ConfigError` if a certificate exists.
        """
        names = [_host_name(host) for host in dict.fromkeys(hosts)]
        # TLS ignores case. And it takes the user for the host if there are only addresses.
        for field, name in (("user", user), *(("host", str(each.value)) for each in names)):
            if names and name.lower() == CERTIFIED_NAME:
                raise ConfigError(field, name, "another name: this one is reserved for nodes")
        purposes = [ExtendedKeyUsageOID.CLIENT_AUTH, *([ExtendedKeyUsageOID.SERVER_AUTH] if names else [])]
        return self._certify_new(
            directory, user, [*names, x509.UniformResourceIdentifier(client_uri(user, role))], purposes, days
        )

    def renew_if_due(self, directory: str) -> bool:
        """Renew a certificate if it expires soon or the CA has changed. Returns whether it did."""
        files = CertificateFiles.in_directory(directory)
        own, _ = self._renewable(files)
        left = own.not_valid_after_utc - datetime.now(UTC)
        is_good = left > min(RENEWED_BEFORE, last_third(own))
        add_revoked(files.revoked, read_revoked(self._revoked))
        if is_good and self.is_current_in(directory):
            return False
        self.renew(directory)
        return True

    def is_current_in(self, directory: str) -> bool:
        """Whether the certificate there was renewed since the last step of `rotate`.

        Raises `ConfigError`.
        """
        files = CertificateFiles.in_directory(directory)
        own, known = read_certificates(files.certificate)[0], read_certificates(files.authority)
        return known == self._certificates and has_signed(self._issuer, own)

    def renew(self, directory: str) -> CertificateFiles:
        """Reissue the certificate in `directory` with the same key, names and lifetime.

        Also updates its CA bundle. A running node reloads both. Raises `ConfigError`.
        """
        files = CertificateFiles.in_directory(directory)
        old, key = self._renewable(files)
        names = old.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        purposes = old.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
        days = (old.not_valid_after_utc - old.not_valid_before_utc - _CLOCK_DIFFERENCE) / timedelta(days=1)
        return self._sign(files, key, old.subject, names, purposes, days)

    def _renewable(self, files: CertificateFiles) -> tuple[x509.Certificate, Key]:
        """A certificate that may be signed again, and its key. Raises `ConfigError`."""
        certificate, key = read_certificates(files.certificate)[0], read_keys(files.key)[0]
        if identity_in(certificate) is None:
            raise ConfigError("certificate", files.certificate, "one for a node or a client of replog")
        if not fits(key, certificate):
            raise ConfigError("certificate", files.certificate, f"one that matches the key {files.key}")
        advice = "delete it and its key, and make a new one"
        # Former CAs are not accepted: they may have been rotated out after a compromise.
        if signer_of([certificate], self._certificates) is None:
            raise ConfigError("certificate", files.certificate, f"one signed by this CA; {advice}")
        if marks_of(certificate) & read_revoked(self._revoked).keys():
            raise ConfigError("certificate", files.certificate, f"one that was not revoked; {advice}")
        return certificate, key

    @property
    def valid_until(self) -> datetime:
        return self._issuer.not_valid_after_utc

    @property
    def _issuer(self) -> x509.Certificate:
        """The certificate of the signing key."""
        return next(each for each in self._certificates if fits(self._keys[0], each))

    def _certify_new(
        self,
        directory: str,
        name: str,
        names: Iterable[x509.GeneralName],
        purposes: Iterable[x509.ObjectIdentifier],
        days: float,
    ) -> CertificateFiles:
        files = CertificateFiles.in_directory(directory)
        if Path(files.certificate).exists():
            raise ConfigError(
                "certificate",
                files.certificate,
                f"a directory without one; `replog cert renew {quote(directory)}{dir_option(root_of(self.directory))}`"
                " renews it when it is due",
            )
        if Path(files.key).exists():  # it was created earlier, perhaps by an interrupted attempt
            key = read_keys(files.key)[0]
        else:
            key = ec.generate_private_key(ec.SECP256R1())
            write_keys(files.key, [key])
        return self._sign(files, key, _subject(name), names, purposes, days)

    def _sign(
        self,
        files: CertificateFiles,
        key: Key,
        subject: x509.Name,
        names: Iterable[x509.GeneralName],
        purposes: Iterable[x509.ObjectIdentifier],
        days: float,
    ) -> CertificateFiles:
        signing, issuer = self._keys[0], self._issuer
        builder = (
            _builder(subject, issuer.subject, key, days, is_authority=False)
            .add_extension(x509.SubjectAlternativeName(names), critical=False)
            .add_extension(x509.ExtendedKeyUsage(purposes), critical=False)
            .add_extension(_issuer_id(issuer), critical=False)
        )
        certificate = builder.sign(signing, _hash(signing))
        with open(self._issued, "a", encoding="ascii", opener=private) as issued:
            issued.write(f"{serial_of(certificate)} {key_mark(certificate)}\n")
            if holder := identity_in(certificate):
                issued.write(f"{key_mark(certificate)} {holder.kind} {holder.name}\n")
        add_revoked(files.revoked, read_revoked(self._revoked))
        write_certificates(files.authority, self._certificates)
        write_certificates(files.certificate, [certificate])
        return files

    # -- records, for `replog.security.revocation` -------------------------------------------------

    def key_of(self, serial: str) -> str | None:
        """The mark of the key that was signed under this serial number; None: it is not known."""
        found = re.search(rf"^{re.escape(serial)} ([0-9A-F]{{64}})$", self._read_issued(), re.MULTILINE)
        return found[1] if found is not None else None

    def keys_of(self, name: str) -> dict[str, str]:
        """The marks of all keys certified for `name`, each with ``node`` or ``client``."""
        return dict(
            re.findall(rf"^([0-9A-F]{{64}}) (node|client) {re.escape(name)}$", self._read_issued(), re.MULTILINE)
        )

    def _read_issued(self) -> str:
        return self._issued.read_text(encoding="ascii", errors="replace") if self._issued.exists() else ""

    # -- CA rotation ------------------------------------------------------------------------------

    def rotate(self, *, days: float = AUTHORITY_DAYS) -> str:
        """Perform the next step of a CA rotation, and return its description.

        Renew and distribute all certificates after each step, so that no peer ever sees an unknown
        issuer. Step 1 adds a new CA to the trusted set while the old one still signs. Step 2 makes
        the new CA the signer. Step 3 stops trusting the old one.
        """
        if not all(_NAME in each.subject.rfc4514_string() for each in self._certificates):
            raise ConfigError("authority", self.directory, "a CA created by `replog cert ca`")
        if len(self._certificates) == 1:
            key = ec.generate_private_key(ec.SECP256R1())
            self._keys.append(key)
            self._certificates.append(_new_authority(key, days))
            done = "1 of 3: a new CA was created, and both are trusted; the old one still signs"
        elif len(self._keys) > 1:
            self._keys = self._keys[-1:]
            done = "2 of 3: the new CA signs now; the old one's key was deleted, and its certificates are still valid"
        else:
            self._certificates = [each for each in self._certificates if fits(self._keys[0], each)]
            done = "3 of 3: only the new CA is trusted"
        self._write()
        return done

    def _write(self) -> None:
        """The keys first: until its certificate is there, a new one does nothing."""
        write_keys(str(Path(self.directory) / KEY_FILE), self._keys)
        write_certificates(str(Path(self.directory) / AUTHORITY_FILE), self._certificates)


def _new_authority(key: Key, days: float) -> x509.Certificate:
    """A self-signed CA certificate with a unique subject, so that two CAs are never confused."""
    name = _subject(f"{_NAME} {secrets.token_hex(4)}")
    usage = x509.KeyUsage(
        key_cert_sign=True,
        crl_sign=True,
        digital_signature=False,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )
    builder = _builder(name, name, key, days, is_authority=True).add_extension(usage, critical=True)
    return builder.sign(key, _hash(key))


def _builder(
    subject: x509.Name, issuer: x509.Name, key: Key, days: float, *, is_authority: bool
) -> x509.CertificateBuilder:
    check_range("days", days, _DAYS_MIN, _DAYS_MAX)
    now = datetime.now(UTC)
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - _CLOCK_DIFFERENCE)
        .not_valid_after(now + timedelta(days=days))
        .add_extension(x509.BasicConstraints(ca=is_authority, path_length=0 if is_authority else None), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )


def _subject(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])


def _issuer_id(issuer: x509.Certificate) -> x509.AuthorityKeyIdentifier:
    try:
        known = issuer.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value
    except x509.ExtensionNotFound:
        return x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer.public_key())  # type: ignore[arg-type]
    return x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(known)


def _hash(key: Key) -> hashes.SHA256 | None:
    """Ed25519 has its own."""
    return None if isinstance(key, ed25519.Ed25519PrivateKey) else hashes.SHA256()


def _host_name(host: str) -> x509.GeneralName:
    host = trim(host)
    try:
        return x509.IPAddress(ipaddress.ip_address(host.strip("[]")))
    except ValueError:
        if not _DNS_NAME.fullmatch(host) or len(host) > 253:
            raise ConfigError(
                "host", host, "a name or an address without a port, as n1.example.org or 10.0.0.1"
            ) from None
        return x509.DNSName(host)
