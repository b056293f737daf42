"""`Watchers`: holds the requests of `watch` until their queries have other results.

A request waits for the objects that its query has read. A batch of commands therefore costs one
comparison for each watched object, however many requests wait.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from replog.net.scheduling import BackgroundBudget
from replog.net.transports import wake
from replog.objects.hosted import Hosted
from replog.objects.served import ServedObjects
from replog.objects.watch_protocol import NO_DIGEST, decode_watch, digest_of
from replog.service.built_in import BuiltInContext
from replog.service.query_deadline import run_query

_QUERY_SECONDS_MAX: Final = 15.0


class _Evaluation(NamedTuple):
    stamp: bytes
    digest: bytes
    sources: Collection[Hosted]


@dataclass(slots=True)
class _Waiting:
    """The requests that wait for one object."""

    changes: int
    """The object's `Hosted.changes` when they began to wait."""
    futures: dict[asyncio.Future[None], None] = field(default_factory=dict)


class Watchers:
    def __init__(self, node: BuiltInContext, machine: ServedObjects) -> None:
        self._node = node
        self._machine = machine
        self._waiting: dict[Hosted, _Waiting] = {}
        self._evaluations: dict[bytes, _Evaluation] = {}
        """By query, for the present state. The watchers of one query share its evaluation."""
        self._budget = BackgroundBudget()

    async def hold(self, seconds: float, request: bytes) -> None:
        """Return when `request` should be answered. Raises what its query raises."""
        watch = decode_watch(request)
        if watch.digest == NO_DIGEST:
            return
        loop = asyncio.get_running_loop()
        ends = loop.time() + seconds
        with self._node.commit_waiters:
            while True:
                await self._budget.wait()
                if not self._follows_cluster():
                    return
                found = self._evaluate(watch.query)
                if found.digest != watch.digest and found.stamp != watch.stamp:
                    return
                await self._until_changed(found.sources, ends)
                if loop.time() >= ends:
                    return

    def _follows_cluster(self) -> bool:
        """Whether this node's state is the one to wait for. Otherwise the caller asks again."""
        return self._node.has_leader and self._node.gate.refusal() is None and not self._node.forwards_reads

    def _evaluate(self, query: bytes) -> _Evaluation:
        found = self._evaluations.get(query)
        if found is None or found.stamp != self._machine._replog_stamp_of(found.sources):
            result, sources = run_query(_QUERY_SECONDS_MAX, self._machine._replog_query_with_sources, query)
            found = self._evaluations[query] = _Evaluation(
                self._machine._replog_stamp_of(sources), digest_of(result), sources
            )
        return found

    async def _until_changed(self, sources: Collection[Hosted], ends: float) -> None:
        self.check_objects()  # the earlier requests may have waited for an earlier state
        loop = asyncio.get_running_loop()
        future: asyncio.Future[None] = loop.create_future()
        timer = loop.call_at(ends, wake, future)
        groups = [self._waiting.setdefault(each, _Waiting(each.changes)) for each in sources]
        for group in groups:
            group.futures[future] = None
        try:
            await future
        finally:
            timer.cancel()
            for source, group in zip(sources, groups, strict=True):
                del group.futures[future]
                if not group.futures and self._waiting.get(source) is group:
                    del self._waiting[source]

    def check_objects(self) -> None:
        """Wake the requests whose objects have changed."""
        if self._waiting:
            self._wake([source for source, group in self._waiting.items() if source.changes != group.changes])

    def check_node(self) -> None:
        """Call this on every tick. It also notices a snapshot that has replaced the state."""
        self._evaluations.clear()
        if self._waiting and not self._follows_cluster():
            self._wake(list(self._waiting))
        self.check_objects()

    def _wake(self, sources: list[Hosted]) -> None:
        for source in sources:
            for future in self._waiting.pop(source).futures:
                wake(future)
