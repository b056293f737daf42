"""Parses requests and responses with `httptools`, the binding of llhttp.

llhttp cannot be paused from Python, and has no limits. So each message gets a new parser, and a
server feeds it only the bytes of that message: no state carries over to the next one.
"""

from __future__ import annotations

import re
from typing import Final

from httptools import HttpParserError, HttpParserUpgrade, HttpRequestParser, HttpResponseParser

from replog.net.http1.heads import HEAD_BYTES_MAX, TOKEN

_HEAD_END: Final = re.compile(rb"\n\r?\n")
"""It also finds a head with bare line feeds, which is then refused at once."""
_REQUEST_LINE: Final = re.compile(rb"(%b) ([!-~\x80-\xff]+) HTTP/([0-9]\.[0-9])\r\n" % TOKEN.encode())
_PLAIN_LINE: Final = b"POST / HTTP/1.1\r\n"
"""llhttp gets this in place of the request line. It knows only a fixed list of methods, and refuses
targets that curl sends and HTTP/2 serves, such as those with UTF-8.
"""
_CHUNKED_HEAD: Final = _PLAIN_LINE + b"transfer-encoding: chunked\r\n\r\n"
_POSSIBLE_END: Final = re.compile(rb"\A\r?\n|\n\r\n")
"""A chunked body ends with an empty line, whose first bytes may have been fed before."""
_STEP_BYTES_MAX: Final = 4 * 1024
"""This much of a chunked body is parsed at once, since it may consist of tiny chunks."""
_SPECIAL: Final = frozenset(("connection", "expect", "transfer-encoding"))
_HEAD_TOO_LARGE: Final = f"headers too large: at most {HEAD_BYTES_MAX} bytes"


class Malformed(Exception):
    """The message is invalid or too large. `status` is the response that a request deserves."""

    def __init__(self, status: int, reason: str) -> None:
        super().__init__(reason)
        self.status = status


class _Headers(list[tuple[str, str]]):
    """Collects the headers from llhttp, which has validated them."""

    __slots__ = ()

    def on_header(self, name: bytes, value: bytes) -> None:
        self.append((name.decode().lower(), value.decode("latin-1").rstrip(" \t")))

    def count_of(self, name: str) -> int:
        return sum(each == name for each, _ in self)

    def has_option(self, name: str, option: str) -> bool:
        """Whether any header `name` has `option` in its comma-separated list."""
        return any(
            option == listed.strip(" \t") for each, value in self if each == name for listed in value.lower().split(",")
        )


class _Body:
    """Collects a body from llhttp."""

    def __init__(self) -> None:
        self.parts: list[bytes] = []
        self.on_body = self.parts.append
        self.is_complete = False
        self._framing_bytes = 0
        """Fed since the last part: headers, a chunk's size and extensions, or trailers."""

    def on_message_complete(self) -> None:
        self.is_complete = True

    def take_parts(self, fed_bytes: int) -> bytes:
        """Return what the last `fed_bytes` have added to the body. Raises `Malformed`."""
        self._framing_bytes = 0 if self.parts else self._framing_bytes + fed_bytes
        if self._framing_bytes > HEAD_BYTES_MAX and not self.is_complete:
            raise Malformed(431, _HEAD_TOO_LARGE)
        data = b"".join(self.parts)
        self.parts.clear()
        return data


def take_head(received: bytearray) -> IncomingRequest | None:
    """Remove and parse the first head; None if it is incomplete. Raises `Malformed`."""
    if (end := _HEAD_END.search(received, 0, HEAD_BYTES_MAX)) is not None:
        request = IncomingRequest(received[: (size := end.end())])
        del received[:size]
        return request
    if len(received) >= HEAD_BYTES_MAX:
        raise Malformed(431, f"request {_HEAD_TOO_LARGE}")
    if received and received[0] <= ord(" "):  # such as a TLS handshake, which has no empty line
        raise Malformed(400, "illegal request line")
    return None


