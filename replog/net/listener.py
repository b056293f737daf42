"""The listener, which serves all protocols on one address by inspecting the first bytes.

0x16                  TLS; then the ALPN protocol, or else as below
"PRI * HTTP/2.0..."   HTTP/2: gRPC
anything else         HTTP/1.1: probes, browsers, and the upgrade to replog's frames
"""

from __future__ import annotations

import asyncio
import errno
import math
import socket
import ssl
import time
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final, cast

from replog.errors import PortTaken
from replog.net.certificates import HTTP1, HTTP2, Certificates
from replog.net.http1 import Handle, Http1, Upgrade
from replog.net.http2.wire import PREFACE
from replog.net.scheduling import HandshakeQueue, Tasks, is_uvloop
from replog.net.slots import ConnectionSlot, ConnectionSlots, accepts_allowed
from replog.net.tls import TlsLayer
from replog.net.transports import switch_protocol
from replog.security.audit import AuditLog
from replog.security.callers import ANONYMOUS, TRUSTED, Principal
from replog.security.trust import TrustStore, parse_peer_certificate
from replog.system import platform
from replog.text.loggers import named_logger
from replog.types import NodeId

logger = named_logger("replog.net")

GREETING_SECONDS_MAX: Final = 5.0
"""Timeout for a connection's first bytes."""
_TLS_HANDSHAKE: Final = 0x16
_BACKLOG: Final = 1024
"""The kernel's accept queue."""
_PORT_TRIES: Final = 16

MakeProtocol = Callable[[ConnectionSlot], asyncio.Protocol]
"""Creates the protocol of one connection, whose client has been authenticated."""

_LAST_STEPS: Final = 4
"""Loop iterations for a connection that has just arrived to be accepted, aborted and closed."""
GRACE_SECONDS: Final = 5.0
"""Time for requests in flight when a certificate expires. A revoked one gets none."""


