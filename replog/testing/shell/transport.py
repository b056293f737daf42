"""asyncio's sockets, transports and servers for in-memory connections, which behave as over TCP."""

from __future__ import annotations

import asyncio
import errno
import socket
from asyncio.transports import _FlowControlMixin
from collections.abc import Callable
from contextvars import Context
from typing import Any, Final

from replog.testing.shell.hosts import HOST
from replog.testing.shell.pipe import UNACKNOWLEDGED_SECONDS_MAX, End, Pipe
from replog.text.loggers import named_logger

logger = named_logger("replog.testing")

Address = tuple[str, int]
"""An IPv4 address and a port."""
TCP_USER_TIMEOUT: Final[int] = getattr(socket, "TCP_USER_TIMEOUT", 18)
"""The option, also where the system that runs the test has none."""


class VirtualSocket:
    """What `get_extra_info("socket")` and `Server.sockets` return: addresses and options only."""

    family: Final = socket.AF_INET
    type: Final = socket.SOCK_STREAM
    proto: Final = socket.IPPROTO_TCP

    def __init__(self, name: Address, peer: Address | None = None) -> None:
        self._name, self._peer = name, peer
        self._options: dict[tuple[int, int], int] = {}
        self._open = True

    def getsockname(self) -> Address:
        return self._name

    def getpeername(self) -> Address:
        if self._peer is None:
            raise OSError("a listener has no peer")
        return self._peer

    def setsockopt(self, level: int, option: int, value: int) -> None:
        """Remember the option. Only TCP_USER_TIMEOUT has an effect."""
        self._options[level, option] = value

    def getsockopt(self, level: int, option: int) -> int:
        return self._options.get((level, option), 0)

    def fileno(self) -> int:
        """-1: there is no descriptor."""
        return -1

    def close(self) -> None:
        self._open = False

    def __repr__(self) -> str:
        return f"<VirtualSocket {self._name} {'open' if self._open else 'closed'}>"


READ_BYTES_MAX: Final = 256 * 1024
"""The limit of one read, as in asyncio."""
_WRITES_AFTER_LOSS: Final = 5
"""As in asyncio, the log names a writer that does not notice that the connection is gone."""


