"""In-memory TCP between the hosts of one event loop, with switchable faults.

Each host has its own name and address. `127.0.0.1` and `localhost` mean the calling host. Code
outside any ``with network.host(...)`` runs on the host "local".
"""

from __future__ import annotations

import asyncio
import errno
import socket
from collections.abc import Callable, Iterable
from contextvars import Context, copy_context
from itertools import combinations, permutations, product
from random import Random
from typing import Any, Final

from replog.testing.shell.hosts import HOST, Host
from replog.testing.shell.pipe import Link, Pipe
from replog.testing.shell.transport import Address, Factory, VirtualServer, VirtualSocket, VirtualTransport

LOOPBACK: Final = "127.0.0.1"
_LOOPBACK_6: Final = "::1"
"""The only IPv6 address that a machine has."""
_LOOPBACK_NAMES: Final = {"localhost": LOOPBACK, LOOPBACK: LOOPBACK, _LOOPBACK_6: _LOOPBACK_6}
_FREE_PORT_MIN: Final = 49152
_CONNECT_SECONDS: Final = 127.0
"""As on Linux: the SYN is retransmitted six times, after 1, 2, 4 ... seconds."""
WINDOW_BYTES: Final = 256 * 1024


class Connection:
    """Both ends of a connection, and both directions between them."""

    def __init__(self, client: VirtualTransport, server: VirtualTransport, there: Pipe, back: Pipe) -> None:
        self.client, self.server = client, server
        self.there, self.back = there, back
        """From the client to the server, and from the server to the client."""

    @property
    def is_open(self) -> bool:
        return not (self.client.closed and self.server.closed)

    def change(self, **fields: Any) -> None:
        """Set `Link` fields for both directions of this connection only.

        It then no longer follows the link between its hosts.
        """
        for pipe in (self.there, self.back):
            if pipe.link.shared:
                pipe.use(pipe.link.copy())
            pipe.link.change(**fields)

    def reset(self) -> None:
        """Reset the connection at both ends."""
        self.there.end("reset")
        self.back.end("reset")

    def half_close(self) -> None:
        """Deliver end-of-file to the server, without telling the client."""
        self.there.end("eof")