class Listener:
    """Call `bind`, then `start`, and finally `stop`."""

    def __init__(
        self,
        *,
        handle: Handle,
        upgrades: Mapping[str, Upgrade],
        http2: MakeProtocol | None,
        certificates: Certificates | None = None,
        slots: ConnectionSlots | None = None,
        audit: AuditLog | None = None,
        plain_text_caller: Principal = TRUSTED,
    ) -> None:
        """Without `http2`, HTTP/2 connections are refused.

        With `certificates`, plain-text connections get only HTTP/1.1. The client is authenticated
        (`ConnectionSlot.caller`) before its first request; authorization is up to the handlers.
        Without them, every client is `plain_text_caller`.
        """
        self.slots = slots if slots is not None else ConnectionSlots()
        self._handle = handle
        self._upgrades = upgrades
        self._http2 = http2
        self._certificates = certificates
        self._audit = self.slots.audit = audit if audit is not None else AuditLog()
        self._trust = certificates.trust if certificates is not None else None
        """The trust store at the last `poll`."""
        self._next_end = math.inf
        """No certificate of an open connection expires before this time."""
        self._handshakes = HandshakeQueue()
        self._servers: list[tuple[asyncio.Server, str]] = []
        """Each with the address that was asked for."""
        self._accepting = Tasks()
        self.is_stopping = False
        self.caller = plain_text_caller if certificates is None else ANONYMOUS
        """The identity of a connection before it has presented a certificate."""

    async def bind(self, address: str, only: MakeProtocol | None = None) -> str:
        """Bind `address`, and return it with the actual port. Raises `PortTaken`.

        With `only`, the address serves that one protocol, in which the server may speak first. All
        addresses of a listener share its certificates and its connection limit.
        """
        host, _, port_text = address.rpartition(":")
        port, names = int(port_text), _names(host)
        for tries_left in reversed(range(_PORT_TRIES if port == 0 and len(names) > 1 else 1)):
            try:
                return f"{host}:{await self._bind_all(address, names, port, only)}"
            except OSError as error:
                # A port that is free for one name of the host may be taken for another one.
                if error.errno != errno.EADDRINUSE or not tries_left:
                    raise PortTaken(address, _reason(error)) from None
        raise AssertionError("unreachable")

    async def _bind_all(self, address: str, names: tuple[str, ...], port: int, only: MakeProtocol | None) -> int:
        """The same port for each name."""
        bound: list[asyncio.Server] = []
        loop = asyncio.get_running_loop()

        def first_protocol() -> asyncio.Protocol:
            return _ProtocolDetector(self) if only is None else _OneProtocol(self, only)

        def on_accepted() -> asyncio.Protocol:
            if is_uvloop(loop):
                loop.call_soon(self._accept_more, bound, first_protocol)
            return first_protocol()

        try:
            for name in names:
                server = await loop.create_server(
                    on_accepted,
                    name,
                    port,
                    backlog=accepts_allowed(),
                    reuse_address=platform.REUSE_ADDRESS,
                    start_serving=False,
                )
                bound.append(server)
                port = server.sockets[0].getsockname()[1]
        except BaseException:
            for server in bound:
                server.close()
            raise
        self._servers += [(server, address) for server in bound]
        return port

    def _accept_more(self, servers: list[asyncio.Server], make: Callable[[], asyncio.Protocol]) -> None:
        """uvloop accepts one connection per iteration, so a burst takes a busy node seconds."""
        if self.is_stopping:
            return
        for taken in (each for server in servers for each in server.sockets):
            with suppress(OSError), taken.dup() as listening:  # the queue is empty, or the loop reports it
                listening.setblocking(False)
                for _ in range(accepts_allowed() - 1):
                    self._accepting.start(_adopt(listening.accept()[0], make))

    async def start(self) -> None:
        """Start accepting connections. Raises `PortTaken` if another socket has listened first."""
        for server, address in self._servers:
            try:
                _listen(server)  # uvloop would close a socket that cannot listen, and raise nothing
                await server.start_serving()
                _listen(server)  # the loop has set a shorter backlog
            except OSError as error:
                raise PortTaken(address, _reason(error)) from None

    def poll(self, removed: Collection[NodeId] = ()) -> None:
        """Close connections whose certificate is no longer valid. Call this often; it is cheap.

        `removed` nodes have left the cluster since the last call. Their client connections close.
        """
        if self._certificates is None:
            return
        now, trust = time.time(), self._certificates.trust
        if trust is self._trust and now < self._next_end and not removed:
            return
        self._trust, self._next_end = trust, math.inf
        for slot in self.slots:
            if slot.credential is None:
                continue
            credential, before = slot.credential
            flaw = trust.flaw(credential, before, now)
            if not flaw and _is_client_among(slot, removed):
                flaw = "no longer a member of the cluster"
            if flaw:
                self._audit.refused(slot.peer, slot.caller, "stay connected", flaw)
                slot.credential = None
                if trust.revokes(credential):
                    slot.transport.abort()
                else:
                    slot.end(GRACE_SECONDS)
            else:
                self._next_end = min(self._next_end, trust.ends(credential))

    async def drain(self, grace_seconds: float, *, only_http: bool = False) -> None:
        """Stop accepting, and close each connection once it has finished its requests.

        `only_http` leaves upgraded connections open, since the requests may need those of peers.
        """
        self.is_stopping = True
        loop = asyncio.get_running_loop()
        for taken in self._sockets():
            with suppress(NotImplementedError):  # the proactor loop accepts until the server closes
                loop.remove_reader(taken.fileno())
        try:
            for _ in range(_LAST_STEPS):  # asyncio leaks a connection that is set up after its server closed
                await asyncio.sleep(0)
        finally:
            self._close_servers()
        until = loop.time() + grace_seconds
        while self.slots.drain(only_http=only_http) and loop.time() < until:  # noqa: ASYNC110 - no common event
            await asyncio.sleep(0.01)

    async def stop(self, grace_seconds: float = 0.5) -> None:
        """Drain all connections, and abort those that are still open after `grace_seconds`."""
        await self.drain(grace_seconds)
        self.slots.abort_all()
        await asyncio.sleep(0)  # let `connection_lost` run

    def _sockets(self) -> list[Any]:
        """The listening sockets, except simulated ones, which have no descriptor."""
        return [taken for server, _ in self._servers for taken in server.sockets if taken.fileno() >= 0]

    def _close_servers(self) -> None:
        for server, _ in self._servers:
            server.close()
        self._servers.clear()

    # -- for its connections ----------------------------------------------------------------------

    def admit(self, transport: asyncio.Transport) -> ConnectionSlot | None:
        """Give a new connection its slot, or abort it."""
        peer = _format_address(transport.get_extra_info("peername"))
        slot = None if self.is_stopping else self.slots.take(transport, peer, self.caller)
        if slot is None:
            transport.abort()
        return slot

    def protocol_around(self, only: MakeProtocol, slot: ConnectionSlot) -> asyncio.Protocol:
        """The first protocol for a connection that speaks `only`."""
        return only(slot) if self._certificates is None else self._tls(self._certificates, slot, only)

    def protocol_for(self, first: bytes, slot: ConnectionSlot, *, is_secure: bool) -> asyncio.Protocol | None:
        """The protocol for a connection that starts with `first`; None if more bytes are needed."""
        certificates = self._certificates
        if certificates is not None and not is_secure:
            if first[0] != _TLS_HANDSHAKE:
                self.slots.mark_anonymous(slot)
                return Http1(self._handle, self._upgrades, slot)
            return self._tls(certificates, slot, None)
        if self._http2 is not None and PREFACE.startswith(first[: len(PREFACE)]):
            return self._http2(slot) if len(first) >= len(PREFACE) else None
        return Http1(self._handle, self._upgrades, slot)

    def _tls(self, certificates: Certificates, slot: ConnectionSlot, only: MakeProtocol | None) -> TlsLayer:
        context = certificates.for_server()
        ready, failed = partial(self._secured, slot, certificates.trust, only), partial(self._not_secured, slot)
        return TlsLayer(context, self._handshakes, ready, failed)

    def _secured(
        self, slot: ConnectionSlot, before: TrustStore, only: MakeProtocol | None, transport: TlsLayer
    ) -> None:
        """Authenticate the client after the TLS handshake, and select the protocol."""
        tls = transport.get_extra_info("ssl_object")
        certificate = tls.getpeercert(binary_form=True)
        if certificate and self._certificates is not None:
            self._authenticate(slot, certificate, before, self._certificates.trust)
        if slot.caller.identity is None:
            self.slots.mark_anonymous(slot)
        agreed = tls.selected_alpn_protocol()
        if only is not None:
            switch_protocol(transport, only(slot))
        elif agreed == HTTP2 and self._http2 is not None:
            switch_protocol(transport, self._http2(slot))
        elif agreed == HTTP1:
            switch_protocol(transport, Http1(self._handle, self._upgrades, slot))
        else:
            switch_protocol(transport, _ProtocolDetector(self, slot))

    def _authenticate(self, slot: ConnectionSlot, certificate: bytes, before: TrustStore, trust: TrustStore) -> None:
        """Set the caller of `slot` from `certificate` (DER), which the handshake verified.

        `before` is the trust store at the start of the handshake, which the client can prolong.
        A client with a revoked certificate is treated as anonymous.
        """
        try:
            identity, credential = parse_peer_certificate(certificate)
        except ValueError as error:
            self._audit.refused(slot.peer, slot.caller, "connect", f"the certificate cannot be read: {error}")
            return
        flaw = trust.flaw(credential, before, time.time())
        if flaw:
            self._audit.refused(slot.peer, Principal(identity), "connect", flaw)
            slot.set_caller(Principal(flaw=flaw))
            return
        slot.set_caller(Principal(identity))
        if identity is None:
            self._audit.refused(
                slot.peer, slot.caller, "connect", "the certificate identifies neither a node nor a client"
            )
            return
        slot.credential = credential, trust
        assert self._certificates is not None
        self._certificates.clients.see(identity, credential, time.time())
        self._next_end = min(self._next_end, trust.ends(credential))
        self._audit.session(slot.peer, slot.caller)

    def _not_secured(self, slot: ConnectionSlot, error: Exception) -> None:
        logger.debug("%s: TLS handshake failed: %s", slot.peer, error)
        if isinstance(error, ssl.SSLError):
            self._audit.refused(slot.peer, slot.caller, "connect", f"TLS handshake failed: {error}")
        elif isinstance(error, TimeoutError):
            slot.count_timeout()


