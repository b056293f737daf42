"""Stores the aggregates of the `eventsourcing` package in replog's event log.

    with replog.blocking.ReplogClient(addresses) as client:  # of `replog up events`
        recorder = EventLogRecorder(replog.blocking.EventLog(client))

Each aggregate is a stream, and a notification's id is its record's position. Give each application
its own cluster, since it takes the whole log as its notifications, and leave retention unlimited.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Iterable, Iterator, Sequence
from itertools import dropwhile, islice, takewhile
from typing import Any
from uuid import UUID

from eventsourcing.persistence import (
    AggregateRecorder,
    IntegrityError,
    Notification,
    ProcessRecorder,
    StoredEvent,
    Subscription,
    Tracking,
)

from replog.blocking import EventLog
from replog.events import Record, VersionConflict

EVENTS, TRACKING = "aggregate/", "tracking/"


class EventLogAggregateRecorder(AggregateRecorder):
    """A record is a line of JSON that begins with the library's own number, and then the state."""

    def __init__(self, log: EventLog) -> None:
        self.log = log

    def insert_events(self, stored_events: Sequence[StoredEvent], **kwargs: Any) -> Sequence[int] | None:
        self._insert(stored_events, kwargs.get("tracking"))
        return None

    def _insert(self, stored_events: Sequence[StoredEvent], tracking: Tracking | None) -> list[int]:
        rows: list[tuple[str, list[Any], bytes]] = [
            (f"{EVENTS}{e.originator_id}", [e.originator_version, e.topic, isinstance(e.originator_id, UUID)], e.state)
            for e in stored_events
        ]
        if tracking is not None:
            rows.append((TRACKING + tracking.application_name, [tracking.notification_id], b""))
        # The library's numbers may begin at 0 and have gaps, so they are not the streams' versions.
        # They must rise, and the expected versions make sure that nothing comes in between.
        versions: dict[str, int] = {}
        numbers: dict[str, int | None] = {}
        for stream, (number, *_), _ in rows:
            if stream not in versions:
                versions[stream], numbers[stream] = self._last(stream)
            if (last := numbers[stream]) is not None and number <= last:
                raise IntegrityError(f"{stream} already has {last}")
            numbers[stream] = number
        records = [(stream, json.dumps(header).encode() + b"\n" + state) for stream, header, state in rows]
        try:
            return list(self.log.append_batch(records, expected_versions=versions)[: len(stored_events)])
        except VersionConflict as conflict:
            raise IntegrityError(str(conflict)) from conflict

    def _last(self, stream: str) -> tuple[int, int | None]:
        """The version of a stream, and the library's number in its last record."""
        for record in self.log.read(stream, backwards=True, limit=1):
            return record.version, json.loads(record.data.partition(b"\n")[0])[0]
        return 0, None

    def select_events(
        self,
        originator_id: UUID | str,
        *,
        gt: int | None = None,
        lte: int | None = None,
        desc: bool = False,
        limit: int | None = None,
    ) -> Sequence[StoredEvent]:
        def is_wanted(event: StoredEvent) -> bool:
            return (gt is None or event.originator_version > gt) and (lte is None or event.originator_version <= lte)

        events = notifications(self.log.read(f"{EVENTS}{originator_id}", backwards=desc))
        wanted = takewhile(is_wanted, dropwhile(lambda event: not is_wanted(event), events))
        return [StoredEvent(e.originator_id, e.originator_version, e.topic, e.state) for e in islice(wanted, limit)]


class EventLogRecorder(EventLogAggregateRecorder, ProcessRecorder):
    """Adds notifications, and the tracking of those that come from other applications."""

    def insert_events(self, stored_events: Sequence[StoredEvent], **kwargs: Any) -> Sequence[int] | None:
        return self._insert(stored_events, kwargs.get("tracking"))

    def select_notifications(
        self,
        start: int | None,
        limit: int,
        stop: int | None = None,
        topics: Sequence[str] = (),
        *,
        inclusive_of_start: bool = True,
    ) -> Sequence[Notification]:
        first = 1 if start is None else start + (not inclusive_of_start)
        found: list[Notification] = []
        last = min(self.log.info().last_position, sys.maxsize if stop is None else stop)
        while first <= last and len(found) < limit:
            records = list(self.log.read(start=first, limit=min(limit, last - first + 1)))
            found += notifications(records, topics)
            first = records[-1].position + 1
        return [each for each in found if each.id <= last][:limit]

    def max_notification_id(self) -> int | None:
        return next((each.id for each in notifications(self.log.read(backwards=True))), None)

    def subscribe(self, gt: int | None = None, topics: Sequence[str] = ()) -> Subscription[Any]:
        return EventLogSubscription(self, gt, topics)

    def insert_tracking(self, tracking: Tracking) -> None:
        self._insert([], tracking)

    def max_tracking_id(self, application_name: str) -> int | None:
        return self._last(TRACKING + application_name)[1]


class EventLogSubscription(Subscription[EventLogRecorder]):
    def __init__(self, recorder: EventLogRecorder, gt: int | None, topics: Sequence[str]) -> None:
        super().__init__(recorder, gt, topics)
        self._notifications = notifications(self._records({"start": (gt or 0) + 1}), topics)

    def _records(self, beginning: dict[str, Any]) -> Iterator[Record]:
        while not self._has_been_stopped:  # another thread may call `stop`
            for record in self._recorder.log.subscribe(**beginning, idle_timeout=0.5):
                beginning = {"after": record.cursor}
                yield record

    def __next__(self) -> Notification:
        if self._has_been_stopped:
            raise StopIteration
        return next(self._notifications)


def notifications(records: Iterable[Record], topics: Sequence[str] = ()) -> Iterator[Notification]:
    for record in records:
        if record.stream.startswith(EVENTS):
            header, _, state = record.data.partition(b"\n")
            version, topic, is_uuid = json.loads(header)
            name = record.stream.removeprefix(EVENTS)
            if not topics or topic in topics:
                yield Notification(UUID(name) if is_uuid else name, version, topic, state, record.position)
