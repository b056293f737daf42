"""Decides whether a node whose code cannot hold the cluster's state is suspended, or refused.

In a rolling upgrade, a member may meet a snapshot or a log entry of the new release before its own
upgrade. If it stopped, the cluster could lose its majority. So it keeps its vote, and applies
nothing until its code changes.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from replog.errors import IncompatibleSchema
from replog.objects.evolution.compatibility import Code
from replog.objects.evolution.older_view import install_view, versions_of_view
from replog.objects.evolution.versions import Announcement, Versions
from replog.objects.state import Attributes
from replog.types import Index, NodeId


class LoadedView(NamedTuple):
    """The result of loading a snapshot that this code cannot hold (`older_view`)."""

    versions: Versions
    is_readable: bool
    """Whether the objects show the snapshot's state."""


class Suspension:
    """Remembers why the last snapshot could not be restored, for the decision at startup."""

    def __init__(self, code: Code) -> None:
        self.holds_view = False
        """The objects hold at most a view of a snapshot, so they must not be stored."""
        self._code = code
        self._awaits_exact_state = False
        """Other code than the one in force has built that snapshot, so a peer must replace it."""

    def load_view(
        self, versions: Versions, objects: dict[str, Attributes], node: NodeId, *, is_provisional: bool
    ) -> LoadedView | None:
        """Load what this code can read of a snapshot. Return None if `node` must be refused."""
        code = self._code
        is_newer = bool(code.refusals(versions) or code.missing_members(versions))
        awaits_upgrade = is_newer and code.has_schema(versions.schemas.get(node))
        # What a canary has stored, such as a new enum member, need not fit the recorded schema.
        self._awaits_exact_state = is_provisional and not is_newer
        if not (_allows_suspension(versions) and (awaits_upgrade or self._awaits_exact_state)):
            return None
        self.holds_view = True
        is_readable = awaits_upgrade and install_view(code, versions, objects)
        return LoadedView(versions_of_view(code, versions), is_readable)

    def end_view(self) -> None:
        """The objects have been restored from a whole snapshot."""
        self.holds_view = False

    def is_allowed(
        self, versions: Versions, node: NodeId, announcements: Sequence[tuple[Index, bytes]], *, has_other_code: bool
    ) -> bool:
        """See `ObjectHooks._replog_may_suspend`. `versions` describes the restored state."""
        last = versions_after(versions, announcements)
        if not _allows_suspension(last):
            return False
        if self._awaits_exact_state and not self._code.refusals(last):
            return True
        if self.holds_view or self._code.refusals(last):
            return self._code.has_schema(last.schemas.get(node))
        try:
            self._code.preview(versions, announcements, lambda _first, _end: ())
        except IncompatibleSchema:
            return False
        if mistakes := self._code.mistakes(last):  # a member that still awaits its upgrade has what was removed
            return mistakes == self._code.revivals(last) and self._code.has_schema(last.schemas.get(node))
        return has_other_code


def versions_after(versions: Versions, announcements: Sequence[tuple[Index, bytes]]) -> Versions:
    """Return a copy of `versions` to which the logged `announcements` are applied."""
    last = versions.copy()
    for _, news in announcements:
        last.announce(msgspec.msgpack.decode(news, type=Announcement))
    return last


def _allows_suspension(versions: Versions) -> bool:
    return versions.rules.switches_schema_with_code and len(versions.members) > 1