class VirtualNetwork:
    """All hosts, links and connections of one event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop, random: Random) -> None:
        self.window_bytes = WINDOW_BYTES
        """The buffer size of each direction of a new connection."""
        self.on_event: Callable[[str], None] | None = None
        """Receives one line for every connection that opens or closes."""
        self.aliases: dict[str, list[str]] = {}
        """DNS names for several hosts, each with the names of those hosts."""
        self._loop, self._random = loop, random
        self._kernel = Context()
        self._hosts: dict[str, Host] = {}
        self._links: dict[tuple[str, str], Link] = {}
        self._servers: dict[tuple[str, str, int], VirtualServer] = {}
        """By the name of the machine, address and port."""
        self._ports: dict[str, int] = {}
        self._connections: dict[VirtualTransport, Connection] = {}
        """By each of the two ends that is still open."""

    # -- hosts and links --------------------------------------------------------------------------

    def host(self, name: str) -> Host:
        """The process that runs on the machine `name`; after a crash, the next one."""
        host = self._hosts.get(name)
        if host is None or host.crashed:
            address = host.address if host is not None else f"10.0.0.{len(self._hosts) + 1}"
            host = self._hosts[name] = Host(name, address)
        return host

    def host_names(self) -> list[str]:
        """All machines, oldest first."""
        return list(self._hosts)

    def link(self, source: str, target: str) -> Link:
        """The link from `source` to `target`."""
        link = self._links.get((source, target))
        if link is None:
            link = self._links[source, target] = Link(self._random, shared=True)
        return link

    def part(self, *groups: Iterable[str], one_way: bool = False) -> None:
        """Cut the links between hosts of different groups. A host in no group still reaches all.

        With `one_way`, cut only the links from an earlier group to a later one.
        """
        sides = [list(group) for group in groups]
        for sources, targets in combinations(sides, 2) if one_way else permutations(sides, 2):
            for source, target in product(sources, targets):
                self.link(source, target).change(cut=True)

    def cuts(self) -> list[tuple[str, str]]:
        """The source and target of each link that is cut, sorted."""
        return sorted(ends for ends, link in self._links.items() if link.cut)

    def heal(self) -> None:
        """Restore all links that were cut."""
        for link in self._links.values():
            if link.cut:
                link.change(cut=False)

    def connections(self, source: str | None = None, target: str | None = None) -> list[Connection]:
        """The connections with an open end, oldest first. `source` is the host that connected."""
        return [
            connection
            for connection in dict.fromkeys(self._connections.values())
            if source in (None, self._name_of(connection.client)) and target in (None, self._name_of(connection.server))
        ]

    def servers(self) -> list[VirtualServer]:
        """The listening servers."""
        return list(dict.fromkeys(self._servers.values()))

    def crash(self, host: Host, *, power: bool) -> None:
        """End the connections and listeners of a process; see `VirtualLoop.crash`."""
        host.crashed = True
        for connection in self.connections():
            for end in (connection.client, connection.server):
                if end.host is host:
                    if power:
                        connection.change(cut=True)
                    end.vanish(notify=not power)
        for key in [key for key in self._servers if key[0] == host.name]:
            del self._servers[key]

    def power_on(self, name: str) -> None:
        """Power a host on again. Peers that still use its old connections get a reset."""
        for connection in self.connections():
            for end in (connection.client, connection.server):
                if end.closed and end.host is not None and end.host.name == name:
                    connection.change(cut=False)

    def close(self) -> None:
        """End everything that is still open."""
        for transport in list(self._connections):
            transport.abort()
        for server in self.servers():
            server.close()

    # -- listening --------------------------------------------------------------------------------

    def listen(self, factory: Factory, address: str | None, port: int) -> VirtualServer:
        """Listen on the calling host.

        Raises `OSError` with EADDRINUSE, or with EADDRNOTAVAIL for another host's address.
        """
        host = self._here()
        if not address:
            addresses = [LOOPBACK, host.address, _LOOPBACK_6]
        elif address == "0.0.0.0":  # noqa: S104 - nothing real is bound
            addresses = [LOOPBACK, host.address]
        elif address == "::":
            addresses = [_LOOPBACK_6]
        else:
            machine, address = self._resolve(host, address)
            if machine != host.name:
                raise OSError(errno.EADDRNOTAVAIL, f"{address} is not an address of {host.name}")
            addresses = [address]
        port = port or self._free_port(host)
        keys = [(host.name, each, port) for each in addresses]
        for key in keys:
            if key in self._servers:
                raise OSError(errno.EADDRINUSE, f"{host.name} listens on {key[1]}:{port} already")
        shown = addresses[0] if len(addresses) == 1 else "0.0.0.0"  # noqa: S104 - nothing real is bound
        sock = VirtualSocket((shown, port))
        server = VirtualServer(self._loop, factory, sock, copy_context(), self._unlisten)
        for key in keys:
            self._servers[key] = server
        return server

    def _unlisten(self, server: VirtualServer) -> None:
        for key in [key for key, each in self._servers.items() if each is server]:
            del self._servers[key]

    # -- connecting -------------------------------------------------------------------------------

    async def connect(self, factory: Factory, address: str, port: int) -> tuple[VirtualTransport, asyncio.BaseProtocol]:
        """Connect from the calling host.

        Raises `ConnectionRefusedError`, `TimeoutError` (no response) or `socket.gaierror` (unknown
        host).
        """
        host = self._here()
        if host.is_full:
            raise OSError(errno.EMFILE, f"{host.name} has no descriptor left")
        machine, address = self._resolve(host, address)
        there, back = self.link(host.name, machine), self.link(machine, host.name)
        pause, deadline = 1.0, self._loop.time() + _CONNECT_SECONDS
        while True:
            await asyncio.sleep(there.arrival(self._loop.time(), 0) - self._loop.time() + back.latency_seconds)
            if not (there.cut or back.cut):
                break
            if self._loop.time() + pause > deadline:
                await asyncio.sleep(deadline - self._loop.time())
                raise TimeoutError(errno.ETIMEDOUT, f"{machine} at {address}:{port} does not answer")
            await asyncio.sleep(pause)
            pause *= 2
        server = self._servers.get((machine, address, port))
        if server is None or not server.is_serving() or there.refuse:
            raise ConnectionRefusedError(errno.ECONNREFUSED, f"{machine} refuses connections to {address}:{port}")
        local = (address if address in _LOOPBACK_NAMES else host.address, self._free_port(host))
        client = self._open(factory, server, there, back, local, (address, port))
        connected = self._loop.create_future()
        client.start(connected)
        try:
            await connected
        except BaseException:
            client.close()
            raise
        return client, client.get_protocol()

    def _open(
        self, factory: Factory, server: VirtualServer, there: Link, back: Link, local: Address, remote: Address
    ) -> VirtualTransport:
        loop, protocol, sock = self._loop, factory(), VirtualSocket(local, remote)
        sent = Pipe(loop, self._kernel, there, self.window_bytes)
        received = Pipe(loop, self._kernel, back, self.window_bytes)
        sent.back, received.back = received, sent
        client = VirtualTransport(loop, protocol, sent, received, copy_context(), sock, self._closed)
        accepted = server.accept(received, sent, VirtualSocket(remote, local), self._closed)
        sent.sender = received.receiver = client
        sent.receiver = received.sender = accepted
        self._connections[client] = self._connections[accepted] = Connection(client, accepted, sent, received)
        self._notify("open", client)
        self._loop.call_soon(server.take, accepted, context=self._kernel)
        return client

    def _closed(self, transport: VirtualTransport) -> None:
        del self._connections[transport]
        self._notify("close", transport)

    def _notify(self, event: str, transport: VirtualTransport) -> None:
        if self.on_event is not None:
            self.on_event(f"{self._loop.time():.6f} {event} {self._name_of(transport)} {transport!r}")

    # -- names ------------------------------------------------------------------------------------

    def _here(self) -> Host:
        return HOST.get() or self.host("local")

    @staticmethod
    def _name_of(transport: VirtualTransport) -> str:
        return transport.host.name if transport.host is not None else "local"

    def address(self, name: str) -> str:
        """Resolve a name for the calling host."""
        return self._resolve(self._here(), name)[1]

    def addresses(self, name: str) -> list[str]:
        """Resolve a name, which may be one of `aliases`, for the calling host."""
        return [self.address(host) for host in self.aliases.get(name) or [name]]

    def _resolve(self, here: Host, address: str) -> tuple[str, str]:
        """Name of the machine, and the address on it."""
        if address in _LOOPBACK_NAMES:
            return here.name, _LOOPBACK_NAMES[address]
        for host in self._hosts.values():
            if address in (host.name, host.address):
                return host.name, host.address
        raise socket.gaierror(socket.EAI_NONAME, f"the virtual network has no host {address}")

    def _free_port(self, host: Host) -> int:
        port = self._ports.get(host.name, _FREE_PORT_MIN)
        while any(key[0] == host.name and key[2] == port for key in self._servers):
            port += 1
        self._ports[host.name] = port + 1
        return port
