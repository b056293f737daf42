"""Transactions with many writes, which the disk engine carries out in steps."""

from __future__ import annotations

from collections.abc import Generator
from functools import partial

from replog.kv.commands import Decided, Delete, Deleted, Operation, Result, Transaction
from replog.kv.disk import versions
from replog.kv.ranges import NEWEST
from replog.kv.transactions import Plan, Transactions, has_single_mark
from replog.kv.versions import scan


class DiskTransactions(Transactions):
    """The steps write to a branch, so keys still change only in the last one.

    The key sets of leases change earlier. They are derived state, and no result depends on them
    before the command has finished.
    """

    _versions: versions.DiskVersions

    def run(
        self, operation: Operation, newest: int, *, encodes: bool = False
    ) -> Generator[None, None, tuple[Result, int]]:
        plan = Plan(self._versions, self._leases, newest, encodes=encodes)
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

    def _carry_out_in_steps(self, operation: Operation, revision: int, plan: Plan) -> Generator[None, None, Result]:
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
