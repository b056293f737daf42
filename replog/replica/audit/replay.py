"""Checks that a restarted node replays its log with the same outcomes as the first time.

A node writes *marks* while it applies entries. Each has an index, the `Tally` of all results up to
it, and sometimes a digest of the state. Suppose that a release changes `withdraw` to round down,
and the node restarts with it after a crash. The replay gives a command another result than its
caller has received, so the next mark has another tally, and the check raises `ReplayDiverged`.

Where the code may change, a leader writes a mark before it returns results, so the marks cover all
that it has acknowledged. The tally is cumulative, so no mark is needed for each command.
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
from replog.statemachine.digests import Digest, Parts, finish
from replog.storage.outcomes import PARTS_MAX, Mark
from replog.text.escaping import quote
from replog.types import INDEX_MAX, Index, NodeId, Time

_LOCATING_SECONDS: Final = 0.2
"""The time budget for comparing digests other than the last one.

The last digest shows whether the state differs. Earlier ones only narrow down the entry at fault.
"""
_REMEDY: Final = (
    "Nothing was changed. Start the previous version, stop it cleanly or take a snapshot, and upgrade again, with a new"
    " `code_version` if the fingerprint has missed the change. If the code is unchanged, it is not deterministic; to"
    " continue with the state of one node, run `replog accept DATA_DIR` there, and start all nodes. Results that"
    " callers have got may then change"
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
    """Return the error for a node whose code gives an entry in this range another outcome."""
    entries = f"the log entry {last}" if first == last else f"one of the log entries {first} to {last}"
    return ReplayDiverged(
        f"this code {'does' if is_certain else 'may'} not replay {entries} as it was first applied: {difference}."
        f" {remedy}",
        first,
        last,
    )


def code_remedy(needed_version: str, node: NodeId, directory: str) -> str:
    """Return the ways out if only the code version `needed_version` can rebuild the state."""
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
        self._last_digest_index = max((mark.index for mark in self._marks if mark.parts), default=0)
        self.same_digest_index: Index = 0
        """The last mark whose digest covers the whole state, and was reproduced by the replay."""
        self.remedy = _REMEDY
        """The advice with which an error ends."""
        self._digest_seconds = 0.0
        self.skip_to(applied_index)

    def advise(self, remedy: str) -> None:
        self.remedy = remedy

    def skip_to(self, index: Index) -> None:
        """Drop the marks up to `index`, because a snapshot has provided that state."""
        while self._marks and self._marks[0].index <= index:
            self._marks.popleft()
        self.stop = self._marks[0].index if self._marks else INDEX_MAX
        # An error names the entries after the last mark that has matched.
        self.outcomes_match_at = self._state_matches_at = index

    def at_stop(self, index: Index, time: Time) -> None:
        """Compare the state with the mark at `index`. Raises `ReplayDiverged` if they differ."""
        mark = self._marks.popleft()
        self.stop = self._marks[0].index if self._marks else INDEX_MAX
        if mark.time != time:
            return  # the mark belongs to another history, which a restore has replaced
        self._check_outcomes(mark)
        if mark.parts and (index == self._last_digest_index or self._digest_seconds < _LOCATING_SECONDS):
            self._check_state(mark)

    def _check_outcomes(self, mark: Mark) -> None:
        recorded_tally, tally = Tally.after(mark.index, mark.tally), self._application.sessions.tally
        # A tally starts over at times, as after a skipped command. Two that have started at
        # different indexes count different commands, and prove nothing.
        if recorded_tally.since == tally.since and recorded_tally.total != tally.total:
            outcome = "result" if self._application.compares_results else "outcome"
            difference = f"a command has another {outcome}"
            raise refusal(self.outcomes_match_at + 1, mark.index, difference, remedy=self.remedy)
        self.outcomes_match_at = mark.index

    def _check_state(self, mark: Mark) -> None:
        application = self._application
        began = application.now()
        digest = finish(application.digest(mark.index, mark.sweep))
        self._digest_seconds += application.now() - began
        if (part := _first_difference(mark, digest.parts)) is not None:
            difference = f"{part!r:.200} differs afterwards"
            raise refusal(self._state_matches_at + 1, mark.index, difference, remedy=self.remedy)
        self._state_matches_at = mark.index
        if _proves_same_state(mark, digest):
            self.same_digest_index = mark.index


def _first_difference(mark: Mark, parts: Parts) -> str | None:
    """Name a part that differs from `mark`. A digest may be a sample, so either may lack parts."""
    return next((name for name, value in parts.items() if mark.parts.get(_key(name), value) != value), None)


def _proves_same_state(mark: Mark, digest: Digest) -> bool:
    """Whether `digest` and `mark` agree on everything that a later command could observe.

    A sample without a difference is enough to continue. A change of code needs more before it
    adopts this replay as the cluster's state (`replog.replica.rollout.rules`).
    """
    if not digest.parts or digest.has_gaps:
        return False
    if _first_difference(mark, digest.with_strict_parts) is not None:
        return False  # for example, a dict has the same items in another order
    names = digest.all_parts() if digest.all_parts is not None else digest.parts
    return all(name in digest.parts and _key(name) in mark.parts for name in names)