class IncomingRequest:
    """A request whose head has arrived."""

    expects_continue = False
    _chunks: tuple[HttpRequestParser, _Body] | None = None

    def __init__(self, head: bytearray) -> None:
        """Raises `Malformed`."""
        if (line := _REQUEST_LINE.match(head)) is None:
            raise Malformed(400, "illegal request line")
        method, target, version = line.groups()
        self.method, self.target = method.decode(), target
        self.knows_chunks = self.keeps_alive = version >= b"1.1"
        fields = _Headers()
        try:
            HttpRequestParser(fields).feed_data(_PLAIN_LINE + head[line.end() :])
        except HttpParserUpgrade:
            pass  # llhttp would skip the body, although the server may ignore the upgrade
        except HttpParserError as error:
            raise Malformed(400, f"illegal header: {error}") from None
        self.headers = headers = dict(fields)
        if len(headers) < len(fields) and fields.count_of("host") > 1:
            raise Malformed(400, "the request has several Host headers")
        if "host" not in headers and version == b"1.1":
            raise Malformed(400, "the request has no Host header")
        self.missing_bytes = _length(headers["content-length"]) if "content-length" in headers else 0
        """The rest of a body that is not chunked."""
        self.is_complete = not self.missing_bytes
        if not _SPECIAL.isdisjoint(headers):
            self._read_special(fields)

    def _read_special(self, fields: _Headers) -> None:
        headers = self.headers
        self.expects_continue = (
            "expect" in headers and self.knows_chunks and fields.has_option("expect", "100-continue")
        )
        if "connection" in headers and fields.has_option("connection", "close"):
            self.keeps_alive = False
        if "transfer-encoding" in headers:
            if headers["transfer-encoding"].lower() != "chunked" or fields.count_of("transfer-encoding") > 1:
                raise Malformed(501, "only one Transfer-Encoding is supported, which is chunked")
            if "content-length" in headers:
                raise Malformed(400, "the request has both Content-Length and Transfer-Encoding")
            self._chunks = parser, _ = HttpRequestParser(body := _Body()), body
            parser.feed_data(_CHUNKED_HEAD)
            self.is_complete = False

    def take_body(self, received: bytearray) -> bytes | bytearray:
        """Remove some of the body from `received`, and return its content. Raises `Malformed`."""
        if self._chunks is None:
            data = received[: self.missing_bytes]
            del received[: self.missing_bytes]
            self.missing_bytes -= len(data)
            self.is_complete = not self.missing_bytes
            return data
        parser, body = self._chunks
        end = _POSSIBLE_END.search(received, 0, _STEP_BYTES_MAX)
        step = received[: end.end() if end is not None else _STEP_BYTES_MAX]
        del received[: len(step)]
        try:
            parser.feed_data(step)
        except (HttpParserError, HttpParserUpgrade) as error:
            raise Malformed(400, f"illegal chunk: {error}") from None
        self.is_complete = body.is_complete
        return body.take_parts(len(step))


def _length(text: str) -> int:
    """llhttp has checked the digits, but allows any number of leading zeros."""
    if not 0 < len(text) <= 20:
        raise Malformed(400, "illegal Content-Length")
    return int(text)


class IncomingResponse(_Body):
    """The response to one request. Interim responses are skipped."""

    def __init__(self) -> None:
        super().__init__()
        self.status = 0
        self.keeps_alive = False
        self.after_upgrade: bytes | None = None
        """The first bytes of the new protocol, once the server has switched to it."""
        self._parser: HttpResponseParser | None = HttpResponseParser(self)

    def on_message_begin(self) -> None:
        if self.is_complete:
            raise Malformed(400, "data after the response")

    def on_headers_complete(self) -> None:
        assert self._parser is not None
        self.status, self.keeps_alive = self._parser.get_status_code(), self._parser.should_keep_alive()

    def on_message_complete(self) -> None:
        self.is_complete = self.status >= 200 or self.status == 101

    def feed(self, data: bytes) -> bytes:
        """Return what `data` adds to the body. Raises `Malformed`."""
        assert self._parser is not None
        try:
            self._parser.feed_data(data)
        except HttpParserUpgrade as upgrade:
            self.after_upgrade = data[upgrade.args[0] :]
        except HttpParserError as error:
            if not self.is_complete:
                raise Malformed(400, str(error)) from None
            self.keeps_alive = False
        if self.is_complete:
            self._parser = None  # it refers to this object
        return self.take_parts(len(data))
