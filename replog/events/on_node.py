"""`EventsOnNode`: the event log's routes, warnings and erasure on a node."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final, Protocol

from msgspec.msgpack import Decoder

from replog.events import protocol
from replog.events.requests import check_name, outcome_of
from replog.events.routes import route_of
from replog.service import Request, Route, ServiceContext
from replog.service.built_in import BuiltInService
from replog.types import Index

_STATUS: Final = Decoder(protocol.ErasureStatus)


class ServedLog(Protocol):
    """What this module needs of `replog.events.service.EventLogService`."""

    def query(self, request: bytes) -> bytes: ...

    def _replog_conditions(self) -> dict[str, str]: ...


class EventsOnNode(BuiltInService):
    def __init__(self, context: ServiceContext, log: ServedLog) -> None:
        super().__init__(context)
        self._log = log
        self.eraser = _StreamEraser(context, log)

    def routes(self) -> dict[str, Callable[[Request], Route]]:
        return {"events": route_of}

    def conditions(self) -> dict[str, str]:
        return self._log._replog_conditions()


class _StreamEraser:
    """See `replog.service.built_in.Eraser`."""

    def __init__(self, context: ServiceContext, log: ServedLog) -> None:
        self._context, self._log = context, log

    async def begin(self, names: Sequence[str]) -> int:
        for stream in names:
            check_name("stream", stream)
        for stream in names:
            await self._propose(protocol.DeleteStream(stream, None, None))
        return int(await self._propose(protocol.Erase()))

    def progress(self, number: int) -> tuple[Index, str]:
        response = self._log.query(protocol.pack(protocol.GetErasure(number)))
        status: protocol.ErasureStatus = protocol.result_of(response, _STATUS)
        return status.completed_index, status.problem

    async def advance_log(self) -> None:
        await self._propose(protocol.Append([], {}, None))

    async def _propose(self, command: protocol.Command) -> Any:
        return await outcome_of(self._context.propose(protocol.pack(command)))