class VirtualTransport(_FlowControlMixin):
    """One end of a connection between two hosts, with asyncio's own write flow control."""

    _maybe_pause_protocol: Callable[[], None]
    _maybe_resume_protocol: Callable[[], None]

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        protocol: asyncio.BaseProtocol,
        sent: Pipe,
        received: Pipe,
        context: Context,
        sock: VirtualSocket,
        on_closed: Callable[[VirtualTransport], None],
    ) -> None:
        """`context` is that of the code that called connect or listen: the protocol runs in it."""
        super().__init__({"socket": sock, "sockname": sock.getsockname(), "peername": sock.getpeername()}, loop)
        self.context = context
        self.host = context.get(HOST)
        self.closed = False
        """The socket is closed: nothing is sent or received any more."""
        self._loop, self._protocol, self._sock = loop, protocol, sock
        self._sent, self._received = sent, received
        self._on_closed = on_closed
        self._buffer = bytearray()
        """Data that does not fit the send window yet."""
        self._eof_written = False
        self._writes_after_loss = 0
        self._unread = bytearray()
        """Arrived, and the protocol did not get it yet."""
        self._end: End | None = None
        """How the other side ended, where the protocol was not told yet."""
        self._reading = False
        """The protocol wants data."""
        self._read_soon = False
        self._closing = self._lost = False
        """`_closing`: close was called. `_lost`: connection_lost is called, or will be."""
        self._peer_gone = False
        self._counted = False
        """The process has a descriptor for it; before that, it waits to be accepted."""

    def __repr__(self) -> str:
        here, there = self.get_extra_info("sockname"), self.get_extra_info("peername")
        state = "closed" if self.closed else "closing" if self._closing else "open"
        return f"<VirtualTransport {here[0]}:{here[1]} to {there[0]}:{there[1]} {state}>"

    def start(self, connected: asyncio.Future[None] | None = None) -> None:
        """Tell the protocol of its connection, then read; `connected` is done after that."""
        if self.host is not None:
            self._counted = True
            self.host.connections += 1
        self._loop.call_soon(self._protocol.connection_made, self, context=self.context)
        self._loop.call_soon(self._start_reading, connected, context=self.context)

    def _start_reading(self, connected: asyncio.Future[None] | None) -> None:
        self.resume_reading()
        if connected is not None and not connected.done():
            connected.set_result(None)

    # -- asyncio.BaseTransport --------------------------------------------------------------------

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        self._protocol = protocol

    def get_protocol(self) -> asyncio.BaseProtocol:
        return self._protocol

    def is_closing(self) -> bool:
        return self._closing

    def close(self) -> None:
        if self._closing:
            return
        self._closing, self._reading = True, False
        if not self._buffer:
            self._lose(None)

    # -- asyncio.ReadTransport --------------------------------------------------------------------

    def is_reading(self) -> bool:
        return self._reading

    def pause_reading(self) -> None:
        self._reading = False

    def resume_reading(self) -> None:
        if not (self._closing or self._reading):
            self._reading = True
            self._read_later()

    # -- asyncio.WriteTransport -------------------------------------------------------------------

    def write(self, data: bytes | bytearray | memoryview[Any]) -> None:
        if not isinstance(data, (bytes, bytearray, memoryview)):
            raise TypeError(f"data argument must be a bytes-like object, not {type(data).__name__!r}")
        if self._eof_written:
            raise RuntimeError("Cannot call write() after write_eof()")
        if not data:
            return
        if self._lost:
            self._writes_after_loss += 1
            if self._writes_after_loss >= _WRITES_AFTER_LOSS:
                logger.warning("%r: written to after the connection was lost", self)
            return
        if self._end == "reset":
            self.broke(_reset())
            return
        space = self._sent.free_bytes if not self._buffer else 0
        if len(data) <= space:
            self._sent.send(bytes(data))
            return
        if space > 0:
            self._sent.send(bytes(data[:space]))
        self._buffer += data[space:]
        self._maybe_pause_protocol()

    def can_write_eof(self) -> bool:
        return True

    def write_eof(self) -> None:
        if self._closing or self._eof_written:
            return
        self._eof_written = True
        if not self._buffer:
            self._sent.end("eof")

    def abort(self) -> None:
        self._lose(None)

    def get_write_buffer_size(self) -> int:
        return len(self._buffer)

    def _flush(self) -> None:
        """Send as much as the window allows."""
        count = min(self._sent.free_bytes, len(self._buffer))
        if self._lost or not count:
            return
        self._sent.send(bytes(self._buffer[:count]))
        del self._buffer[:count]
        self._maybe_resume_protocol()
        if not self._buffer:
            if self._closing:
                self._lose(None)
            elif self._eof_written:
                self._sent.end("eof")

    # -- what the machine does, for the pipes -----------------------------------------------------

    @property
    def unacknowledged_seconds_max(self) -> float:
        milliseconds = self._sock.getsockopt(socket.IPPROTO_TCP, TCP_USER_TIMEOUT)
        return milliseconds / 1000 if milliseconds else UNACKNOWLEDGED_SECONDS_MAX

    def arrived(self, data: bytes) -> None:
        if self.closed:
            self._sent.end("reset")  # data for a closed socket
            return
        self._unread += data
        self.wake()

    def ended(self, end: End) -> None:
        if self.closed:
            return
        self._end = end
        if end == "reset" and self._buffer:
            self.broke(_reset())
        else:
            self.wake()

    def window_opened(self) -> None:
        self._as_owner(self._flush)

    def wake(self) -> None:
        if self._reading and not self._read_soon:
            self._as_owner(self._read)

    def broke(self, error: OSError) -> None:
        """The connection is lost, and the other side knows it or cannot be told."""
        self._peer_gone = True
        self._lose(error)

    def vanish(self, *, notify: bool) -> None:
        """The process is gone: its protocol is not called again. `notify`: tell the peer."""
        self._lost = self._closing = True
        self._reading = False
        self._close_socket(notify=notify)

    def _as_owner(self, step: Callable[[], None]) -> None:
        """Do `step` as the process to which the connection belongs; later if that is paused."""
        if self.host is not None and (self.host.paused or self.host.blocked):
            self._loop.call_soon(step, context=self.context)
        else:
            self.context.run(step)

    # -- reading ----------------------------------------------------------------------------------

    def _read_later(self) -> None:
        if not self._read_soon:
            self._read_soon = True
            self._loop.call_soon(self._read, context=self.context)

    def _read(self) -> None:
        """Give the protocol the next piece of data, or the end."""
        self._read_soon = False
        link = self._received.link
        if not self._reading or link.unread:
            return
        unread = self._unread
        if unread:
            self._call(self._deliver, link.piece(min(len(unread), READ_BYTES_MAX)))
            if (unread or self._end is not None) and self._reading:
                self._read_later()
        elif self._end is not None:
            end, self._end = self._end, None
            if end == "reset":
                self.broke(_reset())
            else:
                self._reading = False
                if not self._call(getattr(self._protocol, "eof_received", lambda: None)):
                    self.close()

    def _deliver(self, count: int) -> None:
        """Give the protocol `count` bytes, or as many as its own buffer takes."""
        protocol: Any = self._protocol
        if not isinstance(protocol, asyncio.BufferedProtocol):
            protocol.data_received(self._take(count))
            return
        space = memoryview(protocol.get_buffer(count)).cast("B")
        if not space:
            raise RuntimeError("get_buffer() returned an empty buffer")
        count = min(count, len(space))
        space[:count] = self._take(count)
        protocol.buffer_updated(count)

    def _take(self, count: int) -> bytes:
        data = bytes(self._unread[:count])
        del self._unread[:count]
        self._received.read(count)
        return data

    def _call(self, callback: Callable[..., Any], *arguments: Any) -> Any:
        """A protocol that raises loses its connection, and the error is reported to the loop."""
        try:
            return callback(*arguments)
        except Exception as error:  # noqa: BLE001 - whatever a protocol raises
            message = f"a protocol raised {type(error).__name__}"
            context = {"message": message, "exception": error, "transport": self, "protocol": self._protocol}
            self._loop.call_exception_handler(context)
            self._lose(error)
            return None

    # -- the end ----------------------------------------------------------------------------------

    def _lose(self, error: Exception | None) -> None:
        """Close now; what was not sent is lost."""
        if self._lost:
            return
        self._buffer.clear()
        self._lost, self._closing, self._reading = True, True, False
        self._loop.call_soon(self._notify_lost, error, context=self.context)

    def _notify_lost(self, error: Exception | None) -> None:
        try:
            self._protocol.connection_lost(error)
        finally:
            self._close_socket(notify=not self._peer_gone)

    def _close_socket(self, *, notify: bool) -> None:
        if self.closed:
            return
        self.closed = True
        if self._counted and self.host is not None:
            self.host.connections -= 1
        if notify:
            if self._unread:
                self._sent.end("reset")  # as the system does when data was not read
            elif not self._eof_written or self._buffer:
                self._sent.end("eof")
        self._sock.close()
        self._buffer.clear()
        self._unread.clear()
        self._sent.leave()
        self._received.leave()
        self._on_closed(self)


