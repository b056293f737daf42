"""`EventsOnNode`: the event log's routes, warnings and erasure on a node."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final, Protocol

from msgspec.msgpack import Decoder

from replog.events import protocol
from replog.events.pool import Pool
from replog.events.pools import Loss
from replog.events.requests import check_name, outcome_of
from replog.events.routes import route_of
from replog.service import Request, Route, ServiceContext
from replog.service.built_in import BuiltInService
from replog.types import Index

_STATUS: Final = Decoder(protocol.ErasureStatus)


class ServedLog(Protocol):
    """What this module needs of `replog.events.service.EventLogService`."""

    def query(self, request: bytes) -> bytes: ...

    def _replog_pools(self) -> Mapping[str, Pool]: ...

    def _replog_survey(self) -> Mapping[str, Loss]: ...

    def _replog_letter_streams(self) -> list[str]: ...


class EventsOnNode(BuiltInService):
    def __init__(self, context: ServiceContext, log: ServedLog) -> None:
        super().__init__(context)
        self._log = log
        self.eraser = _StreamEraser(context, log)

    def routes(self) -> dict[str, Callable[[Request], Route]]:
        return {"events": route_of}

    def conditions(self) -> dict[str, str]:
        pools = sorted(self._log._replog_pools().items())
        dead = _listed(f"{name!r} has {count}" for name, pool in pools if (count := pool.setbacks.letter_count))
        lost = _listed(
            f"{name!r} has lost {'up to ' if loss.is_upper_bound else ''}{loss.records}"
            f"{' and cannot continue' if loss.stops_workers else ''}"
            for name, loss in sorted(self._log._replog_survey().items())
        )
        return {
            "event_dead_letters": dead
            and f"shared consumers have dead letters ({dead}); fix the cause, and run `replog events redeliver NAME`."
            " If you have appended them again or handled them otherwise, that would repeat their work:"
            " run `replog events discard-dead-letters NAME` instead",
            "event_records_expired": lost
            and f"retention has removed unfinished records of consumers ({lost}); raise the retention, or"
            " delete a consumer that is no longer used."
            " `replog events reset-consumer NAME --keep-commits` accepts the loss",
        }


def _listed(items: Iterable[str]) -> str:
    return f"{', '.join(items):.500}"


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

    def remaining_copies(self) -> list[str]:
        if not (streams := _listed(map(repr, self._log._replog_letter_streams()))):
            return []
        return [f"The dead-letter streams {streams} may still hold copies of them. To remove those, erase these too."]

    async def advance_log(self) -> None:
        await self._propose(protocol.Append([], {}, None))

    async def _propose(self, command: protocol.Command) -> Any:
        return await outcome_of(self._context.propose(protocol.pack(command)))
