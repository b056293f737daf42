"""etcd's Election service."""

from __future__ import annotations

from itertools import chain

from google.protobuf.message import DecodeError

from replog.kv.commands import Answer, Compare, Decided, Delete, Field, Item, Put, Relation, Transaction, end_of
from replog.kv.etcd import errors
from replog.kv.etcd.backend import Backend
from replog.kv.etcd.convert import key_value
from replog.kv.etcd.methods import Call, Method, next_message
from replog.kv.etcd.queue import check_reader, first_below, line_up, until_first
from replog.kv.versions import Version
from replog.kv.watch import WatchQueue
from replog.net import streams
from replog.net.streams import Refused, Stream
from replog.rpc.etcd import api_pb2 as pb
from replog.security.identity import Role

_NO_LEADER = streams.UNKNOWN, "election: no leader"
_NOT_LEADER = streams.UNKNOWN, "election: not leader"
_NO_KEY = streams.UNKNOWN, '"leader" field must be provided'


class ElectionService:
    def __init__(self, api: Backend) -> None:
        self._api = api

    def methods(self) -> list[Method]:
        reader, writer = Role.READER, Role.WRITER
        return [
            Method("Election/Campaign", "election/campaign", pb.CampaignRequest, writer, self.campaign, waits=True),
            Method("Election/Proclaim", "election/proclaim", pb.ProclaimRequest, writer, self.proclaim),
            Method("Election/Leader", "election/leader", pb.LeaderRequest, reader, self.leader),
            Method("Election/Observe", "election/observe", pb.LeaderRequest, reader, converse=self.observe),
            Method("Election/Resign", "election/resign", pb.ResignRequest, writer, self.resign),
        ]

    async def campaign(self, request: pb.CampaignRequest, call: Call) -> pb.CampaignResponse:
        """Wait until the caller leads. A caller that cancels is removed from the queue."""
        api = self._api
        key, created, lease = await line_up(api, call, request.name, request.lease, request.value)
        await until_first(api, request.name, key, created)
        if api.store.versions.live(key) is None:  # its lease has ended while it waited
            raise Refused(*_NOT_LEADER)
        leader = pb.LeaderKey(name=request.name, key=key, rev=created, lease=lease)
        return pb.CampaignResponse(header=api.header(), leader=leader)

    async def proclaim(self, request: pb.ProclaimRequest, call: Call) -> pb.ProclaimResponse:
        """Without a lease in the request the key keeps its own, so that it still expires."""
        leader = _leader_in(request)
        lease = None if leader.rev and not leader.lease else leader.lease
        answer = await self._if_leader(call, leader, Put(leader.key, request.value, lease))
        assert isinstance(answer.result, Decided)
        if not answer.result.succeeded:
            raise Refused(*_NOT_LEADER)
        return pb.ProclaimResponse(header=self._api.header(answer.revision))

    async def resign(self, request: pb.ResignRequest, call: Call) -> pb.ResignResponse:
        leader = _leader_in(request)
        answer = await self._if_leader(call, leader, Delete(leader.key))
        return pb.ResignResponse(header=self._api.header(answer.revision))

    async def _if_leader(self, call: Call, leader: pb.LeaderKey, write: Put | Delete) -> Answer:
        is_same = Compare(leader.key, Relation.EQUAL, Field.CREATED, leader.rev)
        transaction = Transaction([is_same], [write])
        self._api.guard.check(call, transaction)
        return await self._api.ask(transaction, needs_room=isinstance(write, Put))

    async def leader(self, request: pb.LeaderRequest, call: Call) -> pb.LeaderResponse:
        await self._api.read()
        check_reader(self._api, call, request.name)
        header, found = self._api.header(), await first_below(self._api, request.name)
        if found is None:
            raise Refused(*_NO_LEADER)
        return pb.LeaderResponse(header=header, kv=key_value(found))

    async def observe(self, stream: Stream, call: Call) -> None:
        """Stream the leader and its proclaimed values until the client disconnects."""
        api = self._api
        try:
            name = pb.LeaderRequest.FromString(await next_message(stream, api.options) or b"").name
        except DecodeError:
            raise Refused(streams.INVALID_ARGUMENT, "the request does not parse") from None
        await api.read()
        check_reader(api, call, name)
        queue, prefix = WatchQueue(api.hub, call.client), name + b"/"
        watch = queue.watch(prefix, end_of(prefix), 0)
        told: Item | Version | None = None
        try:
            while True:
                queue.skip()
                leader = await first_below(api, name)
                if leader is None:
                    await queue.wait()
                    continue
                if told is None or (told.key, told.revision) != (leader.key, leader.revision):
                    await self._tell(stream, leader)
                told = await self._send_proclaimed(stream, queue, leader)
        finally:
            queue.forget(watch)

    async def _send_proclaimed(self, stream: Stream, queue: WatchQueue, told: Item | Version) -> Item | Version:
        """Send each new value of the leader's key, and return the last one sent.

        Ends when the key is deleted or the observer falls behind.
        """
        while True:
            await queue.wait()
            if queue.behind:
                return told
            for version in chain(*queue.take().values()):
                if version.key != told.key or version.revision < told.revision:
                    continue
                if not version.version:  # possibly deleted by the transaction that put it
                    return told
                if version.revision > told.revision:
                    await self._api.query_time.wait()  # thousands of observers may be sending too
                    await self._tell(stream, told := version)

    async def _tell(self, stream: Stream, leader: Item | Version) -> None:
        await stream.write(pb.LeaderResponse(header=self._api.header(), kv=key_value(leader)).SerializeToString())


def _leader_in(request: pb.ProclaimRequest | pb.ResignRequest) -> pb.LeaderKey:
    if not request.HasField("leader"):
        raise Refused(*_NO_KEY)
    if not request.leader.key:
        raise Refused(*errors.KEY_MISSING)
    return request.leader
