"""Outgoing connections: name resolution, TCP, TLS, HTTP and the upgrade to replog's frames."""

from __future__ import annotations

import asyncio
import socket
import ssl
import sys
import time
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import ContextVar
from functools import partial
from http import HTTPStatus
from typing import Any, Final
from weakref import WeakKeyDictionary

from replog.errors import ReplogError
from replog.net.certificates import Certificates
from replog.net.frames import FramedConnection
from replog.net.http1.heads import request_head
from replog.net.http1.parsing import IncomingResponse, Malformed
from replog.net.scheduling import HandshakeQueue, is_uvloop
from replog.net.tls import TlsLayer
from replog.net.transports import switch_protocol
from replog.security.callers import UNINVITED
from replog.security.discovery import nearby
from replog.security.identity import CERTIFIED_NAME
from replog.security.trust import Credential, TrustStore, parse_peer_certificate
from replog.system import platform, random
from replog.text.escaping import quote
from replog.types import NodeId

_REASON_BYTES_MAX: Final = 1_000
PAGE_BYTES_MAX: Final = 1024 * 1024
_PROBE_SECONDS_MAX: Final = 1.0
ADDRESS_SECONDS_MAX: Final = 1.0
"""Timeout per address if a name has several; a firewall may drop packets to some."""
CONNECT_SECONDS_MAX: Final = 3.0
"""Timeout for a name's only address. The kernel would retry for minutes."""

_handshakes: Final[WeakKeyDictionary[asyncio.AbstractEventLoop, HandshakeQueue]] = WeakKeyDictionary()
"""One queue per loop. Otherwise many clients in one process would block it for seconds."""
_lookups: Final[dict[tuple[asyncio.AbstractEventLoop, str, int], asyncio.Future[list[Any]]]] = {}
"""Name lookups in flight."""
connector: Final[ContextVar[Callable[[str], Awaitable[asyncio.Transport]] | None]] = ContextVar(
    "replog_connector", default=None
)
"""It replaces the name lookup and TCP, for the clients of a test cluster."""
_RENEW: Final = "renew it where its CA is (`replog cert renew CERT_DIR`)"
_THEIRS: Final = {
    9: "peer certificate is not yet valid: compare the clocks of both machines",
    10: f"peer certificate has expired: {_RENEW}",
    26: "peer presented a client certificate instead of a node certificate",
    62: "peer certificate is not a replog node certificate",
}
"""Problems with the server's certificate, by OpenSSL's verification code."""
_THEIRS_UNKNOWN: Final = (
    "peer certificate is not signed by a trusted CA (ca.crt): the node belongs to another cluster, "
    "or its CA was replaced. Use a certificate issued for its cluster, or the new ca.crt"
)
_OURS: Final = {
    "TLSV1_ALERT_UNKNOWN_CA": "server does not trust the CA of our certificate: use one issued for this cluster",
    "SSLV3_ALERT_CERTIFICATE_EXPIRED": f"server rejected our certificate as expired: {_RENEW}",
    "SSLV3_ALERT_BAD_CERTIFICATE": "server rejected our certificate; `replog cert show CERT_DIR` may say why",
    "SSLV3_ALERT_UNSUPPORTED_CERTIFICATE": "server rejected our certificate: it is for another purpose",
    "SSLV3_ALERT_CERTIFICATE_UNKNOWN": "server rejected our certificate; `replog cert show CERT_DIR` may say why",
}
"""Problems with our certificate, by the server's alert."""
SPEAKS_PLAIN_TEXT: Final = "server uses plain text, not TLS: connect without a certificate (--certificates '')"


class ConnectFailed(ReplogError):
    """The node is unreachable or refused the request. `status` is the HTTP status, or 0."""

    def __init__(self, text: str, status: int = 0) -> None:
        super().__init__(text)
        self.status = status


class CertificateRejected(ConnectFailed):
    """A certificate is missing or untrusted, at either end. The message has the remedy."""


class NoResponse(ConnectFailed):
    """The request was sent, and may have had an effect."""


async def dial(
    address: str,
    protocol_name: str,
    frames: FramedConnection | None,
    certificates: Certificates | None = None,
    *,
    node: NodeId | None = None,
    headers: Sequence[tuple[str, str]] = (),
    on_shared_name: Callable[[], None] | None = None,
) -> tuple[Credential, TrustStore] | None:
    """Connect `frames` to the node at `address` (`host:port`), upgrading to `protocol_name`.

    If `node` is given, the certificate must name it. Returns the verified certificate and the CAs
    that were trusted for it, or None without TLS. `on_shared_name` is called if the host name
    stands for several machines.

    Raises `ConnectFailed`. The caller sets the timeout; cancellation leaves nothing open.
    """
    transport, credential = await _connected_to(address, certificates, node, on_shared_name)
    try:
        client = _HttpClient(address, transport, frames)
        if frames is None:  # only a probe, so request a page that needs a certificate
            await client.get("/metrics")
            transport.abort()
        else:
            await client.get("/", [*headers, ("connection", "Upgrade"), ("upgrade", protocol_name)])
    except ConnectFailed as error:
        transport.abort()
        if certificates is None and error.status == HTTPStatus.FORBIDDEN:
            raise CertificateRejected(f"{address}: {needs_certificate(str(error))}", error.status) from None
        raise
    except BaseException:
        transport.abort()
        raise
    return credential


