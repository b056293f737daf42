"""Reading the keys, leases and writes of a running store through the etcd API."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from typing import Final

from replog.errors import ReplogError
from replog.kv.commands import Item
from replog.kv.mirror.etcd_client import EtcdClient, EtcdRefused, ignoring
from replog.rpc.etcd import api_pb2 as pb

EVERYTHING: Final = b"\0"
"""As both the start and the end of a range, this selects all keys."""
_PAGE_BYTES: Final = 4 * 1024 * 1024
_PAGE_ITEMS_MIN: Final = 16
_PAGE_ITEMS_MAX: Final = 10_000
_READINGS_MAX: Final = 5
_CONCURRENT_CALLS: Final = 64
_COMPACTED: Final = "required revision has been compacted"

Progress = Callable[[int, int], None]
"""A progress callback: the amount done and the total."""


class HistoryLost(ReplogError):
    """The server has compacted the revisions that are needed. Read all keys again."""


@dataclass(frozen=True, slots=True)
class Reading:
    """All keys at one revision, in their order."""

    cluster_number: int
    revision: int
    items: list[Item]


def no_progress(_done: int, _total: int) -> None:
    """The default `Progress`."""


async def read_all(
    client: EtcdClient, report: Progress = no_progress, *, revision: int = 0, keys_only: bool = False
) -> Reading:
    """Read all keys at `revision`, or at the current one if it is 0.

    Raises `HistoryLost` if compaction keeps overtaking the read.
    """
    for _ in range(_READINGS_MAX if not revision else 1):
        with ignoring(_COMPACTED):
            return await _read(client, report, revision, keys_only)
    raise HistoryLost(f"{client.where} has compacted its history faster than it can be read")


async def _read(client: EtcdClient, report: Progress, revision: int, keys_only: bool) -> Reading:
    items: list[Item] = []
    limit, begin = _PAGE_ITEMS_MIN, EVERYTHING
    while True:
        request = pb.RangeRequest(key=begin, range_end=EVERYTHING, limit=limit, revision=revision, keys_only=keys_only)
        page = await client.call("KV/Range", request, pb.RangeResponse)
        revision = revision or page.header.revision
        items += map(item_of, page.kvs)
        report(len(items), len(items) - len(page.kvs) + page.count)
        if not page.more or not page.kvs:
            return Reading(page.header.cluster_id, revision, items)
        begin = page.kvs[-1].key + b"\0"
        limit = max(_PAGE_ITEMS_MIN, min(_PAGE_ITEMS_MAX, 4 * limit, limit * _PAGE_BYTES // (1 + page.ByteSize())))


def item_of(found: pb.KeyValue) -> Item:
    return Item(found.key, found.mod_revision, found.value, found.create_revision, found.version, found.lease)


async def read_leases(client: EtcdClient, wanted: Iterable[int] | None = None) -> dict[int, int]:
    """The granted TTL of each live lease in `wanted`, or of all leases if it is None."""
    if wanted is None:
        answer = await client.call("Lease/LeaseLeases", pb.LeaseLeasesRequest(), pb.LeaseLeasesResponse)
        wanted = [each.ID for each in answer.leases]
    permits = asyncio.Semaphore(_CONCURRENT_CALLS)

    async def seconds_of(lease: int) -> tuple[int, int]:
        async with permits:
            request = pb.LeaseTimeToLiveRequest(ID=lease)
            answer = await client.call("Lease/LeaseTimeToLive", request, pb.LeaseTimeToLiveResponse)
            return lease, answer.grantedTTL if answer.TTL >= 0 else 0

    found = await asyncio.gather(*map(seconds_of, wanted))
    return {lease: seconds for lease, seconds in found if seconds > 0}


async def changes(client: EtcdClient, since: int) -> AsyncIterator[list[Item]]:
    """Yield the writes from revision `since` on, in whole revisions, indefinitely.

    A deletion has version 0 and only its revision set. Raises `HistoryLost`.
    """
    while True:
        await newest_revision(client)  # finds a live endpoint and refreshes the token
        create = pb.WatchCreateRequest(key=EVERYTHING, range_end=EVERYTHING, start_revision=since)
        async with aclosing(client.watch(create)) as responses:
            async for answer in responses:
                if answer.compact_revision:
                    raise HistoryLost(f"{client.where} has compacted its history since revision {since}")
                if answer.canceled:
                    raise EtcdRefused(client.where, answer.cancel_reason)
                if answer.events:
                    yield [_change_of(event) for event in answer.events]
                    since = answer.events[-1].kv.mod_revision + 1


def _change_of(event: pb.Event) -> Item:
    return item_of(event.kv) if event.type == pb.Event.PUT else Item(event.kv.key, event.kv.mod_revision, b"", 0, 0)


def digest_of(items: Sequence[Item], *, with_revisions: bool) -> str:
    """A SHA-256 of keys, values and leases, and optionally of revisions and versions."""
    found = hashlib.sha256()
    for item in items:
        numbers = (item.revision, item.created, item.version) if with_revisions else ()
        found.update(repr((item.key, item.value, item.lease, *numbers)).encode())
    return found.hexdigest()


async def keys_written_since(client: EtcdClient, revision: int) -> int:
    """The number of live keys that were put after `revision`."""
    if await newest_revision(client) == revision:
        return 0
    request = pb.RangeRequest(key=EVERYTHING, range_end=EVERYTHING, keys_only=True, min_mod_revision=revision + 1)
    return len((await client.call("KV/Range", request, pb.RangeResponse)).kvs)


async def newest_revision(client: EtcdClient) -> int:
    answer = await client.call("KV/Range", pb.RangeRequest(key=b"\0", count_only=True), pb.RangeResponse)
    return answer.header.revision
