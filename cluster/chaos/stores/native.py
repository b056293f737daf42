"""The store by replog's own client."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from typing import Any, Final

from cluster.chaos.stores.access import STATE_ERRORS, NoResponse, Refused, WatchCompacted, shown
from replog.errors import CommandFailed, DiskFull, OutcomeUnknown, QueryFailed, ReplogError, TryElsewhere, TryLater
from replog.kv import commands as kv
from replog.kv.client import KeyValueClient

RELATIONS: Final = {
    "=": kv.Relation.EQUAL,
    ">": kv.Relation.GREATER,
    "<": kv.Relation.LESS,
    "!=": kv.Relation.NOT_EQUAL,
}


class NativeStore:
    """See `cluster.chaos.stores.access.Store`."""

    def __init__(self, client: KeyValueClient, prefix: bytes) -> None:
        """Takes the client over."""
        self._client, self._prefix = client, prefix

    async def do(self, kind: str, args: Sequence[Any], seconds: float) -> Any:
        try:
            return await self._do(kind, args, seconds)
        except (CommandFailed, QueryFailed) as error:
            if error.kind in STATE_ERRORS:
                return error.kind
            raise Refused(str(error)) from error
        except (TryLater, TryElsewhere, DiskFull) as error:
            raise Refused(str(error)) from error
        except OutcomeUnknown as error:
            raise NoResponse(str(error)) from error

    async def _do(self, kind: str, args: Sequence[Any], seconds: float) -> Any:
        client, timeout = self._client, seconds
        match kind, args:
            case "put", (key, value, *lease):
                return await client.put(self._key(key), value.encode(), lease=lease[0] if lease else 0, timeout=timeout)
            case "delete", (key,):
                return await client.delete(self._key(key), timeout=timeout)
            case "txn", (conditions, then, otherwise):
                response = await client.execute(
                    transaction_of(self._prefix, conditions, then, otherwise), timeout=timeout
                )
                return [response.revision, *result_of(response.result, self._prefix)]
            case "range", (wanted, *how):
                page = await client.range(
                    range_of(self._prefix, wanted), consistency=how[0] if how else "linearizable", timeout=timeout
                )
                return [page.revision, result_of(page.result, self._prefix)]
            case "grant", (lease, ttl):
                return (await client.execute(kv.Grant(lease, ttl), timeout=timeout)).revision
            case "renew", (lease,):
                return int(await client.renew(lease, timeout=timeout))
            case "revoke", (lease,):
                return (await client.execute(kv.Revoke(lease), timeout=timeout)).revision
        raise ValueError(kind)

    def _key(self, key: str) -> bytes:
        return self._prefix + key.encode()

    async def compact(self, revision: int, seconds: float) -> None:
        try:
            await self._client.execute(kv.Compact(revision), timeout=seconds)
        except ReplogError as error:
            raise NoResponse(str(error)) from error

    async def watch(self, since: int) -> AsyncIterator[tuple[int, list[Any]]]:
        """The client gives one item at a time. A revision is whole when a later one comes."""
        items: list[Any] = []
        try:
            async for item in self._client.watch(self._prefix, kv.end_of(self._prefix), since=since):
                if items and item.revision > items[-1][2]:
                    yield items[-1][2], items
                    items = []
                items.append(shown(item, self._prefix))
        except QueryFailed as error:
            if error.kind == "RevisionCompacted":
                raise WatchCompacted(str(error)) from error
            raise

    async def close(self) -> None:
        await self._client.close()


def range_of(prefix: bytes, wanted: Sequence[Any]) -> kv.Range:
    match wanted:
        case "get", key, *revision:
            return kv.Range(key=prefix + key.encode(), revision=revision[0] if revision else 0)
        case "scan", *revision:
            return kv.Range(key=prefix, end=kv.end_of(prefix), revision=revision[0] if revision else 0)
    raise ValueError(wanted)


def transaction_of(
    prefix: bytes, conditions: Sequence[Any], then: Sequence[Any], otherwise: Sequence[Any]
) -> kv.Transaction:
    def operation(wanted: Sequence[Any]) -> kv.Operation:
        match wanted:
            case "put", key, value, *lease:
                return kv.Put(prefix + key.encode(), value.encode(), lease[0] if lease else 0)
            case "delete", key:
                return kv.Delete(prefix + key.encode(), prefix + key.encode() + b"\0")  # a range of one key
            case "txn", *inner:
                return transaction_of(prefix, *inner)
        return range_of(prefix, wanted)

    compares = [
        kv.Compare(
            prefix + key.encode(),
            RELATIONS[relation],
            kv.Field[field.upper()],
            expected.encode() if field == "value" else expected,
        )
        for key, field, relation, expected in conditions
    ]
    return kv.Transaction(compares, [*map(operation, then)], [*map(operation, otherwise)])


def result_of(result: kv.Result, prefix: bytes) -> Any:
    match result:
        case kv.Found(items):
            return [shown(item, prefix) for item in items]
        case kv.Deleted(count):
            return count
        case kv.Decided(succeeded, results):
            return [succeeded, [result_of(each, prefix) for each in results]]
    return None
