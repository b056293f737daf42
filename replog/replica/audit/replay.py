"""Checks a replay against the marks that the node wrote when it first applied those commands.

Where the code may change, a leader writes a mark before it returns results, so the record covers
all that it has acknowledged. The tally is cumulative: any later mark shows a command that now ends
differently.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from functools import lru_cache
from itertools import islice
from typing import Final
from zlib import crc32

from replog.errors import ReplayDiverged
from replog.replica.application import Application
from replog.replica.apply import Audit
from replog.replica.sessions.tally import Tally
from replog.statemachine.digests import Parts, finish
from replog.storage.outcomes import PARTS_MAX, Mark
from replog.text.escaping import quote
from replog.types import INDEX_MAX, Index, NodeId, Time

_LOCATING_SECONDS: Final = 0.2
"""Digests before the last one only narrow down the entry, so they may take this long in total."""
_REMEDY: Final = (
    "Nothing was changed. Start the previous version, stop it cleanly or take a snapshot, and upgrade again, with a new"
    " `code_version` if the fingerprint has missed the change. If the code is unchanged, it is not deterministic; to"
    " continue with the state of one node, run `replog accept DATA_DIR` there, and start all nodes"
)


def recorded(parts: Parts) -> dict[int, int]:
    """Convert `parts` to the form of `Mark.parts`, whose keys are checksums of the names."""
    return dict(zip(map(_key, islice(parts, PARTS_MAX)), parts.values(), strict=False))


@lru_cache(maxsize=4 * PARTS_MAX)
def _key(name: str) -> int:
    return crc32(name.encode(errors="replace"))


def refusal(
    first: Index, last: Index, difference: str, *, is_certain: bool = True, remedy: str = _REMEDY
) -> ReplayDiverged:
    """The error for a node whose code gives these entries another meaning."""
    entries = f"the log entry {last}" if first == last else f"one of the log entries {first} to {last}"
    return ReplayDiverged(
        f"this code {'does' if is_certain else 'may'} not replay {entries} as it was first applied: {difference}."
        f" {remedy}",
        first,
        last,
    )


def code_remedy(needed_version: str, node: NodeId, directory: str) -> str:
    """The ways out if only the code version `needed_version` can rebuild the acknowledged state."""
    return (
        f"Nothing was changed. To keep the outcomes, restart the nodes with code version {needed_version} until the"
        " cluster serves, and deploy again (if periodic snapshots are off, take one first). If that version hangs or"
        " crashes, use it with only that fault fixed."
        f" {acceptance_remedy(node, directory)}"
    )


def acceptance_remedy(node: NodeId, directory: str) -> str:
    return f"To accept the new outcomes, {acceptance_command(node, directory)}"


def acceptance_command(node: NodeId, directory: str) -> str:
    return f"run `replog accept {quote(directory)}` on {node}"


class Replay(Audit):
    """Compares a replay of the log with the marks that were recorded when it was first applied.

    Invariant: `stop` is the index of the next mark.
    """

    def __init__(self, application: Application, marks: Iterable[Mark], applied_index: Index) -> None:
        self._application = application
        self._marks = deque(marks)
        self.last_index = self._marks[-1].index if self._marks else 0
        """The index of the last recorded mark, or 0. Later commands cannot be checked here."""
        self._last_digest = max((mark.index for mark in self._marks if mark.parts), default=0)
        self.same_digest_index: Index = 0
        """The last mark whose digest covers the whole state, and was reproduced by the replay."""
        self.remedy = _REMEDY
        self._seconds = 0.0
        self.skip_to(applied_index)

    def skip_to(self, index: Index) -> None:
        """Drop the marks up to `index`, because a snapshot has provided that state."""
        while self._marks and self._marks[0].index <= index:
            self._marks.popleft()
        self.stop = self._marks[0].index if self._marks else INDEX_MAX
        self._same_outcomes = self._same_state = index

    def at_stop(self, index: Index, time: Time) -> None:
        """Compare the state with the mark at `index`. Raises `ReplayDiverged` if they differ."""
        mark = self._marks.popleft()
        self.stop = self._marks[0].index if self._marks else INDEX_MAX
        if mark.time != time:
            return  # of another history, which a restore has replaced
        self._check_outcomes(mark)
        if mark.parts and (index == self._last_digest or self._seconds < _LOCATING_SECONDS):
            self._check_state(mark)

    def _check_outcomes(self, mark: Mark) -> None:
        then, now = Tally.after(mark.index, mark.tally), self._application.sessions.tally
        if then.since == now.since and then.total != now.total:
            outcome = "result" if self._application.compares_results else "outcome"
            raise refusal(self._same_outcomes + 1, mark.index, f"a command has another {outcome}", remedy=self.remedy)
        self._same_outcomes = mark.index

    def _check_state(self, mark: Mark) -> None:
        application = self._application
        began = application.now()
        digest = finish(application.digest(mark.index, mark.sweep))
        parts = digest.parts
        self._seconds += application.now() - began
        for name, value in parts.items():
            if mark.parts.get(_key(name), value) != value:
                raise refusal(self._same_state + 1, mark.index, f"{name!r:.200} differs afterwards", remedy=self.remedy)
        self._same_state = mark.index
        names = digest.all_parts() if digest.all_parts is not None else parts
        is_strict = all(mark.parts.get(_key(name), each) == each for name, each in digest.with_strict_parts.items())
        is_complete = not digest.has_gaps and all(name in parts and _key(name) in mark.parts for name in names)
        if parts and is_strict and is_complete:
            self.same_digest_index = mark.index