async def connect(address: str, certificates: Certificates | None = None) -> asyncio.Transport:
    """Connect to the node at `address`, with TLS if there are `certificates`.

    The caller sets the protocol and the timeout. Raises `ConnectFailed`.
    """
    return (await _connected_to(address, certificates, None))[0]


async def fetch(
    address: str,
    certificates: Certificates | None,
    method: str,
    target: str,
    headers: Sequence[tuple[str, str]],
    body: bytes,
    seconds: float,
) -> tuple[int, bytes]:
    """Send one HTTP request, and return the status and body. Raises `ConnectFailed`."""
    transport = None
    try:
        async with asyncio.timeout(seconds):
            transport = await connect(address, certificates)
            client = _AnyResponse(address, transport)
            data = await client.send(method, target, [*headers, ("content-length", str(len(body)))], body)
    except CertificateRejected:
        raise
    except (ConnectFailed, TimeoutError) as error:
        reason = str(error) or f"{address}: no answer within {seconds:.1f} s"
        raise (ConnectFailed if transport is None else NoResponse)(reason) from None
    finally:
        if transport is not None:
            transport.abort()
    return client.status, data


async def _connected_to(
    address: str,
    certificates: Certificates | None,
    node: NodeId | None,
    on_shared_name: Callable[[], None] | None = None,
) -> tuple[asyncio.Transport, tuple[Credential, TrustStore] | None]:
    transport = await _connected(address, on_shared_name)
    if certificates is None:
        return transport, None
    try:
        context, before = certificates.for_client(), certificates.trust
        secured = await _secured(transport, context, address)
        return secured, (_checked(secured, certificates.trust, before, address, node), before)
    except BaseException:
        transport.abort()
        raise


async def diagnose_certificates(address: str, certificates: Certificates | None) -> str:
    """Probe `address` for a certificate problem, and describe it; empty if there is none.

    This is for clients whose own errors do not reveal the cause.
    """
    try:
        async with asyncio.timeout(_PROBE_SECONDS_MAX):
            await dial(address, "", None, certificates)
    except CertificateRejected as error:
        return str(error)
    except (ConnectFailed, TimeoutError):
        pass
    return ""


async def _connected(address: str, on_shared_name: Callable[[], None] | None = None) -> asyncio.Transport:
    """Try the addresses of a name one after another, each with a short timeout."""
    if (replacement := connector.get()) is not None:
        return await replacement(address)
    loop = asyncio.get_running_loop()
    failure = "the host name has no address"
    endpoints = await _endpoints(address)
    if on_shared_name is not None and _are_several_machines(endpoints):
        on_shared_name()
    random.shuffle(endpoints)  # so that one dead address is not always tried first
    seconds = ADDRESS_SECONDS_MAX if len(endpoints) > 1 else CONNECT_SECONDS_MAX
    for name, number in endpoints:
        try:
            async with asyncio.timeout(seconds):
                transport, _ = await loop.create_connection(asyncio.Protocol, name, number)
        except TimeoutError:
            failure = f"no answer within {seconds:g} s"
        except OSError as error:
            failure = platform.describe(error)
        else:
            return transport
    raise ConnectFailed(f"{address}: {failure}")


async def resolve(address: str) -> list[str]:
    """The numeric `host:port` addresses of `address`, sorted. Raises `ConnectFailed`."""
    return _numeric(await _endpoints(address))


async def machines_of(address: str) -> list[str]:
    """The numeric addresses of a name that stands for several machines; otherwise `address`."""
    with suppress(ConnectFailed, TimeoutError):  # the attempt to connect reports it
        async with asyncio.timeout(_PROBE_SECONDS_MAX):
            if _are_several_machines(endpoints := await _endpoints(address)):
                return _numeric(endpoints)
    return [address]


def _are_several_machines(endpoints: Sequence[tuple[str, int]]) -> bool:
    """One machine may have both an IPv4 and an IPv6 address."""
    return len(endpoints) > len({":" in host for host, _ in endpoints})


def _numeric(endpoints: Sequence[tuple[str, int]]) -> list[str]:
    return sorted(f"[{host}]:{port}" if ":" in host else f"{host}:{port}" for host, port in endpoints)


