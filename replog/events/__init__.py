"""The event log: append records, read them back and subscribe, with no state machine to write.

Nodes host an `EventLogService`, as `replog up events` does. Programs use an `EventLog`::

    async with replog.ReplogClient(addresses) as client:
        log = EventLog(client)
        await log.append("orders", b"one teapot")
        async for record in log.subscribe("orders"):
            print(record.position, record.data)

`replog.blocking.EventLog` is the same for threads. The service is an ordinary `DiskStateMachine`,
and can serve as a model for yours: begin with `replog.events.service`.
"""

from typing import TYPE_CHECKING

from replog._exports import lazy
from replog.errors import AlreadyCommitted, IdConflict, PositionUnknown, RecordsRemoved, VersionConflict
from replog.events.client import EventLog
from replog.events.consumer import Consumer
from replog.events.values import ConsumerInfo, LogInfo, NewRecord, Record

if TYPE_CHECKING:
    from replog.events.service import EventLogService
else:
    __getattr__, __dir__ = lazy(__name__, {"service": ["EventLogService"]})  # a client needs no storage

__all__ = [
    "AlreadyCommitted",
    "Consumer",
    "ConsumerInfo",
    "EventLog",
    "EventLogService",
    "IdConflict",
    "LogInfo",
    "NewRecord",
    "PositionUnknown",
    "Record",
    "RecordsRemoved",
    "VersionConflict",
]
