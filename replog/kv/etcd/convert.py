"""Conversion of etcd requests to store commands, and of store results to etcd responses."""

from __future__ import annotations

from collections.abc import Generator, Iterable, Iterator, Sequence
from typing import Final

from replog.kv.commands import (
    Compare,
    Decided,
    Delete,
    Deleted,
    Field,
    Found,
    Item,
    Operation,
    Order,
    Put,
    Range,
    Relation,
    Result,
    Transaction,
    Written,
)
from replog.kv.commands.auth import Permission
from replog.kv.etcd import errors
from replog.kv.versions.version import Version
from replog.net.streams import INVALID_ARGUMENT, Refused
from replog.rpc.etcd import api_pb2 as pb

_SORT_FIELDS: Final = {
    pb.RangeRequest.KEY: Field.KEY,
    pb.RangeRequest.VERSION: Field.VERSION,
    pb.RangeRequest.CREATE: Field.CREATED,
    pb.RangeRequest.MOD: Field.REVISION,
    pb.RangeRequest.VALUE: Field.VALUE,
}
_COMPARED: Final = {
    pb.Compare.VERSION: (Field.VERSION, "version"),
    pb.Compare.CREATE: (Field.CREATED, "create_revision"),
    pb.Compare.MOD: (Field.REVISION, "mod_revision"),
    pb.Compare.VALUE: (Field.VALUE, "value"),
    pb.Compare.LEASE: (Field.LEASE, "lease"),
}
_STEP_ITEMS: Final = 1024
_RESULTS_BYTES_MAX: Final = 2**31 - 1


def _check_key(key: bytes) -> bytes:
    if not key:
        raise Refused(*errors.KEY_MISSING)
    return key


def range_of(request: pb.RangeRequest) -> Range:
    """Convert a request. Like all converters here, raises `Refused` if it is invalid."""
    if request.sort_order not in pb.RangeRequest.SortOrder.values() or request.sort_target not in _SORT_FIELDS:
        raise Refused(INVALID_ARGUMENT, "etcdserver: invalid sort option")
    return Range(
        key=_check_key(request.key),
        end=request.range_end,
        limit=max(0, request.limit),
        revision=max(0, request.revision),
        order=Order(request.sort_order),
        field=_SORT_FIELDS[request.sort_target],
        keys_only=request.keys_only,
        count_only=request.count_only,
        revision_min=request.min_mod_revision,
        revision_max=request.max_mod_revision,
        created_min=request.min_create_revision,
        created_max=request.max_create_revision,
        bytes_max=_RESULTS_BYTES_MAX,
    )


def put_of(request: pb.PutRequest) -> Put:
    key = _check_key(request.key)
    if request.ignore_value and request.value:
        raise Refused(*errors.VALUE_GIVEN)
    if request.ignore_lease and request.lease:
        raise Refused(*errors.LEASE_GIVEN)
    value = None if request.ignore_value else request.value
    return Put(key, value, None if request.ignore_lease else request.lease, request.prev_kv)


def delete_of(request: pb.DeleteRangeRequest) -> Delete:
    return Delete(_check_key(request.key), request.range_end, request.prev_kv)


def transaction_of(request: pb.TxnRequest) -> Transaction:
    return Transaction(
        [_compare_of(compare) for compare in request.compare],
        [_operation_of(operation) for operation in request.success],
        [_operation_of(operation) for operation in request.failure],
    )


def _compare_of(compare: pb.Compare) -> Compare:
    if compare.target not in _COMPARED or compare.result not in pb.Compare.CompareResult.values():
        raise Refused(INVALID_ARGUMENT, "etcdserver: invalid comparison")
    field, name = _COMPARED[compare.target]
    expected: int | bytes = getattr(compare, name)
    return Compare(_check_key(compare.key), Relation(compare.result), field, expected, compare.range_end)


def _operation_of(operation: pb.RequestOp) -> Operation:
    match operation.WhichOneof("request"):
        case "request_range":
            return range_of(operation.request_range)
        case "request_put":
            return put_of(operation.request_put)
        case "request_delete_range":
            return delete_of(operation.request_delete_range)
        case "request_txn":
            return transaction_of(operation.request_txn)
    raise Refused(*errors.KEY_UNKNOWN)


# -- Answers -------------------------------------------------------------------------------------


def key_value(item: Item | Version) -> pb.KeyValue:
    return pb.KeyValue(
        key=item.key,
        create_revision=item.created,
        mod_revision=item.revision,
        version=item.version,
        value=item.value,
        lease=item.lease,
    )


def key_values(items: Iterable[Item]) -> list[pb.KeyValue]:
    return [key_value(item) for item in items]


def permission(known: Permission) -> pb.Permission:
    kind = pb.Permission.READ
    if known.writes:
        kind = pb.Permission.READWRITE if known.reads else pb.Permission.WRITE
    return pb.Permission(permType=kind, key=known.key, range_end=known.end)


def written(header: pb.ResponseHeader, previous: Item | None) -> pb.PutResponse:
    return pb.PutResponse(header=header, prev_kv=key_value(previous) if previous is not None else None)


def in_steps(items: Sequence[Item]) -> Iterator[list[pb.KeyValue]]:
    return (key_values(items[start : start + _STEP_ITEMS]) for start in range(0, len(items), _STEP_ITEMS))


def decided(header: pb.ResponseHeader, result: Decided) -> Generator[None, None, pb.TxnResponse]:
    """Build the response. As in etcd, results before the first write have the old revision."""
    response = pb.TxnResponse(header=header)
    yield from _fill(response, result, header.revision - _has_written(result), header.revision)
    return response


def _has_written(result: Result) -> bool:
    match result:
        case Deleted(count, _):
            return count > 0
        case Decided(_, results):
            return any(map(_has_written, results))
    return isinstance(result, Written)


def _fill(response: pb.TxnResponse, outcome: Decided, revision: int, newest: int) -> Generator[None, None, int]:
    """Returns the revision after `outcome`. `newest` is the revision of the writes."""
    response.succeeded = outcome.succeeded
    for result in outcome.results:
        yield
        operation = response.responses.add()
        if isinstance(result, Decided):
            operation.response_txn.header.SetInParent()
            revision = yield from _fill(operation.response_txn, result, revision, newest)
            continue
        revision = newest if _has_written(result) else revision
        header = pb.ResponseHeader(revision=revision)
        match result:
            case Found(items, count, more):
                operation.response_range.CopyFrom(pb.RangeResponse(header=header, count=count, more=more))
                for some in in_steps(items):
                    operation.response_range.kvs.extend(some)
                    yield
            case Written(previous):
                operation.response_put.CopyFrom(written(header, previous))
            case Deleted(count, gone):
                operation.response_delete_range.CopyFrom(pb.DeleteRangeResponse(header=header, deleted=count))
                for some in in_steps(gone):
                    operation.response_delete_range.prev_kvs.extend(some)
                    yield
    return revision
