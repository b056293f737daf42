"""The parts on which nodes differ without a majority. Only an operator can decide those."""

from __future__ import annotations

from dataclasses import replace
from typing import Final, NamedTuple

from replog.replica.audit.comparison import Verdict
from replog.types import Index

_SETTLING_MS: Final = 2_000
"""The wait for the other voters, which may yet form a majority."""
_EXPIRY_MS: Final = 3_600_000
"""A part that is never compared again, such as a dropped table, is forgotten after this time."""
_PARTS_MAX: Final = 1_000


class _Dispute(NamedTuple):
    verdict: Verdict
    since_index: Index
    due_tick: int
    seen_tick: int


class Disputes:
    def __init__(self, tick_ms: int) -> None:
        self.since: Index | None = None
        """The lowest index at which a part that is still disputed was found to differ."""
        self._tick_ms = tick_ms
        self._open: dict[str, _Dispute] = {}

    def __bool__(self) -> bool:
        return bool(self._open) or self.since is not None

    def note(self, verdict: Verdict, now_ticks: int, *, is_complete: bool) -> None:
        """Without a majority, the part is disputed. `is_complete`: all voters have reported it."""
        name = verdict.part.partition(" after ")[0]  # each window of results continues the last
        known = self._open.get(name)
        if known is not None and verdict.index < known.verdict.index:
            return
        parties = {*known.verdict.right, *known.verdict.wrong} if known is not None else set()
        if verdict.has_majority or (not verdict.wrong and parties.issubset(verdict.right)):
            self._open.pop(name, None)
        elif verdict.wrong and (known is not None or len(self._open) < _PARTS_MAX):
            due = now_ticks + (0 if is_complete else _SETTLING_MS // self._tick_ms)
            since = known.since_index if known is not None else verdict.index
            self._open[name] = _Dispute(verdict, since, min(due, known.due_tick if known else due), now_ticks)

    def tick(self, now_ticks: int) -> Verdict | None:
        """A verdict to report, if the cluster has just become disputed."""
        expired = now_ticks - _EXPIRY_MS // self._tick_ms
        self._open = {name: each for name, each in self._open.items() if each.seen_tick > expired}
        due = [each for each in self._open.values() if each.due_tick <= now_ticks]
        is_new, self.since = self.since is None, min((each.since_index for each in due), default=None)
        if not (due and is_new):
            return None
        verdict = due[0].verdict
        return replace(verdict, right=(), wrong=tuple(sorted({*verdict.right, *verdict.wrong})))
