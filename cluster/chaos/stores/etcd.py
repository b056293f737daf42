"""The store by etcd's v3 API, as any gRPC client sees it."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Sequence
from typing import Any, Final, Protocol, TypeVar

from google.protobuf.message import Message

from cluster.chaos.stores.access import NoResponse, Refused, WatchCompacted, shown
from replog.kv.commands import Item, end_of
from replog.rpc.etcd import api_pb2 as pb

_M = TypeVar("_M", bound=Message)
_LEASE_LOST: Final = "etcdserver: requested lease not found"
_OUTCOME_UNKNOWN: Final = frozenset({1, 2, 4, 13, 14})
"""Cancelled, unknown, deadline exceeded, internal, unavailable: it may have been done."""
_TARGETS: Final = {
    "version": pb.Compare.VERSION,
    "created": pb.Compare.CREATE,
    "revision": pb.Compare.MOD,
    "value": pb.Compare.VALUE,
    "lease": pb.Compare.LEASE,
}
_FIELDS: Final = {"created": "create_revision", "revision": "mod_revision"}
_RELATIONS: Final = {
    "=": pb.Compare.EQUAL,
    ">": pb.Compare.GREATER,
    "<": pb.Compare.LESS,
    "!=": pb.Compare.NOT_EQUAL,
}


class ChannelFailed(Exception):
    """A call has ended with a status that is not OK, or the connection is gone (UNAVAILABLE)."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(f"{status}: {text}")
        self.status, self.text = status, text


class CallStream(Protocol):
    """A call with a stream in each direction."""

    async def write(self, data: bytes) -> None: ...

    async def read(self) -> bytes | None:
        """None: the server has ended it. Raises `ChannelFailed`."""

    async def close(self) -> None: ...


class Channel(Protocol):
    """A connection for gRPC, whatever library makes it."""

    async def call(self, path: str, data: bytes, seconds: float) -> bytes:
        """Raises `ChannelFailed`."""

    async def open_stream(self, path: str) -> CallStream:
        """Raises `ChannelFailed`."""

    async def close(self) -> None: ...


