"""etcd's Lock and Election services.

Both are a wait queue: the keys under a name, ordered by creation revision. etcd's client-side
recipes use the same protocol, so they interoperate with these.
"""

from __future__ import annotations

import asyncio
from itertools import chain
from typing import Final

from replog.errors import CommandFailed, ReplogError
from replog.kv.commands import (
    Answer,
    Compare,
    Decided,
    Delete,
    Field,
    Found,
    Grant,
    Item,
    Order,
    Put,
    Range,
    Relation,
    Transaction,
    end_of,
    new_lease_id,
)
from replog.kv.etcd import errors
from replog.kv.etcd.backend import Backend, Handlers
from replog.kv.etcd.convert import key_value
from replog.kv.etcd.methods import CallContext, next_message, parse
from replog.kv.lock import enqueue_transaction, waiter_key
from replog.kv.ranges import gathered
from replog.kv.versions.version import Version
from replog.kv.watch import WatchQueue
from replog.net import streams
from replog.net.streams import Refused, Stream
from replog.rpc.etcd import api_pb2 as pb

_NO_LEADER = streams.UNKNOWN, "election: no leader"
_NOT_LEADER = streams.UNKNOWN, "election: not leader"
_NO_KEY = streams.UNKNOWN, '"leader" field must be provided'
TTL_SECONDS: int = 60
"""The TTL of the lease that is granted to a caller without one."""
_LEAVE_SECONDS_MAX: Final = 1.0


class LockService(Handlers):
    async def lock(self, request: pb.LockRequest, call: CallContext) -> pb.LockResponse:
        """Wait for the lock. A caller that cancels is removed from the queue."""
        api = self._api
        key, created, _ = await _enqueue(api, call, request.name, request.lease)
        await _until_first(api, request.name, key, created)
        if api.store.versions.live(key) is None:
            raise Refused(streams.UNKNOWN, "mutex: session is expired")
        return pb.LockResponse(header=api.header(), key=key)

    async def unlock(self, request: pb.UnlockRequest, call: CallContext) -> pb.UnlockResponse:
        if not request.key:
            raise Refused(*errors.KEY_MISSING)
        delete = Delete(request.key)
        self._api.guard.check(call, delete)
        answer = await self._api.execute(delete)
        return pb.UnlockResponse(header=self._api.header(answer.revision))


class ElectionService(Handlers):
    async def campaign(self, request: pb.CampaignRequest, call: CallContext) -> pb.CampaignResponse:
        """Wait until the caller leads. A caller that cancels is removed from the queue."""
        api = self._api
        key, created, lease = await _enqueue(api, call, request.name, request.lease, request.value)
        await _until_first(api, request.name, key, created)
        if api.store.versions.live(key) is None:  # its lease has ended while it waited
            raise Refused(*_NOT_LEADER)
        leader = pb.LeaderKey(name=request.name, key=key, rev=created, lease=lease)
        return pb.CampaignResponse(header=api.header(), leader=leader)

    async def proclaim(self, request: pb.ProclaimRequest, call: CallContext) -> pb.ProclaimResponse:
        """Without a lease in the request the key keeps its own, so that it still expires."""
        leader = _leader_in(request)
        lease = None if leader.rev and not leader.lease else leader.lease
        answer = await self._if_leader(call, leader, Put(leader.key, request.value, lease))
        assert isinstance(answer.result, Decided)
        if not answer.result.succeeded:
            raise Refused(*_NOT_LEADER)
        return pb.ProclaimResponse(header=self._api.header(answer.revision))

    async def resign(self, request: pb.ResignRequest, call: CallContext) -> pb.ResignResponse:
        leader = _leader_in(request)
        answer = await self._if_leader(call, leader, Delete(leader.key))
        return pb.ResignResponse(header=self._api.header(answer.revision))

    async def _if_leader(self, call: CallContext, leader: pb.LeaderKey, write: Put | Delete) -> Answer:
        is_same = Compare(leader.key, Relation.EQUAL, Field.CREATED, leader.rev)
        transaction = Transaction([is_same], [write])
        self._api.guard.check(call, transaction)
        return await self._api.execute(transaction, adds_data=isinstance(write, Put))

    async def leader(self, request: pb.LeaderRequest, call: CallContext) -> pb.LeaderResponse:
        await self._api.read()
        _check_reader(self._api, call, request.name)
        header, found = self._api.header(), await _first_below(self._api, request.name)
        if found is None:
            raise Refused(*_NO_LEADER)
        return pb.LeaderResponse(header=header, kv=key_value(found))

    async def observe(self, stream: Stream, call: CallContext) -> None:
        """Stream the leader and its proclaimed values until the client disconnects."""
        api = self._api
        name = parse(pb.LeaderRequest, await next_message(stream, api.options)).name
        await api.read()
        _check_reader(api, call, name)
        queue, prefix = WatchQueue(api.hub, call.client), name + b"/"
        watch = queue.watch(prefix, end_of(prefix), 0)
        sent: Item | Version | None = None
        try:
            while True:
                queue.skip()
                leader = await _first_below(api, name)
                if leader is None:
                    await queue.wait()
                    continue
                if sent is None or (sent.key, sent.revision) != (leader.key, leader.revision):
                    await self._send_leader(stream, leader)
                sent = await self._send_proclaimed(stream, queue, leader)
        finally:
            queue.forget(watch)

    async def _send_proclaimed(self, stream: Stream, queue: WatchQueue, sent: Item | Version) -> Item | Version:
        """Send each new value of the leader's key, and return the last one sent.

        Ends when the key is deleted or the observer falls behind.
        """
        while True:
            await queue.wait()
            if queue.behind:
                return sent
            for version in chain(*queue.take().values()):
                if version.key != sent.key or version.revision < sent.revision:
                    continue
                if not version.version:  # possibly deleted by the transaction that put it
                    return sent
                if version.revision > sent.revision:
                    await self._api.query_time.wait()  # thousands of observers may be sending too
                    await self._send_leader(stream, sent := version)

    async def _send_leader(self, stream: Stream, leader: Item | Version) -> None:
        await stream.write(pb.LeaderResponse(header=self._api.header(), kv=key_value(leader)).SerializeToString())