class _OneProtocol(asyncio.Protocol):
    """Passes on a new connection to an address that serves only one protocol."""

    def __init__(self, listener: Listener, only: MakeProtocol) -> None:
        self._listener, self._only = listener, only

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        accepted = cast("asyncio.Transport", transport)  # uvloop's transports are not subclasses
        if (slot := self._listener.admit(accepted)) is not None:
            switch_protocol(accepted, self._listener.protocol_around(self._only, slot))


class _ProtocolDetector(asyncio.Protocol):
    """Holds a connection until its first bytes reveal the protocol."""

    def __init__(self, listener: Listener, slot: ConnectionSlot | None = None) -> None:
        """`slot` is given if the connection already has one, after a TLS handshake."""
        self._listener = listener
        self._slot = slot
        self._is_secure = slot is not None
        self._first = b""
        self._transport: asyncio.Transport | None = None
        self._deadline: asyncio.TimerHandle | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)  # uvloop's transports are not subclasses
        if self._slot is None:
            self._slot = self._listener.admit(self._transport)
            if self._slot is None:
                return
        self._deadline = asyncio.get_running_loop().call_later(GREETING_SECONDS_MAX, self._slot.abort_on_timeout)

    def data_received(self, data: bytes) -> None:
        if self._slot is None or self._transport is None:
            return
        self._first += data
        protocol = self._listener.protocol_for(self._first, self._slot, is_secure=self._is_secure)
        if protocol is not None:
            transport = self._transport
            self._leave()
            switch_protocol(transport, protocol, self._first)

    def connection_lost(self, error: Exception | None) -> None:  # noqa: ARG002 - asyncio's interface
        self._leave()

    def _leave(self) -> None:
        self._transport = None
        if self._deadline is not None:
            self._deadline.cancel()


