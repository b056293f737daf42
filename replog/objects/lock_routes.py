"""The routes with which an operator sees and breaks locks.

GET  /v1/locks          the locks and elections with their contenders, and the depths of the queues
POST /v1/locks/evict    end one hold
"""

from __future__ import annotations

from heapq import nsmallest
from typing import Any, cast

import msgspec

from replog.errors import UnknownCall, UpgradePending
from replog.objects.caller import Caller
from replog.objects.recipes.lease import locks_stub
from replog.objects.recipes.locks import LOCKS_NAME, VOID, Contender, Locks, WaitQueue
from replog.objects.recipes.queue import Queue
from replog.objects.routes import until_current
from replog.objects.served import ServedObjects
from replog.security.audit import describe_target
from replog.service import ClientRole, HttpError, Request, Route
from replog.service.built_in import BuiltInContext
from replog.service.http import wrong_argument


class LockRoutes:
    def __init__(self, context: BuiltInContext, machine: ServedObjects) -> None:
        self._context = context
        self._machine = machine

    def __call__(self, request: Request) -> Route:
        match request.segments:
            case []:
                return Route(
                    operation="list", role=ClientRole.READER, run=self._list, methods=("GET",), parameters=("limit",)
                )
            case ["evict"]:
                target = describe_target([("lock", request.parameters.get("name", ""))])
                parameters = ("name", "token", "now")
                return Route(
                    operation="evict", role=ClientRole.ADMIN, run=self._evict, parameters=parameters, target=target
                )
        raise UnknownCall("no such path; use /v1/locks or /v1/locks/evict")

    def summary(self) -> dict[str, Any]:
        """The figures of the status page. They name no lock, since a monitor may see them."""
        queues = self._locks.queues
        return {
            "locks": len(queues),
            "contenders": sum([len(each.places) for each in queues.values()]),
            "queues": self._queues(),
        }

    @property
    def _locks(self) -> Locks:
        return cast("Locks", self._machine.hosted[LOCKS_NAME].instance)

    def _queues(self) -> list[dict[str, Any]]:
        return [
            {
                "name": each.name,
                "ready": len(queue.ready),
                "running": len(queue.ends),
                "delayed": len(queue.rests),
                "failed": len(queue.set_aside),
            }
            for each in self._machine.own_hosted
            if isinstance(queue := each.instance, Queue)
        ]

    async def _list(self, request: Request) -> bytes:
        limit = _number_in(request, "limit")
        await until_current(self._context, request)
        locks = self._locks
        names = sorted(locks.queues) if limit is None else nsmallest(limit, locks.queues)
        listed = [_describe_lock(name, locks.queues[name], locks.time) for name in names]
        return msgspec.json.encode({"locks": listed, "queues": self._queues()})

    async def _evict(self, request: Request) -> bytes:
        name, token = request.parameters.get("name"), _number_in(request, "token")
        if name is None:
            raise wrong_argument("name", "the URL must name the lock")
        if (now := request.parameters.get("now", "false")) not in ("true", "false"):
            raise wrong_argument("now", "expected true or false")
        await until_current(self._context, request)
        if now == "false" and not self._machine._replog_rules.revokes_holds:
            raise HttpError(409, UpgradePending.__name__, "until every member is upgraded, an eviction needs --now")
        locks = self._locks
        owner, holder = _holder_of(name, locks.queues.get(name), token)
        described = _describe_holder(owner, holder, locks.time)
        command = locks_stub().leave if now == "true" else locks_stub().revoke
        await Caller(self._context.requests, timeout=request.timeout).call(command, name, owner.removeprefix(VOID))
        return msgspec.json.encode({"evicted": described})


def _number_in(request: Request, name: str) -> int | None:
    text = request.parameters.get(name)
    if text is not None and not (text.isascii() and text.isdecimal() and len(text) <= 20):
        raise wrong_argument(name, "expected a whole number")
    return None if text is None else int(text)


def _holder_of(name: str, queue: WaitQueue | None, token: int | None) -> tuple[str, Contender]:
    """Return the owner and the place of the holder with `token`, or else of the only one."""
    places = queue.places.items() if queue is not None else ()
    holders = [(owner, each) for owner, each in places if each.token and token in (None, each.token)]
    if not holders:
        which = "no holder" if token is None else f"no holder with the token {token}"
        raise HttpError(409, "NotHeld", f"the lock {name!r:.100} has {which}")
    if len(holders) > 1:
        raise wrong_argument("token", f"the lock has {len(holders)} holders, so name the token of one")
    return holders[0]


def _describe_lock(name: str, queue: WaitQueue, time: int) -> dict[str, Any]:
    return {
        "name": name,
        "limit": queue.limit,
        "holders": [_describe_holder(owner, each, time) for owner, each in queue.places.items() if each.token],
        "waiters": [each.identifier for each in queue.places.values() if not each.token],
    }


def _describe_holder(owner: str, holder: Contender, time: int) -> dict[str, Any]:
    return {
        "identifier": holder.identifier,
        "token": holder.token,
        "is_reader": holder.is_reader,
        "is_revoked": owner.startswith(VOID),
        "expires_in_seconds": max(0, holder.until - time) / 1000,
    }
