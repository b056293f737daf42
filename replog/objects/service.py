"""`ObjectService`: the routes and waiting queries of replicated objects on a node.

It also tracks whether this node's commands are announced (`replog.objects.evolution.versions`),
which calls must wait for.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping

from replog.errors import NodeStopped, QueryFailed
from replog.objects.lock_routes import LockRoutes
from replog.objects.routes import ObjectRoutes
from replog.objects.served import ServedObjects
from replog.objects.waiters import ObjectWaiters
from replog.objects.watch_protocol import MARKER
from replog.objects.watchers import Watchers
from replog.service import Request, Route, ServiceContext
from replog.service.built_in import BuiltInService
from replog.service.deadlines import within
from replog.service.hosted_objects import HostedObjects
from replog.service.query_deadline import QueryOverdue
from replog.text.loggers import named_logger

logger = named_logger("replog")


class ObjectService(BuiltInService, HostedObjects):
    machine: ServedObjects

    def __init__(self, context: ServiceContext, machine: ServedObjects) -> None:
        super().__init__(context)
        self.machine = machine
        self._is_announced = False
        self._may_call = asyncio.Event()
        """Set once the commands are announced, and while the node would refuse a call anyway."""
        self.waiters = ObjectWaiters(self.context, machine)
        self._watchers = Watchers(self.context, machine)
        self._locks = LockRoutes(self.context, machine)
        machine.changed = self._on_change
        self.hold_query = self._hold_until_due
        if not self.context.cluster.state_digest_entries:  # otherwise no caller has seen those values
            machine._replog_on_reset = self._log_reset

    def routes(self) -> dict[str, Callable[[Request], Route]]:
        return {"objects": ObjectRoutes(self.context, self.machine), "locks": self._locks}

    def page_figures(self) -> Mapping[str, object]:
        return self._locks.summary() if self.context.gate.refusal() is None else {}

    def connect(self) -> None:
        self.context.call_on_tick(self._follow_node)  # a snapshot can bring the announcement too
        self.machine.announced = self._check_after_turn
        self._follow_node()

    def feed_names(self) -> set[str] | None:
        versions = self.machine.versions
        return self.machine.hosted.keys() | versions.objects() if versions.admitted else None

    async def until_announced(self, timeout: float | None, *, waits: bool) -> bool:
        if waits and not self._is_announced:
            await within(timeout, self._may_call.wait(), reads=True)
        return self._is_announced

    async def wait_for(self, seconds: float, request: bytes) -> object:
        return await self.waiters.wait_for(seconds, request)

    def _on_change(self) -> None:
        self.waiters.poll()
        self._watchers.check_objects()

    async def _hold_until_due(self, request: bytes, seconds: float) -> bytes:
        try:
            await (self._watchers.hold if request[:1] == MARKER else self.waiters.wait_for)(seconds, request)
        except NodeStopped:
            raise
        except QueryOverdue as overdue:  # a client repeats a poll that has merely timed out
            raise QueryFailed(TimeoutError.__name__, str(overdue)) from None
        except Exception:  # noqa: BLE001 - the query has failed, and will fail again when it is answered
            return request
        return request

    def _log_reset(self, path: str) -> None:
        logger.warning(
            "%s: the new schema resets what commands have stored in %s, because state_digest_entries is 0. To keep such"
            " values in later deployments, raise that setting, or pause writes until every member is upgraded",
            self.context.node_id,
            path,
        )

    def _check_after_turn(self) -> None:
        """A replay may pass an outdated announcement."""
        if not self._may_call.is_set():
            asyncio.get_running_loop().call_soon(self._follow_node)

    def _follow_node(self) -> None:
        self._watchers.check_node()
        self._is_announced = self._is_announced or self.machine.is_announced(self.context.node_id)
        if isinstance(refusal := self.context.gate.refusal(), NodeStopped):
            self.waiters.end_waiting(refusal)
        if self._is_announced or self.context.is_blocked or isinstance(refusal, NodeStopped):
            self._may_call.set()
        else:
            self._may_call.clear()
