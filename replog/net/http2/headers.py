"""Decodes, validates, caches and encodes header blocks.

This server announces a header table size of 0. Once a client has shrunk its table, a block's
meaning no longer depends on earlier blocks, so its decoded form can be cached: a gRPC client sends
the same headers with every call. Only `grpc-timeout` varies, so it is cut out first.

A client that acknowledges the setting without signalling the new size keeps its table. Go's client
did so for years, and with it Prometheus. Its blocks are cached only if they do not touch the table.

`hpack` does the decoding. Response headers are few and encoded once, so they are not compressed.
"""

from __future__ import annotations

import re
import string
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final

from hpack import Decoder
from hpack.exceptions import HPACKError, OversizedHeaderListError
from hpack.hpack import encode_integer
from hpack.huffman import HuffmanEncoder
from hpack.huffman_constants import REQUEST_CODES, REQUEST_CODES_LENGTH
from hpack.huffman_table import decode_huffman

HEADERS_BYTES_MAX: Final = 16 * 1024
"""Of all names and values of a request, with 32 bytes for each pair (RFC 9113, section 6.5.2)."""
TABLE_BYTES_FIRST: Final = 4_096
NO_TABLE: Final = b"\x20"
"""A dynamic table size update to 0 (RFC 7541, section 6.3)."""
_CACHED_BLOCK_BYTES_MAX: Final = 1_024
_CACHED_BLOCKS_MAX: Final = 4_096
_NAME_LETTERS: Final = frozenset(
    set(map(chr, range(0x21, 0x7F))) - set(string.ascii_uppercase) - set(':"(),/;<=>?@[\\]{}')
)
_OF_THE_CONNECTION: Final = frozenset({"connection", "keep-alive", "proxy-connection", "transfer-encoding", "upgrade"})
_TIMEOUT: Final = "grpc-timeout"
_MANY_TABLE_SIZES: Final = re.compile(rb"(?:[\x20-\x3e]|\x3f[\x80-\xff]*[\x00-\x7f]){9}")
"""A block needs two at most (RFC 7541, section 4.2). Some clients send more; `hpack` has no limit.
"""


class BadHeaders(Exception):
    """The block is valid HPACK, but not a valid request (RFC 9113, section 8)."""


class HeadersTooLarge(BadHeaders):
    """The block was not decoded to its end."""

    def __init__(self, *, loses_table: bool) -> None:
        super().__init__(f"request headers too large: at most {HEADERS_BYTES_MAX} bytes")
        self.loses_table = loses_table
        """The skipped part might update the dynamic table, so no later block can be decoded."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RequestHead:
    """The decoded headers of a request."""

    method: str = ""
    path: str = ""
    authority: str = ""
    fields: Mapping[str, str] = field(default_factory=dict)
    """The regular headers. Values of a repeated name are joined by commas."""
    length: int | None = None
    """`content-length`, if present."""


class HeaderReader:
    """Decodes the header blocks of one connection, in order.

    Raises `HPACKError` for an invalid block; no later block can then be decoded.
    """

    def __init__(self) -> None:
        self._decoder = Decoder(max_header_list_size=HEADERS_BYTES_MAX)
        self._has_table = True
        self._is_acknowledged = False

    def settings_acknowledged(self) -> None:
        """The client knows that the limit of the table is 0. Any size update must obey it now."""
        self._is_acknowledged = True
        if not self._decoder.header_table_size:
            self._drop_table()

    def _drop_table(self) -> None:
        self._decoder.max_allowed_table_size = self._decoder.header_table_size = 0
        self._has_table = False

    def _notice_size_update(self, block: bytes) -> None:
        if self._has_table and self._is_acknowledged and _is_size_update(block):
            self._drop_table()

    def known(self, block: bytes) -> tuple[RequestHead, str] | None:
        """Like `request`, but only from the cache. Returns None on a miss."""
        head = _cache.get((block, None if self._has_table else b""))
        if head is not None:
            return head, head.fields.get(_TIMEOUT, "")
        if self._has_table:
            return None
        front, timeout, rest = _cut_timeout(block)
        head = _cache.get((front, rest))
        return (head, timeout or head.fields.get(_TIMEOUT, "")) if head is not None else None

    def request(self, block: bytes) -> tuple[RequestHead, str]:
        """The request's head and its ``grpc-timeout``, empty where it has none.

        Raises `BadHeaders`.
        """
        self._notice_size_update(block)
        known = self.known(block)
        if known is not None:
            return known
        if self._has_table:
            return self._request_with_table(block)
        front, timeout, rest = _cut_timeout(block)
        try:
            # If the front decodes on its own, it ends on a header boundary, so what was cut out
            # was a whole header.
            pairs = [*self._decode(front), *self._decode(rest)]
        except HPACKError:
            front, timeout, rest = block, "", b""
            pairs = self._decode(block)
        head = validate(pairs)
        _add_to_cache((front, rest), head)
        return head, timeout or head.fields.get(_TIMEOUT, "")

    def _request_with_table(self, block: bytes) -> tuple[RequestHead, str]:
        table = self._decoder.header_table
        was_unused = not table.dynamic_entries and table.maxsize == TABLE_BYTES_FIRST
        head = validate(self._decode(block))
        if was_unused and not table.dynamic_entries and not _is_size_update(block):
            _add_to_cache((block, None), head)  # any entry of a block that is short enough would have fitted
        return head, head.fields.get(_TIMEOUT, "")

    def skip(self, block: bytes) -> None:
        """Decode and discard a block, since later ones may depend on it."""
        self._decode(block)

    def trailers(self, block: bytes) -> None:
        """Validate and discard a request's trailers. Raises `BadHeaders`."""
        for name, _ in self._decode(block):
            if name.startswith(":") or not _NAME_LETTERS.issuperset(name):
                raise BadHeaders(f"invalid trailer name {name[:50]!r}")

    def _decode(self, block: bytes) -> list[tuple[str, str]]:
        self._notice_size_update(block)
        decoder = self._decoder
        if _MANY_TABLE_SIZES.match(block):
            raise HPACKError("more than 8 dynamic table size updates")
        try:
            if len(block) > HEADERS_BYTES_MAX:
                raise OversizedHeaderListError(f"header block too large: {len(block)} bytes")  # noqa: TRY301 - as hpack does
            return [(name.decode("latin-1"), value.decode("latin-1")) for name, value in decoder.decode(block, True)]
        except OversizedHeaderListError:
            raise HeadersTooLarge(loses_table=bool(decoder.header_table_size)) from None
        except (IndexError, ValueError, KeyError) as error:  # a truncated block
            raise HPACKError(f"truncated header block: {error}") from None


