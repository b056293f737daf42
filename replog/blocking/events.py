"""The event log for threads. It runs `replog.events` on the loop of a blocking client or node."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime
from functools import partial
from types import TracebackType
from typing import Self

from replog import events
from replog.blocking.access import BlockingAccess
from replog.blocking.wrappers import Proxy, blocking, proxying
from replog.events import Record
from replog.events.backoffs import Backoffs
from replog.events.reader import Reader, Subscriber, first_read
from replog.types import Consistency
from replog.validation.arguments import WrongArgument


class Consumer(Proxy[events.Consumer]):
    """A named consumer for a thread. See `replog.events.Consumer`.

    ::

        with log.consumer("mailer", "orders") as consumer:
            for record in consumer:
                send_mail(record.data)
                consumer.commit(record)
    """

    @property
    def name(self) -> str:
        """The name under which the cluster keeps the position."""
        return self._inner.name

    commit = blocking(events.Consumer.commit)
    attempt = blocking(events.Consumer.attempt)
    retry = blocking(events.Consumer.retry)

    @contextmanager
    def working_on(self, record: Record) -> Iterator[None]:
        """Keep the claim on `record` for a block. See `replog.events.Consumer.working_on`."""
        end = self._loop_thread.run(partial(self._inner._replog_begin_work, record, threading.current_thread()))
        try:
            yield
        except BaseException as error:
            self._loop_thread.run(partial(end, error))
            raise
        self._loop_thread.run(partial(end, None))

    def __enter__(self) -> Self:
        try:
            self._loop_thread.run(self._inner.__aenter__)
        except KeyboardInterrupt:  # it may race with the grant, which would then be renewed forever
            self._loop_thread.run_later(lambda: self._inner.__aexit__(None, None, None))
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._loop_thread.run_to_end(lambda: self._inner.__aexit__(kind, error, trace))

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Record:
        if (record := self._loop_thread.run(partial(self._inner._replog_next, threading.current_thread()))) is None:
            raise StopIteration
        return record


class EventLog(Proxy[events.EventLog]):
    """A thread-safe, blocking `replog.events.EventLog`, with the same methods and errors."""

    def __init__(self, access: BlockingAccess) -> None:
        """`access` is a `replog.blocking.ReplogClient` or `Node`, which the caller closes."""
        if not isinstance(access, BlockingAccess):
            raise WrongArgument("access", access, "a blocking client or node; asyncio uses replog.events.EventLog")
        super().__init__(access, events.EventLog(access._inner))  # type: ignore[arg-type]

    append = blocking(events.EventLog.append)
    append_batch = blocking(events.EventLog.append_batch)
    delete_stream = blocking(events.EventLog.delete_stream)
    record_at = blocking(events.EventLog.record_at)
    version = blocking(events.EventLog.version)
    info = blocking(events.EventLog.info)
    consumer = proxying(events.EventLog.consumer, lambda: Consumer)
    consumers = blocking(events.EventLog.consumers)
    reset_consumer = blocking(events.EventLog.reset_consumer)
    redeliver_dead_letters = blocking(events.EventLog.redeliver_dead_letters)
    discard_dead_letters = blocking(events.EventLog.discard_dead_letters)
    retry_now = blocking(events.EventLog.retry_now)
    delete_consumer = blocking(events.EventLog.delete_consumer)
    set_retention = blocking(events.EventLog.set_retention)

    def read(
        self,
        stream: str | None = None,
        *,
        prefix: str = "",
        start: int | None = None,
        after: str | None = None,
        since: datetime | None = None,
        backwards: bool = False,
        limit: int | None = None,
        consistency: Consistency = "linearizable",
    ) -> Iterator[Record]:
        """Iterate over the records of `stream` or of the log. See `replog.events.EventLog.read`."""
        read = first_read(stream, start, after, since, backwards=backwards, limit=limit, prefix=prefix)
        return self._records(Reader(self._inner._replog_gate.access, read, consistency))

    def subscribe(
        self,
        stream: str | None = None,
        *,
        prefix: str = "",
        start: int | None = None,
        after: str | None = None,
        since: datetime | None = None,
        idle_timeout: float | None = None,
    ) -> Iterator[Record]:
        """Like `read`, but block for new records. See `replog.events.EventLog.subscribe`."""
        return self._records(
            Subscriber(
                self._inner._replog_gate.access, first_read(stream, start, after, since, prefix=prefix), idle_timeout
            )
        )

    def _records(self, reader: Reader) -> Iterator[Record]:
        while page := self._loop_thread.run(reader.next_page):
            yield from page

    def in_backoff(self, name: str) -> Iterator[tuple[Record, int, datetime]]:
        """Iterate over a consumer's records in backoff. See `replog.events.EventLog.in_backoff`."""
        backoffs = Backoffs(self._inner._replog_gate.access, name)
        while (item := self._loop_thread.run(backoffs.next)) is not None:
            yield item

    def streams(self, prefix: str = "") -> Iterator[tuple[str, int]]:
        """Iterate over the name and version of each stream that begins with `prefix`, by name."""
        page = self._streams(prefix, "")
        while page:
            yield from page
            page = self._streams(prefix, page[-1][0])

    _streams = blocking(events.EventLog._streams)
