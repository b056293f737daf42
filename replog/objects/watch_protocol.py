"""The query with which a caller waits for another result than the one that it has.

::

    request     0xC1 | stamp | digest | the call of a query
    response    stamp | the result            empty if the result still has that digest

No call begins with 0xC1, which msgpack does not use. A *stamp* names the state of the objects that
a result was read from, and has a meaning only for the process that made it. A result may vary while
the stamp stays, as one that contains the time does. The node then waits for a change anyway.
"""

from __future__ import annotations

from hashlib import blake2b
from typing import Final, NamedTuple

MARKER: Final = b"\xc1"
_BYTES: Final = 16
NO_STAMP: Final = bytes(_BYTES)
NO_DIGEST: Final = bytes(_BYTES)


class Watch(NamedTuple):
    query: bytes
    stamp: bytes = NO_STAMP
    digest: bytes = NO_DIGEST

    def encode(self) -> bytes:
        return MARKER + self.stamp + self.digest + self.query

    def response(self, stamp: bytes, result: bytes) -> bytes:
        return b"" if digest_of(result) == self.digest else stamp + result


def decode_watch(request: bytes) -> Watch:
    digest_at, query_at = 1 + _BYTES, 1 + 2 * _BYTES
    return Watch(request[query_at:], request[1:digest_at], request[digest_at:query_at])


def split_response(response: bytes) -> tuple[bytes, bytes]:
    """Return the stamp and the result."""
    return response[:_BYTES], response[_BYTES:]


def digest_of(data: bytes) -> bytes:
    return blake2b(data, digest_size=_BYTES).digest()