def _reset() -> ConnectionResetError:
    return ConnectionResetError(errno.ECONNRESET, "Connection reset by peer")


RETRY_SECONDS: Final = 1.0
"""The delay after a failed accept, as in asyncio."""
Factory = Callable[[], asyncio.BaseProtocol]


class VirtualServer(asyncio.AbstractServer):
    """A listener, as `asyncio.Server` of Python 3.12 and later.

    There, `wait_closed` waits until the last connection is closed. Python 3.11 returned
    immediately.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        factory: Factory,
        sock: VirtualSocket,
        context: Context,
        on_closed: Callable[[VirtualServer], None],
    ) -> None:
        """Protocols are made and run in `context`."""
        self._loop, self._factory, self._sock, self._context = loop, factory, sock, context
        self._on_closed = on_closed
        self._serving = self._closed = False
        self._clients: dict[VirtualTransport, None] = {}
        self._ended = asyncio.Event()

    @property
    def sockets(self) -> tuple[VirtualSocket, ...]:
        return () if self._closed else (self._sock,)

    def get_loop(self) -> asyncio.AbstractEventLoop:
        return self._loop

    def is_serving(self) -> bool:
        return self._serving

    async def start_serving(self) -> None:
        if self._closed:
            raise RuntimeError(f"server {self!r} is closed")
        self._serving = True

    async def serve_forever(self) -> None:
        await self.start_serving()
        try:
            await self._loop.create_future()
        finally:
            self.close()
            await self.wait_closed()

    def close(self) -> None:
        if not self._closed:
            self._closed, self._serving = True, False
            self._sock.close()
            self._on_closed(self)
            self._maybe_wake()

    def close_clients(self) -> None:
        for transport in list(self._clients):
            transport.close()

    def abort_clients(self) -> None:
        for transport in list(self._clients):
            transport.abort()

    async def wait_closed(self) -> None:
        await self._ended.wait()

    def accept(
        self, sent: Pipe, received: Pipe, sock: VirtualSocket, on_closed: Callable[[VirtualTransport], None]
    ) -> VirtualTransport:
        """The server's end of a new connection.

        The other end is connected immediately, even if the process cannot accept it yet.
        """

        def closed(transport: VirtualTransport) -> None:
            del self._clients[transport]
            on_closed(transport)
            self._maybe_wake()

        context = self._context.copy()
        protocol = asyncio.Protocol()  # a placeholder until it is accepted
        transport = VirtualTransport(self._loop, protocol, sent, received, context, sock, closed)
        self._clients[transport] = None
        return transport

    def take(self, transport: VirtualTransport) -> None:
        """Give the process a connection that waits; later if it has no descriptor left."""
        if transport.closed:
            return
        if self._closed:
            transport.vanish(notify=True)
        elif transport.host is not None and transport.host.is_full:
            self._loop.call_later(RETRY_SECONDS, self.take, transport, context=self._context)
        else:
            transport.set_protocol(transport.context.run(self._factory))
            transport.start()

    def _maybe_wake(self) -> None:
        if self._closed and not self._clients:
            self._ended.set()

    def __repr__(self) -> str:
        host, port = self._sock.getsockname()
        return f"<VirtualServer {host}:{port} {'closed' if self._closed else 'open'}>"


def no_sockets(**options: Any) -> None:
    """Refuse what the virtual network does not have."""
    for name in ("ssl", "sock"):
        if options.get(name):
            raise NotImplementedError(f"the virtual network has no {name}=; TLS is made above it, with MemoryBIO")
