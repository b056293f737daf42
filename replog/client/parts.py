"""Joins the results of a `propose_many` that is too large for one request."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from replog.client.futures import ignore_error
from replog.client.pipeline import PipelinedCall
from replog.client.requests import Result
from replog.errors import OutcomeUnknown, ReplogError, Unavailable


def joined(calls: Sequence[PipelinedCall], count: int) -> asyncio.Future[list[Result]]:
    """Return a future for the `count` results of `calls`. Cancelling it drops the unsent parts."""
    futures = [call.whole for call in calls if call.whole is not None]
    for future in futures:
        future.add_done_callback(ignore_error)

    def drop_unsent(_: object) -> None:
        for call in reversed(calls[1:]):
            if not (call.over or call.round):
                call.end(Unavailable("the caller has stopped waiting"))

    task = asyncio.get_running_loop().create_task(_results_of(futures, count))
    task.add_done_callback(drop_unsent)
    return task


async def _results_of(futures: Sequence[asyncio.Future[list[Result]]], count: int) -> list[Result]:
    results: list[Result] = []
    for future in futures:
        try:
            results += await future
        except ReplogError as error:
            if results and not isinstance(error, OutcomeUnknown):
                raise OutcomeUnknown(
                    f"the first {len(results)} of {count} commands are committed, then: {error}"
                ) from error
            raise
    return results
