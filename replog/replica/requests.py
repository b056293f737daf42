"""Requests other than proposals: reads, membership changes, transfers and snapshots."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from replog.errors import ReplogError
from replog.raft.core import RaftCore
from replog.replica.effects import Answer, Effect, Fail
from replog.replica.inputs import Inputs
from replog.replica.pending import PendingReads
from replog.replica.snapshots.policy import Snapshots


def take_requests(
    inputs: Inputs,
    core: RaftCore,
    pending_reads: PendingReads,
    snapshots: Snapshots,
    refusal: Callable[[], ReplogError | None],
) -> Iterator[Effect]:
    """Start the requests in `inputs`. `refusal` returns the error, if any, that reads must get."""
    for call, waiter in inputs.requests:
        try:
            value = call()
        except ReplogError as error:
            yield Fail([waiter], error)
        else:
            yield Answer([waiter], value)
    for change, waiter in inputs.changes:
        try:
            pending_reads.add_change(change(), waiter)
        except ReplogError as error:
            yield Fail([waiter], error)
    if inputs.snapshot_requests:
        yield from snapshots.request(inputs.snapshot_requests)
    for waiters, verb in ((inputs.reads, core.read_index), (inputs.lease_reads, core.lease_read)):
        if waiters:
            reason = refusal()
            if reason is None:
                yield from pending_reads.begin_read(waiters, verb, inputs.now_ticks)
            else:
                yield Fail(waiters, reason)
