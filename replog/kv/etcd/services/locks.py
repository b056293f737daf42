"""etcd's Lock service."""

from __future__ import annotations

from replog.kv.commands import Delete
from replog.kv.etcd import errors
from replog.kv.etcd.backend import Backend
from replog.kv.etcd.methods import Call, Method
from replog.kv.etcd.queue import line_up, until_first
from replog.net import streams
from replog.net.streams import Refused
from replog.rpc.etcd import api_pb2 as pb
from replog.security.identity import Role


class LockService:
    def __init__(self, api: Backend) -> None:
        self._api = api

    def methods(self) -> list[Method]:
        return [
            Method("Lock/Lock", "lock/lock", pb.LockRequest, Role.WRITER, self.lock, waits=True),
            Method("Lock/Unlock", "lock/unlock", pb.UnlockRequest, Role.WRITER, self.unlock),
        ]

    async def lock(self, request: pb.LockRequest, call: Call) -> pb.LockResponse:
        """Wait for the lock. A caller that cancels is removed from the queue."""
        api = self._api
        key, created, _ = await line_up(api, call, request.name, request.lease)
        await until_first(api, request.name, key, created)
        if api.store.versions.live(key) is None:
            raise Refused(streams.UNKNOWN, "mutex: session is expired")
        return pb.LockResponse(header=api.header(), key=key)

    async def unlock(self, request: pb.UnlockRequest, call: Call) -> pb.UnlockResponse:
        if not request.key:
            raise Refused(*errors.KEY_MISSING)
        delete = Delete(request.key)
        self._api.guard.check(call, delete)
        answer = await self._api.ask(delete)
        return pb.UnlockResponse(header=self._api.header(answer.revision))
