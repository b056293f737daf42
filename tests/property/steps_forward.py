"""What must never go back while a node runs (S6), or while it leads (S9)."""

from __future__ import annotations

from collections.abc import Collection

from replog.types import Index, NodeId, Term
from tests.machinery.cores.cluster import CoreNode


class StepsForward:
    def __init__(self) -> None:
        self._seen: dict[NodeId, tuple[Term, Index, Index]] = {}
        self._matches: dict[tuple[NodeId, Term, NodeId], Index] = {}

    def crashed(self, name: NodeId) -> None:
        """It may have lost what it had not written."""
        self._seen.pop(name, None)

    def check(self, node: CoreNode, harmed: Collection[NodeId]) -> None:
        """`harmed`: nodes whose disk may lose what it promised."""
        name, core = node.node_id, node.core
        now = (core.term, core.committed_index, core.applied_index)
        before = self._seen.get(name, (0, 0, 0))
        assert all(old <= new for old, new in zip(before, now, strict=True)), (
            f"S6: {name} goes back from {before} to {now}"
        )
        self._seen[name] = now
        if not core.is_leader:
            return
        known = set(core.membership.nodes)
        for peer in (one for one in core.status().peers if one.node in known.difference(harmed)):
            key = (name, core.term, peer.node)
            assert peer.match_index >= self._matches.get(key, 0), f"S9: {name}'s match of {peer.node} goes back"
            self._matches[key] = peer.match_index
        for key in [key for key in self._matches if key[0] == name and key[2] not in known]:
            del self._matches[key]  # removed: it begins anew if it comes back
