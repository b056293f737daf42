"""Checks that the hard state, snapshots and log of a data directory belong together."""

from __future__ import annotations

from replog.errors import CommittedEntriesLost, HardStateCorrupt, IdentityMismatch, MalformedMessage
from replog.filesystem import join
from replog.storage import hard_state as hard_state_file
from replog.storage.hard_state import StoredHardState
from replog.storage.snapshots.store import SnapshotStore
from replog.types import Index, SnapshotMeta, Term


def check_identity(directory: str, stored: StoredHardState, cluster_id: str, node_id: str) -> None:
    """Raise `IdentityMismatch` unless the directory is this node's."""
    path = join(directory, hard_state_file.FILE_NAME)
    if stored.cluster_id != cluster_id:
        raise IdentityMismatch(path, "cluster id", stored.cluster_id, cluster_id)
    if stored.node_id != node_id:
        raise IdentityMismatch(path, "node id", stored.node_id, node_id)


def check_ends(
    path: str, first: Index, last: Index, newest: SnapshotMeta | None, snapshots: SnapshotStore | None
) -> None:
    """Raise `CommittedEntriesLost` if the log starts after the snapshot or ends before it."""
    skipped = "".join(f"; {error}" for error in snapshots.passed_over) if snapshots is not None else ""
    if newest is None:
        if first != 1:
            raise CommittedEntriesLost(
                f"{path}: the log begins at index {first}, and no snapshot covers the earlier entries{skipped}"
            )
        return
    if first > newest.index + 1:
        raise CommittedEntriesLost(
            f"{path}: the log begins at index {first}, but the newest snapshot ends at {newest.index}{skipped}"
        )
    if last < newest.index:
        raise CommittedEntriesLost(f"{path}: the log ends at index {last}, before the snapshot's index {newest.index}")


def extend_terms(terms: list[tuple[Index, Term]], runs: tuple[tuple[Index, Term], ...]) -> None:
    """Append more `runs` of equal term. Raises `MalformedMessage` if the term descends."""
    index, term = runs[0]
    if terms and term < terms[-1][1]:
        raise MalformedMessage(f"entry {index} has term {term}, but the previous entry has term {terms[-1][1]}")
    terms += runs[1:] if terms and terms[-1][1] == term else runs


def check_terms(
    directory: str, stored: StoredHardState, newest: SnapshotMeta | None, terms: tuple[tuple[Index, Term], ...]
) -> None:
    """Raise if the hard state's term is behind, or the log contradicts the snapshot."""
    last_term = max(terms[-1][1] if terms else 0, newest.term if newest is not None else 0)
    if last_term > stored.hard_state.term:
        path = join(directory, hard_state_file.FILE_NAME)
        raise HardStateCorrupt(
            f"{path}: term is {stored.hard_state.term}, older than the log and snapshots, which reach term {last_term}"
        )
    if newest is None or not terms or newest.index < terms[0][0]:
        return
    at = next(term for first, term in reversed(terms) if first <= newest.index)
    if at != newest.term:
        raise CommittedEntriesLost(
            f"{directory}: entry {newest.index} of the log has term {at}, "
            f"the snapshot's last entry has term {newest.term}"
        )
