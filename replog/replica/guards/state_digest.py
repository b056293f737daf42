"""Detects state machines that have diverged.

Equal logs produce equal states only if `apply` is deterministic and memory is intact. Otherwise
nodes disagree permanently, and the log does not show it. So at every multiple of
`ClusterConfig.state_digest_entries`, each node computes a digest and sends it to the others::

    log      |........ interval ........|........ interval ........|...
    digest                              ^ the commands' results, and `StateMachine.state_digest`

Digests are not chained, so a restarted node takes part again from the next full interval.

The digest of a majority of the voters is authoritative, and a node that differs repairs its state
(`replog.replica.guards.state_repair`). Without a majority the divergence is only reported, and no
node stops.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from hashlib import blake2b
from typing import Final

from replog.replica.effects import Result
from replog.types import Index, NodeId

INTERVALS_KEPT: Final = 16
"""Digests kept of each node. A node that lags by more is not compared."""
_DIGEST_BYTES: Final = 8


@dataclass(frozen=True, slots=True, kw_only=True)
class Verdict:
    """The result of comparing the digests at `index`. Both tuples are empty if there is no
    finding.
    """

    index: Index
    right: tuple[NodeId, ...] = ()
    """A majority of the voters, and the learners that agree with it."""
    wrong: tuple[NodeId, ...] = ()
    """The nodes that differ from the majority, or all nodes if there is no majority."""


class StateDigests:
    """The digests of this node and of the others."""

    def __init__(self, node_id: NodeId, applied_index: Index, *, interval_entries: int) -> None:
        """An interval ends at each multiple of `interval_entries`; 0 disables digests."""
        self._node_id = node_id
        self._interval = interval_entries or 2**63
        self._known: dict[NodeId, dict[Index, bytes]] = {node_id: {}}
        self._incomparable: set[NodeId] = set()
        self._split_reported_upto: Index = 0
        """Differences without a majority were reported up to this index."""
        self.reset(applied_index)

    # -- this node --------------------------------------------------------------------------------

    def reset(self, applied_index: Index) -> None:
        """Restart at `applied_index`. A partial first interval yields no digest."""
        self._hash = blake2b(digest_size=_DIGEST_BYTES)
        self._whole = applied_index % self._interval == 0
        self._known[self._node_id].clear()

    def room(self, first_index: Index) -> int:
        """The number of entries from `first_index` to the end of its interval.

        The results of one `add` must not cross that boundary.
        """
        return self._interval - (first_index - 1) % self._interval

    def add(self, results: Sequence[Result]) -> int:
        """Digest the results of applied commands, in order, and return their total size.

        Only an error's kind is digested, since its message may contain a memory address.
        """
        try:
            joined = b"".join(results)  # type: ignore[arg-type]  # a CommandError takes the slow path
        except TypeError:
            joined = b"".join(
                [result if isinstance(result, bytes) else f"failed:{result.kind}".encode() for result in results]
            )
        self._hash.update(joined)
        return len(joined)

    def ends_interval(self, index: Index) -> bool:
        return index % self._interval == 0

    def close_interval(self, index: Index, state_digest: bytes | None) -> bytes | None:
        """The digest of the interval that ends with `index`.

        None if this node has not applied all of it, or if `state_digest` is None.
        """
        self._hash.update(state_digest or b"")
        digest = self._hash.digest() if self._whole and state_digest is not None else None
        self._hash = blake2b(digest_size=_DIGEST_BYTES)
        self._whole = True
        if digest is not None:
            self._note(self._node_id, index, digest)
        return digest

    # -- the others -------------------------------------------------------------------------------

    def set_comparable(self, node: NodeId, is_comparable: bool) -> None:
        """Whether `node` uses the same interval. If not, its digests are ignored."""
        if is_comparable:
            self._incomparable.discard(node)
        else:
            self._incomparable.add(node)

    def receive(self, node: NodeId, index: Index, digest: bytes) -> None:
        """The digest of `node` for the interval that ends with `index`."""
        if index > 0 and index % self._interval == 0 and node not in self._incomparable:
            self._note(node, index, digest)

    def _note(self, node: NodeId, index: Index, digest: bytes) -> None:
        kept = self._known.setdefault(node, {})
        kept[index] = digest
        while len(kept) > INTERVALS_KEPT:
            del kept[min(kept)]

    def keep_only(self, nodes: Collection[NodeId]) -> None:
        """Forget the digests of nodes other than `nodes`."""
        for node in [node for node in self._known if node not in nodes and node != self._node_id]:
            del self._known[node]

    def compare(self, index: Index, voters: Collection[NodeId]) -> Verdict:
        """Compare the nodes' digests at `index`.

        A split without a majority is reported once, when all voters have sent their digest.
        """
        by_digest: dict[bytes, list[NodeId]] = {}
        for node in sorted(self._known):
            digest = self._known[node].get(index)
            if digest is not None:
                by_digest.setdefault(digest, []).append(node)
        if len(by_digest) < 2:
            return Verdict(index=index)
        majority = len(voters) // 2 + 1
        for nodes in by_digest.values():
            if sum(node in voters for node in nodes) >= majority:
                wrong = sorted(node for other in by_digest.values() if other is not nodes for node in other)
                return Verdict(index=index, right=tuple(nodes), wrong=tuple(wrong))
        if sum(len(nodes) for nodes in by_digest.values()) < len(voters) or index <= self._split_reported_upto:
            return Verdict(index=index)
        self._split_reported_upto = index
        return Verdict(index=index, wrong=tuple(sorted(node for nodes in by_digest.values() for node in nodes)))
