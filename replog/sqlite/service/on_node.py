"""`SQLOnNode`: the SQL service's roles, warnings and drain on a node."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from replog.service import ClientRole, ServiceContext
from replog.service.built_in import BuiltInService
from replog.sqlite import protocol
from replog.sqlite.service.activity import lock_warning
from replog.sqlite.service.dispatcher import Dispatcher

_IDLE_SECONDS: Final = 8.0
"""A drain does not wait for a cursor that has been idle for this long."""


class SQLOnNode(BuiltInService):
    def __init__(self, context: ServiceContext, dispatcher: Callable[[], Dispatcher | None]) -> None:
        """`dispatcher` returns None while the database is closed."""
        super().__init__(context)
        self._dispatcher = dispatcher

    def command_role(self, command: bytes) -> ClientRole:
        return ClientRole.ADMIN if protocol.killed_by(command) else ClientRole.WRITER

    def describe_command(self, command: bytes) -> tuple[str, str]:
        return "Kill", protocol.killed_by(command)

    def conditions(self) -> dict[str, str]:
        dispatcher = self._dispatcher()
        return {"sql_lock_held": lock_warning(dispatcher.writers.lock.activities(())) if dispatcher else ""}

    async def drain(self) -> None:
        """Keep serving the reads that began here, while another node serves everything else."""
        node, clock = self.context, asyncio.get_running_loop().time
        tick_seconds, leader_seen_at = node.cluster.tick_ms / 1000, clock()
        while (dispatcher := self._dispatcher()) and dispatcher.drain(_IDLE_SECONDS):
            if node.has_leader:
                leader_seen_at = clock()
            if node.is_leader or clock() - leader_seen_at > node.cluster.election_timeout_ticks_max * tick_seconds:
                return  # waiting would prolong an outage
            await asyncio.sleep(tick_seconds)

    def continues_read(self, request: bytes) -> bool:
        return (dispatcher := self._dispatcher()) is not None and dispatcher.reads.is_continued_by(request)
