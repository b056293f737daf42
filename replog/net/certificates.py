"""TLS contexts, reloaded when the certificate files change.

A certificate can be rotated without a restart: write the new files, and new connections use them.
Inconsistent files leave the old ones in use, with one warning; revocations still take effect. If
the revocation list is partly unreadable, every number found in it is revoked in addition to the
earlier ones, and an error is logged every minute until it is fixed.
"""

from __future__ import annotations

import math
import os
import ssl
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Final

from replog.config import CertificateFiles
from replog.errors import ConfigError
from replog.security import description
from replog.security.client_expiry import ClientExpiries
from replog.security.discovery import dir_option, renewal_advice, root_of
from replog.security.identity import identity_in
from replog.security.pem import fits, normalized_file, read_certificates, read_keys, read_normalized
from replog.security.trust import RevocationListError, TrustStore, read_revoked
from replog.system.permissions import is_public, writers_by_mode
from replog.text.loggers import named_logger
from replog.types import NodeId

logger = named_logger("replog.net")

RELOAD_SECONDS: Final = 1.0
_WARNING_SECONDS: Final = 24 * 3600.0
_REVOCATION_ERROR_SECONDS: Final = 60.0
HTTP2: Final = "h2"
HTTP1: Final = "http/1.1"


class Certificates:
    """Client and server contexts for mutual TLS. Only TLS 1.3 is allowed."""

    def __init__(
        self,
        files: CertificateFiles,
        clock: Callable[[], float] = time.monotonic,
        *,
        node: NodeId | None = None,
        listens: bool = True,
        alpn: str = HTTP1,
    ) -> None:
        """Load the files. Raises `ConfigError` if they are unreadable or inconsistent.

        `node` is the node id that the certificate must name, if any. `listens` is False for a
        client. `alpn` is the ALPN protocol of outgoing connections.
        """
        self._files = files
        self._node = node
        self._listens = listens
        self._alpn = alpn
        self._clock = clock
        self._checked_at = clock()
        self._seen = self._stamps()
        self._shrunk: object = None
        """The file stamps at which the revocation list was first seen to have shrunk."""
        self._server, self._client, self.expiry, self.trust = self._load()
        self.reload_error = ""
        """Why the changed files are not in use; otherwise empty."""
        self.clients = ClientExpiries()
        """The certificates that clients have presented to a node."""
        self._warned_at = -math.inf
        self.revocation_error = ""
        """Why the revocation list could not be read completely; otherwise empty."""
        self._revocation_error_at = -math.inf

    def for_server(self) -> ssl.SSLContext:
        """The server context. It requests a client certificate, but does not require one."""
        self.poll()
        assert self._server is not None, "these certificates are for a client only"
        return self._server

    def for_client(self) -> ssl.SSLContext:
        self.poll()
        return self._client

    @property
    def seconds_left(self) -> float:
        """Seconds until the certificate expires; negative if it has."""
        return (self.expiry.at - datetime.now(UTC)).total_seconds()

    def poll(self) -> None:
        """Reload changed files, and warn of an approaching expiry.

        This is rate-limited, so it is cheap to call often.
        """
        now = self._clock()
        if now < self._checked_at + RELOAD_SECONDS:
            return
        self._checked_at = now
        self._read_changed()
        self._warn()

    def _warn(self) -> None:
        """Warn of expiry at most once a day."""
        left, now = timedelta(seconds=self.seconds_left), self._clock()
        if not self.expiry.is_near or now < self._warned_at + _WARNING_SECONDS:
            return
        self._warned_at = now
        path, when = self._files.certificate, f"{description.remaining(left)} ({description.shown(self.expiry.at)})"
        advice = f"{renewal_advice(self._files, self.expiry.of)}; no restart is needed"
        if left > timedelta():
            logger.warning("%s expires %s: %s", path, when, advice)
        else:
            logger.error("%s expired %s, so peers and clients reject it: %s", path, when, advice)

    def _read_changed(self) -> None:
        stamps = self._stamps()
        if stamps == self._seen:
            self.reload_error = ""  # the old files are back
            return
        before = self.trust.revoked
        try:
            self._server, self._client, self.expiry, self.trust = self._load()
        except ConfigError as error:  # a rotation may be half done; the next check sees the rest
            self._read_revoked()
            if str(error) not in (self.reload_error, self.revocation_error):
                self.reload_error = str(error)
                logger.warning("the changed certificate files are invalid, so the old ones stay in use: %s", error)
            return
        dropped = before - self.trust.revoked
        if dropped and stamps != self._shrunk:  # the list may be half written
            self._shrunk, self.trust = stamps, TrustStore(self.trust.authorities, self.trust.revoked | before)
            return
        self._seen, self.reload_error, self._warned_at, self.revocation_error = stamps, "", -math.inf, ""
        logger.info("new certificates are in use: %s", self._files.certificate)
        if dropped:
            logger.warning("%s: no longer revoked: %s", self._files.revoked, " ".join(sorted(dropped)))

    def _read_revoked(self) -> None:
        """Add new revocations, even if the other files are invalid."""
        more: Iterable[str] = ()
        problem = ""
        try:
            if self._node is not None:
                _check_writers(self._files.revoked)
            more = read_revoked(self._files.revoked)
        except ConfigError as error:
            more, problem = error.salvaged if isinstance(error, RevocationListError) else (), str(error)
        if not self.trust.revoked.issuperset(more):
            self.trust = TrustStore(self.trust.authorities, self.trust.revoked.union(more))
        is_due = self._checked_at >= self._revocation_error_at + _REVOCATION_ERROR_SECONDS
        if problem and (is_due or problem != self.revocation_error):
            self._revocation_error_at = self._checked_at
            logger.error("cannot read the whole revocation list, so a revoked certificate may be accepted: %s", problem)
        self.revocation_error = problem

    def _stamps(self) -> tuple[tuple[int, int, int] | None, ...]:
        files = self._files
        return tuple(_stamp(path) for path in (files.certificate, files.key, files.authority, files.revoked))

    def _load(self) -> tuple[ssl.SSLContext | None, ssl.SSLContext, description.Expiry, TrustStore]:
        client, server = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), None
        client.set_alpn_protocols([self._alpn])
        if self._listens:
            server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            server.verify_mode = ssl.CERT_OPTIONAL
            server.num_tickets = 0  # a resumed session could outlive its certificate
            server.set_alpn_protocols([HTTP2, HTTP1])
        files = self._files
        expiry = description.expiry_of(files)  # first, since its error names a missing file
        if self._node is not None:
            _check_files_of(self._node, files)
        for context in (client, server) if server is not None else (client,):
            context.minimum_version = ssl.TLSVersion.TLSv1_3
            context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # an intermediate CA may be the trust anchor
            try:
                with normalized_file(files.certificate, "certificate") as own, normalized_file(files.key, "key") as key:
                    context.load_cert_chain(own, key, password=_no_password)
            except (OSError, ssl.SSLError) as error:
                raise _invalid_files(files, error) from None
            try:
                context.load_verify_locations(cadata=read_normalized(files.authority, "certificate").decode())
            except (OSError, ssl.SSLError) as error:
                raise ConfigError("tls_ca", files.authority, f"a PEM file of certificates ({error})") from None
        return server, client, expiry, TrustStore.read(files)


