"""The disk engine carries out large transactions, and the end of large leases, in steps."""

from __future__ import annotations

from collections.abc import Generator, Iterable
from functools import partial
from typing import Final

from replog.kv.commands import Decided, Delete, Deleted, Operation, Result, Transaction
from replog.kv.disk import versions
from replog.kv.leases import Leases
from replog.kv.ranges import NEWEST
from replog.kv.steps import finished
from replog.kv.transactions import OperationPlan, Transactions, has_single_mark, is_large
from replog.kv.versions.scans import scan

_LEASED_INLINE_MAX: Final = 8
"""If leases that end together have more keys in total, those are deleted in steps, on a branch."""


class DiskTransactions(Transactions):
    """The steps write to a branch, so keys still change only in the last one.

    The key sets of leases change earlier. They are derived state, and no result depends on them
    before the command has finished.
    """

    _versions: versions.DiskVersions

    def __init__(self, key_space: versions.DiskVersions, leases: Leases) -> None:
        super().__init__(key_space, leases)
        self._unmerged: versions.Branch | None = None
        self._removed: dict[int, int] = {}
        """The leases whose keys that branch has deleted, each with the revision before it ends."""

    def prepare_expiry(self, leases: Iterable[int], newest: int) -> Generator[None, None, None]:
        """Delete their keys on one branch. Once the first is revoked, the others must follow."""
        found, removed, revision = [*map(self._leases.find, leases)], {}, newest
        for lease in found:
            removed[lease.lease] = revision
            revision += bool(lease.keys)
        if [*removed.items()] == [*self._removed.items()]:
            return
        self._unmerged, self._removed = None, {}
        if sum([len(lease.keys) for lease in found]) <= _LEASED_INLINE_MAX:
            return
        branch = versions.Branch(self._versions)
        for lease in found:
            if keys := lease.keys:
                yield from branch.remove_keys(removed[lease.lease] + 1, keys, has_single_mark=is_large(keys))
        self._unmerged, self._removed = branch, removed

    def revoke(self, lease: int, newest: int) -> int:
        """`prepare_expiry` must directly precede the first of consecutive calls."""
        keys = self._leases.end(lease)
        if self._removed.pop(lease, None) is None:
            assert not self._removed
            finished(self._versions.remove_keys(newest + 1, keys, has_single_mark=is_large(keys)))
        elif not self._removed:
            # Only with the last lease: the expiry loop counts `appended`, and would stop too early.
            assert self._unmerged is not None
            self._unmerged.merge()
            self._unmerged = None
        return newest + bool(keys)

    def run(
        self, operation: Operation, newest: int, *, encodes: bool = False
    ) -> Generator[None, None, tuple[Result, int]]:
        plan = OperationPlan(self._versions, self._leases, newest, encodes=encodes)
        yield from plan.add(operation)
        before, self.copied_bytes = self._versions.appended, 0
        if plan.writes <= versions.STEP:
            result = self._carry_out(operation, newest + 1, plan)
        else:
            branch = versions.Branch(self._versions)
            on_branch = DiskTransactions(branch, self._leases)
            result = yield from on_branch._carry_out_in_steps(operation, newest + 1, plan)
            branch.merge()
            self.copied_bytes = on_branch.copied_bytes
        return result, newest + (self._versions.appended > before)

    def _carry_out_in_steps(
        self, operation: Operation, revision: int, plan: OperationPlan
    ) -> Generator[None, None, Result]:
        yield
        if isinstance(operation, Transaction):
            holds, results = plan.branches.popleft(), []
            for each in operation.success if holds else operation.failure:
                results.append((yield from self._carry_out_in_steps(each, revision, plan)))  # noqa: PERF401
            return Decided(holds, results)  # type: ignore[arg-type]  # they have no other results
        if isinstance(operation, Delete):
            steps = scan(self._versions, operation.key, operation.end, NEWEST)
            count = yield from self._versions.remove_in_steps(revision, steps, partial(has_single_mark, operation))
            return Deleted(count, plan.deleted.popleft()[0])
        return self._carry_out(operation, revision, plan)
