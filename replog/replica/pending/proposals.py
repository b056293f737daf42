"""Proposals that are waiting for their results, in log order.

They are stored as runs in a queue, so there is no per-entry cost. All belong to the leader's
current term, and all are interrupted when it loses leadership.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Sequence

from msgspec import Struct

from replog.replica.effects import Fail, Reply, ReplyGroup, Result, Waiter
from replog.replica.sessions.interrupted import Interrupted
from replog.replica.sessions.table import CLIENT_SESSION_MIN
from replog.types import NO_NUMBERS, Index, Numbers


class _Run(Struct):
    first_index: Index
    last_index: Index
    waiters: list[Waiter] | None
    """One for each entry; None for a group."""
    group: Waiter
    results: list[Result]
    """A group's results so far."""
    numbers: Numbers
    """The sequence numbers of the first pending command."""
    commands: Sequence[bytes] = ()
    """What each of `waiters` has proposed."""


class PendingProposals:
    """Invariant: runs ascend without overlap, and each ends after the applied index."""

    def __init__(self) -> None:
        self._runs: deque[_Run] = deque()
        self._interrupted: tuple[int, int] = (0, 0)
        """This node's latest session with interrupted commands, and their lowest number.

        Their outcome is unknown, so they may be proposed again.
        """

    def __bool__(self) -> bool:
        return bool(self._runs)

    def __len__(self) -> int:
        """The number of pending entries."""
        return sum(run.last_index - run.first_index + 1 for run in self._runs) if self._runs else 0

    def add(
        self,
        first_index: Index,
        waiters: list[Waiter],
        numbers: Numbers = NO_NUMBERS,
        commands: Sequence[bytes] = (),
    ) -> None:
        """Add one waiter per entry from `first_index` on. `commands` must not be modified later."""
        self._runs.append(_Run(first_index, first_index + len(waiters) - 1, waiters, None, [], numbers, commands))

    def add_group(self, first_index: Index, count: int, waiter: Waiter, numbers: Numbers = NO_NUMBERS) -> None:
        """`waiter` waits for `count` entries, from `first_index` on."""
        self._runs.append(_Run(first_index, first_index + count - 1, None, waiter, [], numbers))

    def applied(
        self, first_index: Index, results: Sequence[Result], *, are_bytes: bool = False
    ) -> Iterator[Reply | ReplyGroup]:
        """The commands from `first_index` on gave `results`. Yields the complete replies.

        `are_bytes`: whether no result is an error.
        """
        last_index = first_index + len(results) - 1
        runs = self._runs
        while runs and runs[0].first_index <= last_index:
            run = runs[0]
            start = run.first_index - first_index
            assert start >= 0
            end = min(run.last_index, last_index) - first_index + 1
            part = results if start == 0 and end == len(results) else results[start:end]
            whole = run.last_index <= last_index
            if whole:
                runs.popleft()
            run.first_index += len(part)
            if run.waiters is None:
                run.results += part
                if whole:
                    yield ReplyGroup(run.group, run.results)
                continue
            if whole:
                yield Reply(run.waiters, part, are_bytes)
            else:
                yield Reply(run.waiters[: len(part)], part, are_bytes)
                del run.waiters[: len(part)]
                run.commands = run.commands[len(part) :]
                run.numbers = run.numbers._replace(first=run.numbers.first + len(part))

    def interrupt(self, reason: str) -> Iterator[Fail]:
        """Fail all pending proposals with `Interrupted`."""
        runs, self._runs = self._runs, deque()
        for run in runs:
            waiters = [run.group] if run.waiters is None else run.waiters
            session, first, *_ = run.numbers
            if self._interrupted[0] < session < CLIENT_SESSION_MIN:
                self._interrupted = session, first
            yield Fail(waiters, Interrupted(reason, run.numbers, waiters), run.commands)

    def first_number(self, session: int) -> int | None:
        """The lowest number in `session` that is pending or may be retried."""
        if session == self._interrupted[0]:
            return self._interrupted[1]
        return next((run.numbers.first for run in self._runs if run.numbers.session == session), None)
