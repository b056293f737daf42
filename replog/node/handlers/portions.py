"""`Portions`: runs one connection's queries so that the results of each step stay small."""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from contextlib import suppress
from types import GeneratorType
from typing import Final

from replog.config import KIB
from replog.errors import CallerError, RepairPending, ReplogError
from replog.net.scheduling import QueryTurns
from replog.node.driver.read_batches import PORTION_MAX
from replog.node.group import Group
from replog.node.handlers.replies import REPLIES_BYTES_TARGET
from replog.replica.application.queries import Steps, first_answers_of
from replog.service.query_deadline import QueryOverdue, run_query

_ONLY_BYTES: Final = {bytes}
_ERROR_BYTES: Final = 8 * KIB
"""An error counts as this many bytes, because it takes as long to encode."""


class Portions:
    """The caller confirms the reads, and waits for its turn and for room before each portion."""

    def __init__(self, group: Group, turns: QueryTurns, has_many_unread: Callable[[], bool]) -> None:
        """`has_many_unread` tells whether the client leaves too much unread, on any connections."""
        self._group, self._has_many_unread = group, has_many_unread
        self.turns = turns
        self._count = 1

    def next_count(self) -> int:
        """How many queries the next portion may have, by the size of the last results."""
        return 1 if self._has_many_unread() else self._count

    def note(self, answers: Sequence[bytes | Exception]) -> int:
        """Count results that were produced elsewhere, and return their size."""
        self._spend(len(answers), size_bytes := _bytes_of(answers))
        return size_bytes

    def _spend(self, count: int, size_bytes: int) -> None:
        self._count = min(PORTION_MAX, REPLIES_BYTES_TARGET // (size_bytes // (count or 1) + 1)) or 1
        self.turns.spend_bytes(size_bytes)

    async def answer(self, requests: list[bytes], seconds: float | None) -> tuple[list[bytes | Exception], int]:
        """Answer as many of `requests` as time and size allow. Returns the results and their size.

        The client waits for another `seconds`.
        """
        answers: list[bytes | Exception] = []
        count = size = 0
        while True:
            following = requests[count : count + self._group.reads.results_at_once]
            try:
                some = run_query(seconds, first_answers_of, self._group.state_machine, following)
            except QueryOverdue as overdue:
                answers.append(overdue)
                size += _forget_frames(overdue)
                break
            done: list[bytes | Exception] = some  # type: ignore[assignment]
            kinds = set(map(type, some))
            if kinds != _ONLY_BYTES and (pending := [each for each in some if isinstance(each, RepairPending)]):
                raise pending[0]  # the whole request fails, so that the client tries another node
            if GeneratorType in kinds:
                done = [await self._finished(each) if isinstance(each, Generator) else each for each in some]
            answers += done
            size += _bytes_of(done)
            if (
                (count := len(answers)) == len(requests)
                or size >= REPLIES_BYTES_TARGET
                or done is not some
                or not self.turns.time.is_left
            ):
                break
        self._spend(len(answers), size)
        return answers, size

    async def _finished(self, steps: Steps) -> bytes | Exception:
        """An error in a later step is this query's result. A failure of the node fails the whole
        request instead, so that the client tries another node.
        """
        try:
            return await self.turns.time.finish(steps)
        except Exception as error:
            if isinstance(error, ReplogError) and not isinstance(error, CallerError | QueryOverdue):
                raise
            return error


def _bytes_of(answers: Sequence[bytes | Exception]) -> int:
    try:
        return sum(map(len, answers))  # type: ignore[arg-type]  # an exception among them has no length
    except TypeError:
        return sum([len(answer) if isinstance(answer, bytes) else _forget_frames(answer) for answer in answers])


def _forget_frames(error: Exception) -> int:
    """Drop the traceback of `error`, as only its text is sent. Returns its nominal size.

    Its frames refer to the result list and so back to `error`. That cycle would stay until a full
    garbage collection, which is rare.
    """
    with suppress(AttributeError):  # an exception may be a frozen dataclass
        error.__traceback__ = error.__cause__ = error.__context__ = None
    return _ERROR_BYTES
