"""etcd's KV service."""

from __future__ import annotations

import asyncio
from collections.abc import Generator
from contextlib import closing
from itertools import chain
from typing import Final

from replog.kv import commands
from replog.kv.commands import Compact, Decided, Deleted, Found, Written
from replog.kv.errors import TooManyOperations
from replog.kv.etcd import convert, errors
from replog.kv.etcd.backend import Handlers
from replog.kv.etcd.methods import CallContext, Encoded, next_message, parse
from replog.kv.screening import adds_data
from replog.kv.transactions import check_operation, check_size
from replog.net.streams import DEADLINE_EXCEEDED, Refused, Stream
from replog.rpc.etcd import api_pb2 as pb
from replog.security.identity import ClientRole

_CHUNK_BYTES_MAX: Final = 512 * 1024
"""A larger key-value pair has a chunk of its own."""
_UNREAD_SECONDS_MAX: Final = 60.0


class KeyService(Handlers):
    async def range(self, request: pb.RangeRequest, call: CallContext) -> Encoded:
        """Read a range at one revision, which is pinned against compaction meanwhile."""
        api, wanted = self._api, convert.range_of(request)
        await api.read(stale=request.serializable)
        api.guard.check(call, wanted)
        return await api.assemble(call, _range_response(api.header(), api.store.read(wanted)))

    async def range_stream(self, stream: Stream, call: CallContext) -> None:
        """Like `range`, in chunks. Only the last one has the header, the count and `more`."""
        api = self._api
        request = parse(pb.RangeRequest, await next_message(stream, api.options))
        wanted = convert.range_of(request)
        await api.read(stale=request.serializable)
        api.guard.check(call, wanted)
        header, chunk, chunk_bytes = api.header(), pb.RangeResponse(), 0
        with closing(api.store.read(wanted)) as parts:
            for part in parts:
                for item in convert.key_values(part.items):
                    size_bytes = item.ByteSize()
                    if chunk_bytes and chunk_bytes + size_bytes > _CHUNK_BYTES_MAX:
                        await self._send_chunk(stream, call, chunk)
                        chunk, chunk_bytes = pb.RangeResponse(), 0
                    chunk.kvs.append(item)
                    chunk_bytes += size_bytes
                await api.query_time.wait()
        chunk.MergeFrom(pb.RangeResponse(header=header, count=part.count, more=part.more))
        await self._send_chunk(stream, call, chunk)

    async def _send_chunk(self, stream: Stream, call: CallContext, chunk: pb.RangeResponse) -> None:
        """A client that stops reading is dropped, since its revision cannot be freed meanwhile."""
        data, answers = pb.RangeStreamResponse(range_response=chunk).SerializeToString(), self._api.answers
        self._api.check_burst(len(data))
        answers.grow(call.client, 0, len(data))
        try:
            async with asyncio.timeout(_UNREAD_SECONDS_MAX):
                await stream.write(data)
        except TimeoutError:
            raise Refused(DEADLINE_EXCEEDED, "etcdserver: the client has stopped reading this range") from None
        finally:
            answers.add(call.client, -len(data))

    async def put(self, request: pb.PutRequest, call: CallContext) -> pb.PutResponse:
        api, put = self._api, convert.put_of(request)
        api.guard.check(call, put)
        if put.value is not None and put.lease == 0 and not put.previous:
            revision = commands.decode_revision(await api.write(commands.encode_put(put.key, put.value)))
            await api.until_known(revision)
            return pb.PutResponse(header=api.header(revision))
        answer = await api.execute(put, adds_data=True)
        assert isinstance(answer.result, Written)
        return convert.written(api.header(answer.revision), answer.result.previous)

    async def delete(self, request: pb.DeleteRangeRequest, call: CallContext) -> Encoded:
        delete = convert.delete_of(request)
        self._api.guard.check(call, delete)
        answer = await self._api.execute(delete)
        assert isinstance(answer.result, Deleted)
        return await self._api.assemble(call, _delete_response(self._api.header(answer.revision), answer.result))

    async def transaction(self, request: pb.TxnRequest, call: CallContext) -> pb.TxnResponse:
        api = self._api
        if request.ByteSize() > api.options.request_bytes_max:
            raise Refused(*errors.TOO_LARGE)
        _check_count(request)
        transaction = convert.transaction_of(request)
        await api.query_time.wait()  # each of these phases takes some ms for the largest request
        check_size(transaction, api.options.operations_max)
        if commands.only_reads(transaction):
            await api.read(stale=_may_be_stale(request))
            api.guard.check(call, transaction)
            answer = await api.query_time.finish(api.store.evaluate_in_steps(transaction))
        else:
            api.guard.check(call, transaction)
            check_operation(transaction)
            await api.query_time.wait()
            answer = await api.execute(transaction, adds_data=adds_data(transaction))
        assert isinstance(answer.result, Decided)
        await api.query_time.wait()
        return await api.query_time.finish(convert.decided(api.header(answer.revision), answer.result))

    async def compact(self, request: pb.CompactionRequest, _call: CallContext) -> pb.CompactionResponse:
        api = self._api
        if request.revision < 0:
            raise Refused(*errors.COMPACTED)
        if request.revision == 0:  # a no-op, which etcd accepts until the first compaction
            await api.read()
            api.check_not_corrupt()
            if not api.store.versions.compacted:
                return pb.CompactionResponse(header=api.header())
        answer = await api.execute(Compact(request.revision))
        if request.physical:
            await api.free_compacted()
        return pb.CompactionResponse(header=api.header(answer.revision))


def _range_response(
    header: pb.ResponseHeader, parts: Generator[Found, None, None]
) -> Generator[pb.RangeResponse, None, None]:
    with closing(parts):
        yield pb.RangeResponse(header=header)
        for part in parts:
            yield pb.RangeResponse(kvs=convert.key_values(part.items), count=part.count, more=part.more)


def _delete_response(header: pb.ResponseHeader, deleted: Deleted) -> Generator[pb.DeleteRangeResponse, None, None]:
    yield pb.DeleteRangeResponse(header=header, deleted=deleted.count)
    for some in convert.in_steps(deleted.previous):
        yield pb.DeleteRangeResponse(prev_kvs=some)


def role_for_transaction(request: pb.TxnRequest) -> ClientRole:
    """A transaction needs the writer role if any branch, taken or not, writes."""
    count, nested = 0, [request]
    for each in nested:
        for operation in chain(each.success, each.failure):
            kind, count = operation.WhichOneof("request"), count + 1
            if kind in ("request_put", "request_delete_range"):
                return ClientRole.WRITER
            if count > commands.OPERATIONS_MAX:
                return ClientRole.READER  # `_check_count` refuses it
            if kind == "request_txn":
                nested.append(operation.request_txn)
    return ClientRole.READER


def _may_be_stale(request: pb.TxnRequest) -> bool:
    """Whether it only reads, and every range in it asks for a serializable answer."""
    operations = (*request.success, *request.failure)
    return bool(operations) and all(
        _may_be_stale(each.request_txn) if each.HasField("request_txn") else each.request_range.serializable
        for each in operations
    )


def _check_count(request: pb.TxnRequest) -> None:
    """Reject an oversized transaction before converting it, which can take a second.

    This is only a shortcut; `check_size` enforces the limit for all clients.
    """
    count, nested = 0, [request]
    for each in nested:
        count += len(each.compare) + len(each.success) + len(each.failure)
        if count > commands.OPERATIONS_MAX:
            raise TooManyOperations(commands.OPERATIONS_MAX)
        nested += [one.request_txn for one in (*each.success, *each.failure) if one.HasField("request_txn")]