def _check_files_of(node: NodeId, files: CertificateFiles) -> None:
    """Raise `ConfigError` if peers would reject the files, or another user could modify them."""
    for path in (files.certificate, files.key, files.authority, files.revoked):
        _check_writers(path)
    certificate = read_certificates(files.certificate)[0]
    identity = identity_in(certificate)
    found = f"{identity.kind} {identity.name}" if identity is not None else "nobody"
    if found != f"node {node}":
        where = dir_option(root_of(os.path.dirname(files.certificate)))
        remedy = f"`replog cert node {node}{where}` creates one"
        if found.startswith("client "):  # an operator's shell has that variable for the client commands
            remedy = f"if REPLOG_CERTIFICATES is set, unset it, since it overrides the file; otherwise {remedy}"
        raise ConfigError(
            "certificates", files.certificate, f"the certificate of node {node}; this one is for {found} ({remedy})"
        )
    if not description.is_signed(files):
        raise ConfigError(
            "certificates",
            files.authority,
            f"the CA that signed {files.certificate} ({certificate.issuer.rfc4514_string()}); "
            "copy both again, or add the intermediate CA to one of them",
        )
    if problem := description.server_problem(certificate):
        raise ConfigError("certificates", files.certificate, f"a certificate that clients accept; {problem}")
    if problem := description.client_problem(certificate):  # not fatal: a single-node cluster works anyway
        logger.error("%s: %s", files.certificate, problem)
    if os.path.exists(files.key) and is_public(files.key):
        logger.warning("%s: private key is world-readable: chmod 600", files.key)


def _check_writers(path: str) -> None:
    """Raise `ConfigError` if another user could modify or replace the file."""
    with suppress(OSError):  # a missing file is reported when it is read
        for directory in (os.path.dirname(os.path.abspath(path)), os.path.dirname(os.path.realpath(path))):
            reason = writers_by_mode(os.stat(directory))
            # Kubernetes mounts a secret with mode 1777, and read-only.
            if reason and not os.statvfs(directory).f_flag & os.ST_RDONLY:
                raise ConfigError(
                    "certificates", directory, f"a directory that only the node's user can write; {reason}: chmod go-w"
                )
        if reason := writers_by_mode(os.stat(path)):
            raise ConfigError("certificates", path, f"a file that only the node's user can write; {reason}: chmod go-w")


def _invalid_files(files: CertificateFiles, error: Exception) -> ConfigError:
    """An error that names the faulty file, which OpenSSL does not."""
    try:
        key = read_keys(files.key)[0]
    except ConfigError as unreadable:
        return unreadable
    if not fits(key, read_certificates(files.certificate)[0]):
        return ConfigError("key", files.key, f"the key of {files.certificate}; this one is for another certificate")
    return ConfigError(
        "certificate, key", f"{files.certificate}, {files.key}", f"a valid PEM certificate and key ({error})"
    )


def read_pem(path: str) -> bytes:
    """Raises `ConfigError`."""
    if pem := read_normalized(path, "tls"):
        return pem
    raise ConfigError("tls", path, "a PEM file (-----BEGIN ...)")  # given nothing, gRPC trusts the system's CAs


def _stamp(path: str) -> tuple[int, int, int] | None:
    try:
        found = os.stat(path, follow_symlinks=os.path.exists(path))  # a broken link is a change, too
    except OSError:
        return None
    return found.st_mtime_ns, found.st_size, found.st_ino


def _no_password() -> str:
    """Keeps OpenSSL from prompting at the terminal for the password of an encrypted key."""
    return ""