async def _adopt(accepted: socket.socket, make: Callable[[], asyncio.Protocol]) -> None:
    try:
        await asyncio.get_running_loop().connect_accepted_socket(make, accepted)
    except OSError:  # the client has gone
        accepted.close()


def _listen(server: asyncio.Server) -> None:
    for taken in server.sockets:
        if taken.fileno() >= 0:  # a simulated socket has no descriptor
            with taken.dup() as same:
                same.listen(_BACKLOG)


def _names(host: str) -> tuple[str, ...]:
    """The addresses to bind for `host`. asyncio's IPv6 sockets are not dual-stack."""
    plain = host.strip("[]")
    if plain == "::" and socket.has_ipv6:
        return ("::", "0.0.0.0")  # noqa: S104 - as configured
    return (plain,)


def _reason(error: OSError) -> str:
    if error.errno == errno.EADDRINUSE:
        return "the port is taken"
    return error.strerror or str(error)


def _format_address(peername: Any) -> str:
    if isinstance(peername, tuple) and len(peername) >= 2:
        host, port = peername[:2]
        return f"[{host}]:{port}" if ":" in str(host) else f"{host}:{port}"
    return str(peername or "unknown")


def _is_client_among(slot: ConnectionSlot, nodes: Collection[NodeId]) -> bool:
    identity = slot.caller.identity
    return identity is not None and identity.kind == "node" and identity.name in nodes and not slot.carries_raft
