"""`Timers`: calls the `advance` methods of replicated objects as the cluster time passes."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from replog.errors import LocalFailure
from replog.objects.evolution.compatibility import Code
from replog.objects.evolution.versions import Versions
from replog.objects.host import ObjectHost
from replog.objects.hosted import Hosted
from replog.objects.moments import current
from replog.objects.position import Position
from replog.objects.recipes.queue import Queue
from replog.objects.rules import rules_of
from replog.types import Time

_PAUSE_MS: Final = 1_000


class Timers:
    """The objects that have an `advance` method, in the order in which they get the time."""

    def __init__(self, code: Code, host: ObjectHost, position: Position) -> None:
        self._code = code
        self._host = host
        self._position = position
        self._advancing: list[Hosted] = []
        self._time: Time = 0

    def select(self, objects: Iterable[Hosted], versions: Versions, cluster_version: int) -> None:
        """Decide which of `objects` advance from now on."""
        self._advancing = [each for each in objects if each.advances]
        if self._host.router.is_enabled:
            # A timer may delay a job, so the queues need the new time first.
            self._advancing.sort(key=lambda each: (not isinstance(each.instance, Queue), each.name))
        if rules_of(cluster_version).records_added_objects and versions.recorded:
            # Only some nodes have an unrecorded object, so its timer must not change the others.
            lineages = self._code.lineages
            self._advancing = [each for each in self._advancing if versions.stored(lineages[each.name].names)]

    def advance(self, time: Time) -> BaseException | None:
        """Advance each object. Return the first `LocalFailure`, or else the last exception."""
        self._time = time
        failure: BaseException | None = None
        for each in self._advancing:
            try:
                self.advance_one(each, time, "advance")
            except BaseException as error:  # noqa: BLE001 - the caller raises it
                failure = failure if isinstance(failure, LocalFailure) else error
        return failure

    def advance_one(self, hosted: Hosted, time: Time, kind: str) -> None:
        """Advance one object, and roll it back if it raises. `kind` seeds its random values."""
        self._position.begin_timer(kind, time, hosted)
        outer, current.source = current.source, self._position.draws
        try:
            self._host.executor.advance(hosted, time)
        finally:
            current.source = outer

    def wakes_at(self) -> Time | None:
        """See `StateMachine.wakes_at`."""
        times = [time for each in self._advancing if (time := each.wakes_at()) is not None]
        if not times:
            return None
        # A wake-up time in the past means that `advance` failed. Back off, or the leader would
        # retry in a busy loop.
        return min(times) if min(times) > self._time else self._time + _PAUSE_MS
