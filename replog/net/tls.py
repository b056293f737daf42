"""A TLS layer between an asyncio transport and a protocol.

asyncio's own cannot inspect the first bytes before it starts, cannot ration handshakes, and does
not run on the simulator's network. This one drives an `ssl.SSLObject` directly:

    TCP transport  <-->  TlsLayer (SSLObject)  <-->  the protocol above

A handshake takes 0.3 to 2 ms on the loop that also sends heartbeats, so only a few run per
iteration (`HandshakeQueue`).
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import ssl
import threading
from collections.abc import Callable
from typing import Any, Final, cast

from replog.net.scheduling import HandshakeQueue
from replog.net.transports import close_gracefully, peer_has_closed

HANDSHAKE_SECONDS_MAX: Final = 10.0
"""The total time that a server waits for a client in a handshake, without the time in our queue."""
_STEP_SECONDS_MIN: Final = 0.01
"""Each step counts as at least this long, so that a byte-by-byte client cannot stay forever."""
_CLOSE_SECONDS_MAX: Final = 1.0
"""Time for an alert to reach the other end."""
_RECORD_BYTES_MAX: Final = 16 * 1024
"""The maximum plaintext of a record. One read returns at most one record."""
_SENT_BYTES_MAX: Final = 128 * 1024
"""Large writes are encrypted in chunks, to overlap with the receiver and keep buffers small."""
_PLAIN_BYTES_MAX: Final = 256 * 1024
"""Decrypted per loop iteration."""


class TlsLayer(asyncio.Protocol, asyncio.Transport):
    """One end of a TLS connection: the protocol of the transport below, and a transport itself.

    `ready` is called after the handshake, and has to set the protocol above (`set_protocol`, then
    its `connection_made`). `failed` is called instead when the handshake fails, or the connection
    ends before.
    """

    _below: asyncio.Transport

    def __init__(
        self,
        context: ssl.SSLContext,
        handshakes: HandshakeQueue,
        ready: Callable[[TlsLayer], None],
        failed: Callable[[Exception], None],
        *,
        server_hostname: str | None = None,
    ) -> None:
        """`server_hostname` makes this the client's end."""
        super().__init__()
        server_side = server_hostname is None
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.tls = context.wrap_bio(
            self._incoming, self._outgoing, server_side=server_side, server_hostname=server_hostname
        )
        inner = getattr(self.tls, "_sslobj", self.tls)  # the methods of `tls` only call these
        self._read: Callable[[int], bytes] = inner.read
        self._write = inner.write
        self.lock = threading.RLock()
        """Guards `tls` and the order of its records against a `SideWriter` in another thread."""
        self.above: asyncio.Protocol | None = None
        self._is_paused = False
        self._handshakes = handshakes
        self._ready = ready
        self._failed: Callable[[Exception], None] | None = failed
        self._is_open = False
        """The handshake is done."""
        self._is_waiting = False
        """A handshake step is queued."""
        self._has_started = not server_side
        self._is_reading_later = False
        self._is_kept_open = False
        """The other end has half-closed, and the protocol above wants to keep writing."""
        self._has_sent_close_notify = False
        self._discards_input = False
        """Either side has closed, or the connection is broken. Further input is discarded."""
        self._error: Exception | None = None
        self._deadline: asyncio.TimerHandle | None = None
        self._seconds_left = HANDSHAKE_SECONDS_MAX if server_side else math.inf
        """A client waits for a busy server for as long as its caller does."""

    # -- asyncio.Protocol, for the transport below ------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._below = cast("asyncio.Transport", transport)  # uvloop's transports are not subclasses
        self.is_closing = transport.is_closing  # type: ignore[method-assign]  # saves a call per message
        self._step_later()

    def data_received(self, data: bytes) -> None:
        if self._has_sent_close_notify:
            return
        self._incoming.write(data)
        if self._is_open:
            self._decrypt()
        else:
            self._step_later()

    def eof_received(self) -> bool:
        self._incoming.write_eof()
        while self._is_open and self._decrypt():
            pass  # drain it all: the transport below may be closed next
        return self._is_kept_open

    def connection_lost(self, error: Exception | None) -> None:
        self._pause_timeout()
        if self.above is not None:
            self.above.connection_lost(self._error or error)
        else:
            self._fail(error or ConnectionResetError("the connection ended during the TLS handshake"))

    def pause_writing(self) -> None:
        if self.above is not None:
            self.above.pause_writing()

    def resume_writing(self) -> None:
        if self.above is not None:
            self.above.resume_writing()

    # -- the handshake ----------------------------------------------------------------------------

    def _step_later(self) -> None:
        if not self._is_waiting:
            self._is_waiting = True
            self._pause_timeout()
            self._handshakes.add(self._step)
            self._below.pause_reading()  # buffer nothing while queued

    def _step(self) -> None:
        self._is_waiting = False
        if self._failed is None or self.is_closing():
            return
        if not self._has_started and peer_has_closed(self._below):
            self._below.abort()  # serving clients that gave up would make the others time out too
            return
        self._has_started = True
        self._below.resume_reading()
        try:
            self.tls.do_handshake()
        except ssl.SSLWantReadError:
            self._flush()
            if not self._seconds_left:
                self._on_timeout()
                return
            if self._seconds_left < math.inf:
                self._deadline = asyncio.get_running_loop().call_later(self._seconds_left, self._on_timeout)
            return
        except OSError as error:  # includes SSLError and CertificateError
            self._flush()  # the alert, which tells the other end why
            self._fail(error)
            close_gracefully(self._below, _CLOSE_SECONDS_MAX)
            return
        self._is_open = True
        self._flush()
        self._failed = None
        self._ready(self)
        self._decrypt()

    def _fail(self, error: Exception) -> None:
        failed, self._failed = self._failed, None
        if failed is not None:
            failed(error)

    def _on_timeout(self) -> None:
        self._fail(TimeoutError(f"TLS handshake timed out after {HANDSHAKE_SECONDS_MAX:g} s"))
        self._below.abort()

    def _pause_timeout(self) -> None:
        if self._deadline is not None:
            left = self._deadline.when() - asyncio.get_running_loop().time()
            self._seconds_left = max(0.0, min(left, self._seconds_left - _STEP_SECONDS_MIN))
            self._deadline.cancel()
            self._deadline = None

    # -- asyncio.Transport, for the protocol above -------------------------------------------------

    def write(self, data: bytes | bytearray | memoryview[Any]) -> None:
        if self.is_closing() or self._has_sent_close_notify or not data:
            return
        if len(data) > _SENT_BYTES_MAX:
            for at in range(0, len(data), _SENT_BYTES_MAX):
                self.write(memoryview(data)[at : at + _SENT_BYTES_MAX])
            return
        with self.lock:
            try:
                self._write(data)
            except ssl.SSLError as error:
                self._break(error)
                return
            self._below.write(self._outgoing.read())

    def encrypt(self, data: bytes) -> bytes:
        """The records for `data`. The caller holds `lock` until it has sent them."""
        self._write(data)
        return self._outgoing.read()

    def writelines(self, list_of_data: Any) -> None:
        # Each write makes its own record, which costs more than this copy.
        self.write(b"".join(list_of_data))

    def write_eof(self) -> None:
        """Stop writing. Unlike with TCP, further input is discarded."""
        self._send_close_notify()
        self._below.write_eof()

    def can_write_eof(self) -> bool:
        return self._below.can_write_eof()

    def close(self) -> None:
        self._send_close_notify()
        self._below.close()

    def abort(self) -> None:
        self._below.abort()

    def _send_close_notify(self) -> None:
        if self.is_closing() or self._has_sent_close_notify:
            return
        self._has_sent_close_notify = self._discards_input = True
        with self.lock, contextlib.suppress(ssl.SSLError, OSError):  # do not wait for the other end's close_notify
            self.tls.unwrap()
        self._flush()

    def pause_reading(self) -> None:
        self._is_paused = True
        if not self.is_closing():
            self._below.pause_reading()

    def resume_reading(self) -> None:
        self._is_paused = False
        if not self.is_closing():
            self._below.resume_reading()
            self._decrypt_later()  # what was read before the pause

    def is_reading(self) -> bool:
        return not self._is_paused

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        assert isinstance(protocol, asyncio.Protocol)
        self.above = protocol

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        self._below.set_write_buffer_limits(high, low)

    def get_write_buffer_size(self) -> int:
        return self._below.get_write_buffer_size()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return self.tls if name == "ssl_object" else self._below.get_extra_info(name, default)

    # -- reading -----------------------------------------------------------------------------------

    def _decrypt_later(self) -> None:
        if not self._is_reading_later:
            self._is_reading_later = True
            asyncio.get_running_loop().call_soon(self._decrypt_now)

    def _decrypt_now(self) -> None:
        self._is_reading_later = False
        self._decrypt()

    def _decrypt(self) -> bool:
        """Deliver complete records to the protocol above. Returns whether more may be buffered."""
        above, incoming = self.above, self._incoming
        if above is None or self._is_paused or self._discards_input:
            return False
        pieces, size, has_ended = [], 0, False
        try:
            with self.lock:
                while data := self._read(_RECORD_BYTES_MAX):
                    pieces.append(data)
                    if not incoming.pending and not incoming.eof:
                        break  # another read would only raise
                    if (size := size + len(data)) >= _PLAIN_BYTES_MAX:
                        self._decrypt_later()
                        break
            has_ended = not data
        except ssl.SSLWantReadError:
            pass  # the last record is incomplete
        except (ssl.SSLZeroReturnError, ssl.SSLEOFError):
            has_ended = True
        except ssl.SSLError as error:
            self._error = error
        self._discards_input = has_ended or self._error is not None
        self._flush()  # TLS's own replies, such as to a key update
        if pieces:
            above.data_received(b"".join(pieces))
        if self._error is not None:
            self._break(self._error)
        elif has_ended:
            self._is_kept_open = bool(above.eof_received())
            if not self._is_kept_open:
                self._below.close()
        return size >= _PLAIN_BYTES_MAX and not self._discards_input

    def _flush(self) -> None:
        if self._outgoing.pending and not self.is_closing():
            with self.lock:
                self._below.write(self._outgoing.read())

    def _break(self, error: Exception) -> None:
        """Abort after a TLS error, such as a corrupt record or an alert."""
        self._error, self._discards_input = error, True
        self._below.abort()  # the protocol above is notified in the next iteration
