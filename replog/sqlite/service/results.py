"""Serves the further pages of large results, and frees those whose clients have gone."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

from replog.sqlite import protocol
from replog.sqlite.memory import SpareMemory
from replog.sqlite.protocol import SQLReply, Status
from replog.sqlite.service.jobs import JOBS_MAX, Job, encoded
from replog.sqlite.service.spools import Spools
from replog.sqlite.service.streams import ResultStream


class Results:
    """All public methods run on the event loop."""

    def __init__(self, memory: SpareMemory) -> None:
        self.spools = Spools(lambda: memory.measured(0).available_bytes)
        self._streams: dict[bytes, ResultStream] = {}
        self._files = ThreadPoolExecutor(1, "replog-sql-fetch")
        self._waiters = ThreadPoolExecutor(JOBS_MAX, "replog-sql-stream")
        """The fetch of a stream needs its own thread, since it waits for its page."""

    def new_stream(self) -> ResultStream:
        return ResultStream(self.spools, self._streams.__setitem__)

    def fetch_at_once(self, query: protocol.Fetch) -> SQLReply | None:
        """Do the part of a `Fetch` that needs no file. None leaves the reply to a job."""
        stream = self._streams.get(query.spool)
        if query.offset == protocol.KEEPALIVE:
            self.spools.keep_alive(query.spool)
            return stream.keep_alive() if stream else SQLReply(Status.STALE)
        if stream and query.offset is None:
            stream.close()
        return None

    def start_fetch(self, query: protocol.Fetch) -> Job:
        if query.offset is not None and (stream := self._streams.get(query.spool)):
            return Job(self._waiters.submit(encoded, stream.fetch, query.offset))
        return Job(self._files.submit(encoded, self._fetch, query))

    def _fetch(self, query: protocol.Fetch) -> SQLReply:
        if query.offset is not None:
            return self.spools.fetch(query.spool, query.offset)
        self.spools.delete(query.spool)
        return SQLReply()

    def tick(self) -> None:
        for name in self.spools.idle():
            if name not in self._streams:
                self._files.submit(self.spools.delete, name)
        for name, stream in self._streams.copy().items():
            if stream.is_abandoned:
                self._streams.pop(name).close()
                self._files.submit(self.spools.delete, name)

    def complete_streams(self) -> None:
        """A client that has the digest of its whole result can fetch the rest from another node."""
        for stream in self._streams.copy().values():
            stream.run_to_end()

    def forget_streams(self) -> None:
        self._streams.clear()

    def close(self) -> None:
        self._waiters.shutdown()
        self._files.shutdown()
        for name in self.spools.idle(0):
            self.spools.delete(name)
