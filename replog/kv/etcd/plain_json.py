"""Lets plain puts and single-key reads of the JSON gateway join the batches of gRPC's calls.

Their JSON matches that of `replog.kv.etcd.json_codec`, which would double the cost of a request.
"""

from __future__ import annotations

import asyncio
from binascii import b2a_base64
from collections.abc import Callable, Mapping, Sequence
from typing import Final

import msgspec

from replog.kv.etcd.methods import CallContext
from replog.kv.etcd.plain import PUT_BYTES_MAX
from replog.net.streams import Refused
from replog.rpc.etcd import api_pb2 as pb


class _Read(msgspec.Struct, forbid_unknown_fields=True):
    key: bytes


class _Put(_Read):
    value: bytes = b""


_HEADER: Final = b'{"header":{"cluster_id":"%d","member_id":"%d","revision":"%d","raft_term":"%d"}'
_FOUND: Final = b',"kvs":[{"key":"%b","create_revision":"%d","mod_revision":"%d","version":"%d"'
_decode_read: Final = msgspec.json.Decoder(_Read).decode
_decode_put: Final = msgspec.json.Decoder(_Put).decode


def plain_request(path: str, body: bytes) -> bytes | None:
    """The protobuf form of a plain request for the method at `path`.

    Returns None for anything else, which the general codec then decodes or refuses.
    """
    if len(body) > PUT_BYTES_MAX:
        return None
    try:
        if path == "KV/Range":
            return pb.RangeRequest(key=_decode_read(body).key).SerializeToString()
        if path == "KV/Put":
            put = _decode_put(body)
            return pb.PutRequest(key=put.key, value=put.value).SerializeToString()
    except ValueError:
        pass
    return None


def plain_response(path: str, data: bytes) -> bytes:
    """The JSON form of the response to a plain request."""
    response = (pb.PutResponse if path == "KV/Put" else pb.RangeResponse).FromString(data)
    header = response.header
    text = _HEADER % (header.cluster_id, header.member_id, header.revision, header.raft_term)
    if not isinstance(response, pb.RangeResponse) or not response.count:
        return text + b"}"
    found = response.kvs[0]
    text += _FOUND % (b2a_base64(found.key, newline=False), found.create_revision, found.mod_revision, found.version)
    if value := found.value:
        text += b',"value":"%b"' % b2a_base64(value, newline=False)
    if lease := found.lease:
        text += b',"lease":"%d"' % lease
    return text + b'}],"count":"1"}'


class _Head(msgspec.Struct):
    fields: Mapping[str, str]


class GatewayCall:
    """An HTTP request as a `replog.kv.etcd.methods.Call`."""

    timeout = ""
    is_over = False
    on_cancelled: Callable[[], object] | None = None

    def __init__(self, context: CallContext, loop: asyncio.AbstractEventLoop) -> None:
        self.head, self.caller, self.peer = _Head(context.metadata), context.caller, context.address
        self.outcome: asyncio.Future[Sequence[bytes] | Refused] = loop.create_future()
        """The parts of the response in protobuf, or the refusal."""

    def reply(self, message: bytes) -> None:
        self._end((message,))

    def reply_in_parts(self, parts: Sequence[bytes]) -> None:
        self._end(parts)

    def fail(self, status: int, text: str) -> None:
        self._end(Refused(status, text))

    def _end(self, outcome: Sequence[bytes] | Refused) -> None:
        self.is_over, self.on_cancelled = True, None
        if not self.outcome.done():
            self.outcome.set_result(outcome)

    def cancel(self) -> None:
        """The client has gone."""
        self.is_over = True
        if self.on_cancelled is not None:
            self.on_cancelled()
