"""Chooses the marks that go into a backup file, against which a restored node checks its replay.

The node's own record (`replog.storage.outcomes`) has marks at some indexes within a file. Most
restores go to the end of a file, so a further mark is made there.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from replog.replica.audit.replay import recorded
from replog.replica.audit.trust import Use
from replog.replica.replica import Replica
from replog.statemachine.digests import Digest
from replog.storage.outcomes import Mark, thinned
from replog.types import EntryId, Index

_MARKS_PER_KIND_MAX: Final = 16
_DIGEST_LEVEL: Final = 4
"""An upload waits for a digest only if the node can afford one every 2**4 periods, or 4 s."""


class FileEnd:
    """The applied index at which a file ends, and its mark. Use it only in the owner's turn."""

    def __init__(self, replica: Replica, *, digests_at_any_cost: bool = False) -> None:
        self.index: Index = 0
        self._replica = replica
        self._digests_at_any_cost = digests_at_any_cost
        self._mark: Mark | None = None
        self._is_digested = False

    def step(self) -> bool:
        """Do a short step towards a mark with a digest. Returns whether it was the last one."""
        state = self._replica.state
        digester = state.auditor.digester  # shared, so that backups add nothing to the cost of digests
        if self.index:
            digester.step()
            return self._is_digested or not digester.is_busy
        is_affordable = self._digests_at_any_cost or digester.is_due(_DIGEST_LEVEL)
        if is_affordable:
            digester.step()
            if digester.is_busy:
                return False
        self.capture()
        if self._mark is None or not is_affordable or not state.applier.is_at_rest:
            return True
        digester.begin(self.index, self.index, self._add_digest)
        return self._is_digested

    def capture(self) -> None:
        """End the file at the applied index, without a new digest."""
        replica = self._replica
        trust, applier = replica.state.trust, replica.state.applier
        self.index = applier.applied_index
        is_verified = trust.allows(Use.STORE) and trust.decides and replica.state.quarantine.reason() is None
        if trust.is_enabled and is_verified:
            term = replica.core.term_at(self.index) or 0
            self._mark = Mark(self.index, term, applier.applied_time, applier.sessions.tally.pack())

    def _add_digest(self, digest: Digest) -> None:
        assert self._mark is not None
        self._is_digested = True
        if not digest.is_corrupt:
            self._mark = replace(self._mark, sweep=self.index, parts=recorded(digest.with_strict_parts))

    def marks(self, base: Index, last: Index) -> tuple[Mark, ...]:
        """The marks of a file with the entries after `base` and up to `last`."""
        replica = self._replica
        if replica.state.quarantine.reason() is not None:
            return ()
        found = [*([self._mark] if self._mark is not None else []), *replica.state.records.marks()]
        held = (
            each for each in found if base < each.index <= last and replica.core.holds(EntryId(each.term, each.index))
        )
        return tuple(thinned(held, _MARKS_PER_KIND_MAX))
