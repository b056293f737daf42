"""`QueryBatch`: the linearizable queries that a connection begins in one loop iteration."""

from __future__ import annotations

import asyncio

from replog.client.futures import set_error, set_result
from replog.errors import QueryFailed, ReplogError
from replog.node.handlers.client_access import ClientAccess
from replog.text.escaping import readable


class QueryBatch:
    """The queries share one task and one confirmation, and run in portions as there is room."""

    def __init__(self, access: ClientAccess) -> None:
        self._access = access
        self._requests: list[bytes] = []
        self._futures: list[asyncio.Future[bytes]] = []
        self.is_open = True
        """The confirmation has not begun, so it also holds for a query that is added now."""

    def add(self, request: bytes, future: asyncio.Future[bytes]) -> None:
        assert self.is_open
        self._requests.append(request)
        self._futures.append(future)

    @property
    def is_awaited(self) -> bool:
        return not all(map(asyncio.Future.done, self._futures))

    async def run(self) -> None:
        """Give each future its outcome."""
        self.is_open = False
        try:
            if len(self._requests) == 1:
                self._resolve([await self._access.answer_alone(self._requests[0])])
                return
            is_confirmed = await self._access.confirm()
            while self._requests:
                self._resolve(await self._access.first_answers(self._requests, is_confirmed=is_confirmed))
        except Exception as error:  # noqa: BLE001 - it is the outcome of the remaining queries
            self._resolve([error] * len(self._futures))

    def cancel(self) -> None:
        for future in self._futures:
            future.cancel()

    def _resolve(self, answers: list[bytes | Exception]) -> None:
        """Forget the answered queries, since nothing counts their results while the others wait."""
        for future, answer in zip(self._futures, answers, strict=False):
            if isinstance(answer, bytes):
                set_result(future, answer)
            else:
                set_error(future, as_failure(answer))
        del self._requests[: len(answers)], self._futures[: len(answers)]


def as_failure(error: Exception) -> ReplogError:
    """Return the error that a service gets for a query that has raised `error`."""
    if isinstance(error, ReplogError):
        return error
    failure = QueryFailed(type(error).__name__, readable(error))
    failure.__cause__ = error
    return failure