def _is_size_update(block: bytes) -> bool:
    return bool(block) and block[0] & 0xE0 == _TABLE_SIZE


_cache: dict[tuple[bytes, bytes | None], RequestHead] = {}
"""Decoded blocks of all connections.

For those without a table, the key is the block in front of its timeout and behind it. For those
with one, it is the whole block and None.
"""


def _add_to_cache(key: tuple[bytes, bytes | None], head: RequestHead) -> None:
    if len(key[0]) + len(key[1] or b"") <= _CACHED_BLOCK_BYTES_MAX:
        if len(_cache) >= _CACHED_BLOCKS_MAX:
            _cache.clear()
        _cache[key] = head


def validate(pairs: Iterable[tuple[str, str]]) -> RequestHead:
    """Validate a request's headers (RFC 9113, sections 8.2 and 8.3). Raises `BadHeaders`."""
    pseudo: dict[str, str] = {}
    fields: dict[str, str] = {}
    for name, value in pairs:
        if name[:1] == ":":
            if fields or name in pseudo or name not in (":method", ":path", ":scheme", ":authority"):
                raise BadHeaders(f"pseudo-header {name[:50]!r} is unknown, repeated or out of order")
            pseudo[name] = value
            continue
        if not name or not _NAME_LETTERS.issuperset(name):
            raise BadHeaders(f"invalid header name {name[:50]!r}")
        if name in _OF_THE_CONNECTION or (name == "te" and value != "trailers"):
            raise BadHeaders(f"header {name!r} is not allowed in HTTP/2")
        if "\0" in value or "\r" in value or "\n" in value:
            raise BadHeaders(f"the value of {name!r} has a control character")
        fields[name] = f"{fields[name]}, {value}" if name in fields else value
    if pseudo.get(":method") == "CONNECT" or not all(pseudo.get(name) for name in (":method", ":path", ":scheme")):
        raise BadHeaders("a request needs :method, :path and :scheme, and CONNECT is not supported")
    return RequestHead(
        method=pseudo[":method"],
        path=pseudo[":path"],
        authority=pseudo.get(":authority", ""),
        fields=fields,
        length=_length(fields.get("content-length")),
    )


def _length(announced: str | None) -> int | None:
    if announced is None:
        return None
    if not (announced.isascii() and announced.isdecimal() and len(announced) < 20):
        raise BadHeaders("content-length is not a number")
    return int(announced)


# -- grpc-timeout, which changes from call to call ------------------------------------------------

_huffman = HuffmanEncoder(REQUEST_CODES, REQUEST_CODES_LENGTH)
_compressed = _huffman.encode(_TIMEOUT.encode())
_NAMES: Final = (
    bytes((0x80 | len(_compressed),)) + _compressed,
    bytes((len(_TIMEOUT),)) + _TIMEOUT.encode(),
)
"""The encodings of the name: its length, then Huffman-coded or plain."""
_LITERALS: Final = b"\x00\x10\x40"
"""The first byte of a header with a literal name (RFC 7541, section 6.2)."""
_TABLE_SIZE: Final = 0x20
"""The upper three bits of a new size for the table (section 6.3)."""


def _cut_timeout(block: bytes) -> tuple[bytes, str, bytes]:
    """Split `block` into the part before the timeout, its value, and the part after it."""
    for name in _NAMES:
        at = block.find(name)
        if at <= 0 or block[at - 1] not in _LITERALS:
            continue
        begin = at + len(name)
        if begin >= len(block):
            continue
        length = block[begin] & 0x7F
        value = block[begin + 1 : begin + 1 + length]
        if length == 0x7F or len(value) < length:
            continue
        if block[begin] & 0x80:
            value = decode_huffman(value)
        rest = block[begin + 1 + length :]
        if _is_size_update(rest):
            break  # a size update is invalid after a header
        return block[: at - 1], value.decode("latin-1"), rest
    return block, "", b""


# -- writing --------------------------------------------------------------------------------------

_STATUS_200: Final = b"\x88"
_STATUS_NAME: Final = b"\x08"


def write_headers(status: int | None, fields: Iterable[tuple[str, str]]) -> bytes:
    """Encode `:status` (None for trailers) and `fields`, without using the dynamic table."""
    block = bytearray()
    if status == 200:
        block += _STATUS_200
    elif status is not None:
        block += _STATUS_NAME + b"\x03%d" % status
    for name, value in fields:
        block += b"\x00" + _string(name.encode("ascii")) + _string(value.encode("latin-1", "replace"))
    return bytes(block)


def _string(text: bytes) -> bytes:
    """Not compressed (RFC 7541, section 5.2)."""
    return bytes(encode_integer(len(text), 7)) + text