def _leader_in(request: pb.ProclaimRequest | pb.ResignRequest) -> pb.LeaderKey:
    if not request.HasField("leader"):
        raise Refused(*_NO_KEY)
    if not request.leader.key:
        raise Refused(*errors.KEY_MISSING)
    return request.leader


# -- The wait queue --------------------------------------------------------------------------------


def _check_reader(api: Backend, call: CallContext, name: bytes) -> None:
    """Raise `Refused` unless the caller may read the keys below `name`."""
    prefix = name + b"/"
    api.guard.check_range(call, prefix, end_of(prefix))


async def _enqueue(
    api: Backend, call: CallContext, name: bytes, lease: int, value: bytes | None = None
) -> tuple[bytes, int, int]:
    """Enqueue a key under `name`; return it, its creation revision and lease. Raises `Refused`."""
    api.gate.admit()
    has_lease, lease = bool(lease), lease or new_lease_id()
    key = waiter_key(name, lease)
    transaction = enqueue_transaction(key, value or b"", lease)
    _check_reader(api, call, name)
    api.guard.check(call, transaction)
    if not has_lease:
        await api.execute(Grant(lease, TTL_SECONDS), adds_data=True)
    answer = await api.execute(transaction, adds_data=True)
    decided = answer.result
    assert isinstance(decided, Decided)
    if decided.succeeded:
        return key, answer.revision, lease
    (found,) = decided.results
    assert isinstance(found, Found)
    (item,) = found.items
    if value is not None and item.value != value:
        try:
            await api.execute(Put(key, value, lease), adds_data=True)
        except CommandFailed:  # a candidate that is refused must not stay in the queue
            await api.execute(Delete(key))
            raise
    return key, item.created, lease


async def _until_first(api: Backend, name: bytes, key: bytes, created: int) -> None:
    """Wait until every key under `name` that is older than `created` is gone.

    If the caller cancels, or this node can no longer serve it, `key` is deleted.
    """
    try:
        async with api.gate.guard():
            await api.read()
            while created > 1 and (before := await _first_below(api, name, Order.DESCENDING, created - 1)):
                await _until_gone(api, before)
                await api.read()
    except BaseException as error:
        leaving = api.later(api.execute(Delete(key)))
        if isinstance(error, ReplogError):  # a late deletion could remove the key of the caller's retry
            await asyncio.wait([leaving], timeout=_LEAVE_SECONDS_MAX)
        raise


async def _first_below(api: Backend, name: bytes, order: Order = Order.ASCENDING, created_max: int = 0) -> Item | None:
    """The oldest or the newest key below `name`, as of the beginning of this call."""
    prefix = name + b"/"
    wanted = Range(key=prefix, end=end_of(prefix), limit=1, order=order, field=Field.CREATED, created_max=created_max)
    found = await api.query_time.finish(gathered(api.store.read(wanted)))
    return found.items[0] if found.items else None


async def _until_gone(api: Backend, version: Item) -> None:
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
