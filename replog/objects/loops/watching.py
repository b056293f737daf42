"""The loop of `ObjectAccess.watch`. `replog.objects.watchers` is the node's side."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, Final

from replog.errors import QueryFailed, UnknownCall
from replog.objects.caller import query_of
from replog.objects.calls import ObjectMethod
from replog.objects.loops.functions import Function
from replog.objects.loops.supervisor import Supervisor
from replog.objects.results import decode_with_gaps
from replog.objects.watch_protocol import NO_STAMP, Watch, digest_of, split_response
from replog.service.leases.tasks import PAUSE_SECONDS

_HOLD_SECONDS: Final = 30.0


def start_watching(
    supervisor: Supervisor, function: Function, method: object, args: Sequence[Any], kwargs: Mapping[str, Any]
) -> asyncio.Task[None]:
    query = query_of(method)
    watcher = _Watcher(supervisor, function, query, query.encode_exact(*args, **kwargs))
    description = f"watch({query.name})"
    return supervisor.start(description, partial(supervisor.retry, description, watcher.run))


class _Watcher:
    def __init__(self, supervisor: Supervisor, function: Function, method: ObjectMethod, query: bytes) -> None:
        self._supervisor = supervisor
        self._access = supervisor.access
        self._function = function
        self._method = method
        self._watch = Watch(query)
        """It describes the last result that the function has accepted."""

    async def run(self) -> None:
        clock = asyncio.get_running_loop().time
        while True:
            sent = clock()
            try:
                stamp, data = await self._poll()
            except QueryFailed as failure:
                raise self._method.exception_of(failure, self._watch.query) from None
            if data and (digest := digest_of(data)) != self._watch.digest:
                await self._deliver(data)
                self._watch = Watch(self._watch.query, stamp, digest)
                if stamp != NO_STAMP:
                    continue
            if (pause := sent + PAUSE_SECONDS - clock()) > 0:  # the node has not held the request
                await asyncio.sleep(pause)

    async def _poll(self) -> tuple[bytes, bytes]:
        """Return a stamp and the encoded result. The result may be empty if it is the known one."""
        try:
            return split_response(await self._access._replog_hold(self._watch.encode(), _HOLD_SECONDS))
        except QueryFailed as failure:
            if failure.kind != UnknownCall.__name__:
                raise
        return NO_STAMP, await self._access.query(self._watch.query)  # a node of 0.18.0 has no watches

    async def _deliver(self, data: bytes) -> None:
        self._watch = Watch(self._watch.query)  # after a failure, the function needs even a result that it has had
        if self._method.result_may_have_gaps:
            result = await decode_with_gaps(self._method, data, self._access._replog_known_results, self._access.query)
        else:
            result = self._method.decode_result(data)
        await self._supervisor.call(self._function, result)