class EtcdStore:
    """See `cluster.chaos.stores.access.Store`."""

    def __init__(self, channel: Channel, prefix: bytes) -> None:
        """Takes the channel over."""
        self._channel, self._prefix = channel, prefix

    def _open_stream(self, path: str) -> Awaitable[CallStream]:
        return self._channel.open_stream(path)

    async def do(self, kind: str, args: Sequence[Any], seconds: float) -> Any:
        try:
            return await self._do(kind, args, seconds)
        except ChannelFailed as error:
            if error.text == _LEASE_LOST:
                return "LeaseUnknown"
            raise (NoResponse if error.status in _OUTCOME_UNKNOWN else Refused)(str(error)) from error

    async def _call(self, method: str, request: Message, response: type[_M], seconds: float) -> _M:
        return response.FromString(
            await self._channel.call(f"/etcdserverpb.{method}", request.SerializeToString(), seconds)
        )

    async def _do(self, kind: str, args: Sequence[Any], seconds: float) -> Any:
        match kind, args:
            case "put", _:
                put = await self._call("KV/Put", self._put(args), pb.PutResponse, seconds)
                return put.header.revision
            case "delete", (key,):
                name = self._key(key)
                delete = pb.DeleteRangeRequest(key=name, range_end=name + b"\0")  # a range of one key
                deleted = await self._call("KV/DeleteRange", delete, pb.DeleteRangeResponse, seconds)
                return deleted.header.revision if deleted.deleted else 0
            case "txn", _:
                done = await self._call("KV/Txn", self._transaction(args), pb.TxnResponse, seconds)
                return [done.header.revision, *self._decided(done)]
            case "range", (wanted, *how):
                read = self._range(wanted, stale=bool(how))
                found = await self._call("KV/Range", read, pb.RangeResponse, seconds)
                return [found.header.revision, self._items(found)]
            case "grant", (lease, ttl):
                grant = pb.LeaseGrantRequest(ID=lease, TTL=ttl)
                return (await self._call("Lease/LeaseGrant", grant, pb.LeaseGrantResponse, seconds)).header.revision
            case "renew", (lease,):
                return await self._renew(lease, seconds)
            case "revoke", (lease,):
                revoke = pb.LeaseRevokeRequest(ID=lease)
                return (await self._call("Lease/LeaseRevoke", revoke, pb.LeaseRevokeResponse, seconds)).header.revision
        raise ValueError(kind)

    async def _renew(self, lease: int, seconds: float) -> int:
        async with asyncio.timeout(seconds):
            stream = await self._open_stream("/etcdserverpb.Lease/LeaseKeepAlive")
            try:
                await stream.write(pb.LeaseKeepAliveRequest(ID=lease).SerializeToString())
                data = await stream.read()
            finally:
                await stream.close()
        if data is None:
            raise ChannelFailed(14, "the stream ended without a response")
        return pb.LeaseKeepAliveResponse.FromString(data).TTL

    async def compact(self, revision: int, seconds: float) -> None:
        try:
            await self._call("KV/Compact", pb.CompactionRequest(revision=revision), pb.CompactionResponse, seconds)
        except ChannelFailed as error:
            raise NoResponse(str(error)) from error

    async def watch(self, since: int) -> AsyncIterator[tuple[int, list[Any]]]:
        create = pb.WatchCreateRequest(
            key=self._prefix, range_end=end_of(self._prefix), start_revision=since, progress_notify=True
        )
        try:
            stream = await self._open_stream("/etcdserverpb.Watch/Watch")
            try:
                await stream.write(pb.WatchRequest(create_request=create).SerializeToString())
                while (data := await stream.read()) is not None:
                    response = pb.WatchResponse.FromString(data)
                    if response.compact_revision:
                        raise WatchCompacted(f"the oldest revision is {response.compact_revision}")
                    if response.canceled:
                        raise NoResponse(response.cancel_reason)
                    if response.events:
                        items = [self._item(event.kv) for event in response.events]
                        yield items[-1][2], items
                    elif not response.created:
                        yield response.header.revision, []
            finally:
                await stream.close()
        except ChannelFailed as error:
            raise NoResponse(str(error)) from error

    async def close(self) -> None:
        await self._channel.close()

    # -- messages ---------------------------------------------------------------------------------

    def _key(self, key: str) -> bytes:
        return self._prefix + key.encode()

    def _put(self, args: Sequence[Any]) -> pb.PutRequest:
        key, value, *lease = args
        return pb.PutRequest(key=self._key(key), value=value.encode(), lease=lease[0] if lease else 0)

    def _range(self, wanted: Sequence[Any], *, stale: bool = False) -> pb.RangeRequest:
        match wanted:
            case "get", key, *revision:
                request = pb.RangeRequest(key=self._key(key))
            case "scan", *revision:
                request = pb.RangeRequest(key=self._prefix, range_end=end_of(self._prefix))
            case _:
                raise ValueError(wanted)
        request.revision, request.serializable = revision[0] if revision else 0, stale
        return request

    def _operation(self, wanted: Sequence[Any]) -> pb.RequestOp:
        match wanted:
            case "put", *args:
                return pb.RequestOp(request_put=self._put(args))
            case "delete", key:
                return pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=self._key(key)))
            case "txn", *args:
                return pb.RequestOp(request_txn=self._transaction(args))
        return pb.RequestOp(request_range=self._range(wanted))

    def _transaction(self, args: Sequence[Any]) -> pb.TxnRequest:
        conditions, then, otherwise = args
        request = pb.TxnRequest(success=[*map(self._operation, then)], failure=[*map(self._operation, otherwise)])
        for key, field, relation, expected in conditions:
            compare = request.compare.add(key=self._key(key), target=_TARGETS[field], result=_RELATIONS[relation])
            setattr(compare, _FIELDS.get(field, field), expected.encode() if field == "value" else expected)
        return request

    def _item(self, found: pb.KeyValue) -> list[Any]:
        item = Item(found.key, found.mod_revision, found.value, found.create_revision, found.version, found.lease)
        return shown(item, self._prefix)

    def _items(self, found: pb.RangeResponse) -> list[Any]:
        return [self._item(each) for each in found.kvs]

    def _decided(self, done: pb.TxnResponse) -> list[Any]:
        results: list[Any] = []
        for each in done.responses:
            match each.WhichOneof("response"):
                case "response_range":
                    results.append(self._items(each.response_range))
                case "response_delete_range":
                    results.append(each.response_delete_range.deleted)
                case "response_txn":
                    results.append(self._decided(each.response_txn))
                case _:
                    results.append(None)
        return [done.succeeded, results]