async def _endpoints(address: str) -> list[tuple[str, int]]:
    host, _, port = address.rpartition(":")
    try:
        found = await _look_up(asyncio.get_running_loop(), host.strip("[]"), int(port))
    except (OSError, UnicodeError) as error:
        reason = error.strerror if isinstance(error, OSError) else None
        raise ConnectFailed(f"{address}: {reason or error}") from None
    return [*dict.fromkeys((str(endpoint[0]), int(endpoint[1])) for _, _, _, _, endpoint in found)]


async def _look_up(loop: asyncio.AbstractEventLoop, host: str, port: int) -> list[Any]:
    """Like `loop.getaddrinfo`, but not in the default executor.

    Its threads may all be waiting for this very connection, or for a lookup that hangs. So each
    name gets its own thread, shared by concurrent callers.
    """
    is_standard = getattr(loop.getaddrinfo, "__func__", None) is asyncio.BaseEventLoop.getaddrinfo
    if not (is_standard or is_uvloop(loop)):  # libuv runs only two lookups at a time
        return await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM)  # a custom resolver
    lookup = partial(socket.getaddrinfo, host, port, type=socket.SOCK_STREAM)
    with suppress(socket.gaierror):
        return lookup(flags=socket.AI_NUMERICHOST)  # this never waits
    key = (loop, host, port)
    if key not in _lookups:
        thread = ThreadPoolExecutor(1, "replog-look-up")
        _lookups[key] = loop.run_in_executor(thread, lookup)
        _lookups[key].add_done_callback(lambda _: _lookups.pop(key).exception())  # all callers may have left
        thread.shutdown(wait=False)
    found = _lookups[key]
    await asyncio.wait([found])  # a caller that gives up does not cancel it
    return found.result()


async def _secured(below: asyncio.Transport, context: ssl.SSLContext, address: str) -> TlsLayer:
    secured: asyncio.Future[TlsLayer] = asyncio.get_running_loop().create_future()

    def failed(error: Exception) -> None:
        if not secured.done():
            secured.set_exception(_no_tls(address, error))

    def ready(transport: TlsLayer) -> None:
        if not secured.done():
            secured.set_result(transport)

    queue = _handshakes.setdefault(asyncio.get_running_loop(), HandshakeQueue())
    # A node is identified by its certificate, not its address.
    switch_protocol(below, TlsLayer(context, queue, ready, failed, server_hostname=CERTIFIED_NAME))
    return await secured


def _checked(
    transport: TlsLayer, trust: TrustStore, before: TrustStore, address: str, node: NodeId | None
) -> Credential:
    """Verify the peer's certificate and identity. Raises `CertificateRejected`.

    `before` is the trust store as of the start of the handshake.
    """
    try:
        identity, credential = parse_peer_certificate(
            transport.get_extra_info("ssl_object").getpeercert(binary_form=True)
        )
    except ValueError as error:
        raise CertificateRejected(f"{address}: peer certificate cannot be read: {error}") from None
    if trust.revokes(credential):
        raise CertificateRejected(f"{address}: peer certificate was revoked")
    if flaw := trust.flaw(credential, before, time.time()):
        raise CertificateRejected(f"{address}: {flaw}")
    if identity is None or identity.kind != "node" or node not in (None, identity.name):
        expected = "a node" if node is None else f"node {node}"
        found = f"that of the {identity.kind} {identity.name}" if identity is not None else "another one"
        raise CertificateRejected(f"{address}: expected the certificate of {expected}, but the peer presented {found}")
    return credential


def _no_tls(address: str, error: Exception) -> ConnectFailed:
    if reason := explain_tls_error(error):
        return CertificateRejected(f"{address}: {reason}")
    return ConnectFailed(
        f"{address}: TLS handshake failed: {(error.reason if isinstance(error, ssl.SSLError) else None) or error}"
    )


class PageReader:
    """Fetches pages from the node at `address` on a keep-alive connection, until `close`."""

    def __init__(self, address: str, certificates: Certificates | None = None) -> None:
        self.address = address
        self._certificates = certificates
        self._client: _HttpClient | None = None

    async def get(self, path: str) -> bytes:
        """Return the response body. Raises `ConnectFailed`, also for a status other than 200.

        The caller sets the timeout, and must not make concurrent calls.
        """
        try:
            if self._client is not None:
                try:
                    return await self._client.get(path)
                except ConnectFailed as refusal:
                    if refusal.status:
                        raise
                    # The server may have closed the idle connection; retry on a new one.
            self._client = _HttpClient(self.address, await connect(self.address, self._certificates))
            return await self._client.get(path)
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        client, self._client = self._client, None
        if client is not None:
            client.abort("closed by this client")


