"""The wait queue behind locks and elections: keys under a name, ordered by creation revision.

etcd's client-side recipes use the same protocol, so they interoperate with this one.
"""

from __future__ import annotations

import asyncio
from typing import Final

from replog.errors import CommandFailed, ReplogError
from replog.kv.commands import Decided, Delete, Field, Found, Grant, Item, Order, Put, Range, draw_lease
from replog.kv.commands import end_of as end_of_prefix
from replog.kv.etcd.backend import Backend
from replog.kv.etcd.methods import Call
from replog.kv.lock import entering, place_of
from replog.kv.ranges import gathered
from replog.kv.watch import WatchQueue

TTL_SECONDS: int = 60
"""The TTL of the lease that is granted to a caller without one."""
_LEAVE_SECONDS_MAX: Final = 1.0


def check_reader(api: Backend, call: Call, name: bytes) -> None:
    """Raise `Refused` unless the caller may read the keys below `name`."""
    prefix = name + b"/"
    api.guard.check_range(call, prefix, end_of_prefix(prefix))


async def line_up(
    api: Backend, call: Call, name: bytes, lease: int, value: bytes | None = None
) -> tuple[bytes, int, int]:
    """Enqueue a key under `name`; return it, its creation revision and lease. Raises `Refused`."""
    api.gate.admit()
    has_lease, lease = bool(lease), lease or draw_lease()
    key = place_of(name, lease)
    transaction = entering(key, value or b"", lease)
    check_reader(api, call, name)
    api.guard.check(call, transaction)
    if not has_lease:
        await api.ask(Grant(lease, TTL_SECONDS), needs_room=True)
    answer = await api.ask(transaction, needs_room=True)
    decided = answer.result
    assert isinstance(decided, Decided)
    if decided.succeeded:
        return key, answer.revision, lease
    (found,) = decided.results
    assert isinstance(found, Found)
    (item,) = found.items
    if value is not None and item.value != value:
        try:
            await api.ask(Put(key, value, lease), needs_room=True)
        except CommandFailed:  # a candidate that is refused must not stay in the queue
            await api.ask(Delete(key))
            raise
    return key, item.created, lease


async def until_first(api: Backend, name: bytes, key: bytes, created: int) -> None:
    """Wait until every key under `name` that is older than `created` is gone.

    If the caller cancels, or this node can no longer serve it, `key` is deleted.
    """
    try:
        async with api.gate.guard():
            await _until_first(api, name, created)
    except BaseException as error:
        leaving = api.later(api.ask(Delete(key)))
        if isinstance(error, ReplogError):  # a late deletion could remove the key of the caller's retry
            await asyncio.wait([leaving], timeout=_LEAVE_SECONDS_MAX)
        raise


async def _until_first(api: Backend, name: bytes, created: int) -> None:
    while True:
        await api.read()
        before = await _first_below(api, name, Order.DESCENDING, created - 1) if created > 1 else None
        if before is None:
            return
        await until_gone(api, before)


async def first_below(api: Backend, name: bytes) -> Item | None:
    """The oldest key below `name`, as of the beginning of this call."""
    return await _first_below(api, name, Order.ASCENDING, 0)


async def _first_below(api: Backend, name: bytes, order: Order, created_max: int) -> Item | None:
    prefix = name + b"/"
    wanted = Range(
        key=prefix, end=end_of_prefix(prefix), limit=1, order=order, field=Field.CREATED, created_max=created_max
    )
    found = await api.query_time.finish(gathered(api.store.read(wanted)))
    return found.items[0] if found.items else None


async def until_gone(api: Backend, version: Item) -> None:
    queue = WatchQueue(api.hub, None)  # no quota: the call is already counted, and watches must not starve it
    watch = queue.watch(version.key, b"", 0)
    try:
        while True:
            current = api.store.versions.live(version.key)
            if current is None or current.created != version.created:
                return
            await queue.wait()
            queue.skip()
    finally:
        queue.forget(watch)