class _HttpClient(asyncio.Protocol):
    """Sequential requests. With `frames`, only an upgrade succeeds, and they take over."""

    _body_bytes_max = PAGE_BYTES_MAX

    def __init__(self, address: str, transport: asyncio.Transport, frames: FramedConnection | None = None) -> None:
        self._address = address
        self._transport = transport
        self._frames = frames
        self._incoming: IncomingResponse
        self._response: asyncio.Future[bytes] | None = None
        """None unless a request is in flight."""
        self._body = bytearray()
        self._close_reason = ""
        transport.set_protocol(self)

    async def get(self, path: str, headers: Sequence[tuple[str, str]] = ()) -> bytes:
        return await self.send("GET", path, headers)

    async def send(self, method: str, path: str, headers: Sequence[tuple[str, str]], body: bytes = b"") -> bytes:
        if self._close_reason:
            raise ConnectFailed(f"{self._address}: {self._close_reason}")
        head = request_head(method, path, [("host", self._address), *headers])
        self._response = asyncio.get_running_loop().create_future()
        self._incoming, self._body = IncomingResponse(), bytearray()
        self._transport.write(head + body)
        return await self._response

    def abort(self, reason: str, status: int = 0) -> None:
        """Close the connection, and fail the request in flight."""
        self._close_reason = self._close_reason or reason
        self._complete(ConnectFailed(f"{self._address}: {reason}", status))
        self._transport.abort()

    def eof_received(self) -> None:
        self.abort("the server closed the connection")

    def connection_lost(self, error: Exception | None) -> None:
        if isinstance(error, ssl.SSLError):  # TLS 1.3 rejects clients after the handshake
            self._complete(_no_tls(self._address, error))
        self.abort(str(error or "the server closed the connection"))

    def data_received(self, data: bytes) -> None:
        if self._response is None:
            self.abort("unsolicited data from the server")
            return
        if self._response.done():  # the caller has given up
            return
        try:
            self._body += self._incoming.feed(data)
        except Malformed as error:
            self.abort(f"invalid HTTP response: {error}")
            return
        if len(self._body) > self._body_bytes_max:
            self.abort(f"the response exceeds {self._body_bytes_max} bytes")
        elif self._incoming.after_upgrade is not None and self._frames is not None:
            self._complete(b"")
            switch_protocol(self._transport, self._frames, self._incoming.after_upgrade)
        elif self._incoming.is_complete:
            self._on_response()

    @property
    def status(self) -> int:
        return self._incoming.status

    def _on_response(self) -> None:
        if self.status != HTTPStatus.OK or self._frames is not None:
            reason = " ".join(self._body[:_REASON_BYTES_MAX].decode("utf-8", "replace").split())
            self.abort(f"{reason or 'refused'} (HTTP {self.status})", self.status)
            return
        self._complete(bytes(self._body))
        if not self._incoming.keeps_alive:
            self.abort("the server closed the connection")

    def _complete(self, outcome: bytes | ConnectFailed) -> None:
        response, self._response = self._response, None
        if response is None or response.done():
            return
        if isinstance(outcome, bytes):
            response.set_result(outcome)
        else:
            response.set_exception(outcome)


class _AnyResponse(_HttpClient):
    """One request, whose response may have any status and size."""

    _body_bytes_max = sys.maxsize

    def _on_response(self) -> None:
        self._complete(bytes(self._body))


def needs_certificate(refusal: str) -> str:
    """The message for a client that presented no certificate, and got `refusal` from the node.

    A certificate found nearby may belong to another cluster, so it is only suggested.
    """
    if UNINVITED.flaw in refusal:  # no certificate would help
        return UNINVITED.flaw
    found = nearby()
    if not found:
        return (
            "server requires a client certificate: pass one with --certificates DIR or REPLOG_CERTIFICATES, "
            "or with tls= in Python, a SQL URL or Django's OPTIONS"
        )
    return (
        f"server requires a client certificate: there is one in {found}; pass it with "
        f"--certificates {quote(found)} or REPLOG_CERTIFICATES={quote(found)}"
    )


def explain_tls_error(error: BaseException | None) -> str:
    """Explain `error` from the client's side; empty if it is not a known TLS failure.

    OpenSSL says neither whose certificate failed nor how to fix it.
    """
    if isinstance(error, ssl.SSLCertVerificationError):
        return _THEIRS.get(error.verify_code, _THEIRS_UNKNOWN)
    if not isinstance(error, ssl.SSLError):
        return ""
    if error.reason in ("WRONG_VERSION_NUMBER", "HTTP_REQUEST"):
        return SPEAKS_PLAIN_TEXT
    return _OURS.get(error.reason or "", "")
