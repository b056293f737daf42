"""The request types: a batch of commands, a batch of queries, and a read barrier.

Large results arrive in several replies. Items that have their result leave the batch, so a retry
sends only the rest.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from typing import Final, Literal

from replog.client.call import Call, OnFailure
from replog.client.connection import REQUESTS_BYTES_TARGET
from replog.client.futures import make_ahead, set_error, set_result, set_results
from replog.client.sessions import NumberedBatch
from replog.config import MIB
from replog.errors import Busy, CommandFailed, ProposalTooLarge, QueryFailed, ReplogError, Unavailable, UpgradePending
from replog.rpc import client_pb2 as pb
from replog.rpc.failures import error_of
from replog.types import CommandError, Index

BATCH_ITEMS_MAX: Final = 4_096
BATCH_BYTES_MAX: Final = MIB
"""A batch is closed once it has this many items or bytes."""
_ITEM_OVERHEAD_BYTES: Final = 6
"""Protobuf overhead per command."""
_PART_ITEMS_MAX: Final = 32_768
"""Commands of `propose_many` per request. More would block the node's loop too long."""
READ_ATTEMPT_SECONDS_MAX: Final = 2.0
"""Time that a node gets to confirm a read. Then another is tried, in case it is partitioned."""

Result = bytes | CommandError
Consistency = Literal["linearizable", "lease", "stale"]
_CONSISTENCY = {"linearizable": pb.LINEARIZABLE, "lease": pb.LEASE, "stale": pb.STALE}
CONSISTENCIES: Final = tuple(_CONSISTENCY)


class Affinity:
    """Keeps related queries at the node that has answered the last of them, while it answers."""

    def __init__(self, address: str = "") -> None:
        self.address = address


class BatchCall(Call):
    """A batch with one future per item, or one future (`whole`) for all of them.

    In a large batch, half of the callers are resolved now and half in the next loop iteration. The
    node then works on the first half's next requests while the second half runs. Otherwise all
    callers would move in lockstep, and client and node would wait for each other.
    """

    resolved_together_max = 1_024
    """Batches up to this size are resolved together: a second message and sync would cost more than
    pipelining saves.
    """

    def __init__(self, *, timeout: float, on_failure: OnFailure) -> None:
        super().__init__(timeout=timeout, on_failure=on_failure)
        self.items: list[bytes] = []
        self.futures: list[asyncio.Future[bytes]] = []
        self.whole: asyncio.Future[list[Result]] | None = None
        self._whole_results: list[Result] = []
        self.spare: list[asyncio.Future[bytes]] = []
        """Preallocated futures (`make_ahead`), shared among the client's calls."""
        self._create_future = self._loop.create_future  # `get_running_loop` is a system call in Python 3.11

    def add(self, item: bytes) -> asyncio.Future[bytes]:
        """Add an item. The call must be `open`."""
        items, spare = self.items, self.spare
        items.append(item)
        size_bytes = self.size_bytes = self.size_bytes + len(item)
        if size_bytes >= BATCH_BYTES_MAX or len(items) >= BATCH_ITEMS_MAX:
            self.open = False
        future: asyncio.Future[bytes] = spare.pop() if spare else self._create_future()
        self.futures.append(future)
        return future

    def add_whole(self, items: list[bytes]) -> asyncio.Future[list[Result]]:
        """Set all items, with one future for all results. Takes ownership of the list."""
        assert not self.items
        self.items = items
        self.size_bytes = sum(map(len, items))
        self.open = False
        self.whole = self._create_future()
        return self.whole

    def _refuse_larger_than(self, limit: int, error: Callable[[int, int], ReplogError]) -> bool:
        """Fail items larger than `limit` (0 if unknown). Returns whether any are left."""
        if not limit or self.size_bytes <= limit or max(map(len, self.items)) <= limit:
            return True
        for item, future in zip(self.items, self.futures, strict=True):
            if len(item) > limit:
                set_error(future, error(len(item), limit))
        return self._keep(lambda item, _: len(item) <= limit)

    def drop_abandoned(self) -> None:
        """Remove the items whose callers have stopped waiting. The call ends if none is left."""
        if any(map(asyncio.Future.done, self.futures)):
            self._keep(lambda _, future: not future.done())

    def _keep(self, is_kept: Callable[[bytes, asyncio.Future[bytes]], bool]) -> bool:
        kept = [pair for pair in zip(self.items, self.futures, strict=True) if is_kept(*pair)]
        self.items, self.futures = [item for item, _ in kept], [future for _, future in kept]
        self.size_bytes = sum(map(len, self.items))
        if not kept:
            self._finish()
        return bool(kept)

    def resolve(self, reply: pb.Reply) -> bool:
        if reply.WhichOneof("content") != "results":
            raise ValueError("no results")
        answer = reply.results
        results: list[bytes] = list(answer.results)
        count = len(results)
        if count > len(self.items) or (count < len(self.items) and not answer.more):
            raise ValueError(f"{count} results for {len(self.items)} items")
        errors = {error.position: error_of(error.failure) for error in answer.errors} if answer.errors else None
        if self.whole is not None:
            self._whole_results += self._mixed(results, errors or {})
            if not answer.more:
                set_result(self.whole, self._whole_results)
        elif errors is None and count == 1:
            set_result(self.futures[0], results[0])  # fast path for a single command
        elif errors is None:
            half = min(count, max(self.resolved_together_max, (count + 1) // 2))
            set_results(self.futures[:half], results[:half])
            if half < count:
                self._loop.call_soon(set_results, self.futures[half:count], results[half:])
        else:
            for position, future in enumerate(self.futures[:count]):
                if position in errors:
                    set_error(future, errors[position])
                else:
                    set_result(future, results[position])
        if answer.more:
            del self.items[:count], self.futures[:count]
        return not answer.more

    def _mixed(self, results: list[bytes], errors: dict[int, ReplogError]) -> list[Result]:
        """Merge in the state machine's errors. Any other error fails the whole batch."""
        mixed: list[Result] = [*results]
        for position, error in errors.items():
            if not isinstance(error, CommandFailed):
                raise error
            if position >= len(mixed):
                raise ValueError(f"an error at {position} of {len(mixed)} items")
            mixed[position] = CommandError(error.kind, error.detail)
        return mixed

    def _finish(self) -> None:
        super()._finish()
        # The client may keep this call for a while; free its items now.
        self.items, self.futures = [], []

    def reject(self, error: BaseException) -> None:
        if self.whole is not None:
            set_error(self.whole, error)
        for future in self.futures:
            set_error(future, error)


class ProposeCall(BatchCall):
    what = "propose"
    largest_bytes = 0
    """The largest command of a `propose_many`, which may span several calls, or of a batch that may
    have been appended. If it is too large, all fail.
    """
    on_behalf_of = ""
    """See `replog.security.audit.on_behalf_of`."""

    def __init__(self, numbers: NumberedBatch, *, timeout: float, on_failure: OnFailure) -> None:
        super().__init__(timeout=timeout, on_failure=on_failure)
        self._numbers = numbers

    def fits(self, welcome: pb.Welcome) -> bool:
        self._numbers.welcomed(welcome.time)
        limit = welcome.entry_bytes_max
        if self.whole is None:
            if not self.maybe_appended:
                return self._refuse_larger_than(limit, ProposalTooLarge)
            # An earlier node may have had a higher limit. Dropping a command now would give its
            # number, and so its result, to the next one.
            self.largest_bytes = max(map(len, self.items), default=0)
        if limit and self.largest_bytes > limit:
            self.end(ProposalTooLarge(self.largest_bytes, limit))
            return False
        return True

    def fill(self, request: pb.Request) -> None:
        request.propose.commands.extend(self.items)
        request.propose.together = self.whole is not None
        if self.needs_forwarding:
            request.propose.hand_on = True
        if self.on_behalf_of:
            request.propose.on_behalf_of = self.on_behalf_of
        self._numbers.fill(request.propose)
        if len(self.futures) > 1:
            self._loop.call_soon(make_ahead, self.spare, len(self.futures))  # runs after the request is sent

    def resolve(self, reply: pb.Reply) -> bool:
        before = len(self.items)
        is_last = super().resolve(reply)
        self._numbers.answered(before - len(self.items))
        return is_last

    def renew_session(self) -> bool:
        return not self.maybe_appended and self._numbers.renew()

    def _finish(self) -> None:
        super()._finish()
        self._numbers.settle()


class ResendCall(ProposeCall):
    """Commands under the numbers of an earlier attempt, which another program or leader made."""

    def __init__(
        self, numbers: NumberedBatch, is_withdrawn: Callable[[], bool] | None, *, timeout: float, on_failure: OnFailure
    ) -> None:
        super().__init__(numbers, timeout=timeout, on_failure=on_failure)
        self._is_withdrawn = is_withdrawn

    def fits(self, welcome: pb.Welcome) -> bool:
        # A request that may still arrive somewhere needs its outcome, or could follow later ones.
        if not self.maybe_appended and self._is_withdrawn is not None and self._is_withdrawn():
            self.end(Unavailable("the caller has stopped waiting"))
            return False
        return super().fits(welcome)


class HandedOnCall(ProposeCall):
    """A client's commands, which a node forwards once. Only that client knows if it still waits."""

    def fits(self, welcome: pb.Welcome) -> bool:
        if (error := self.last_error) is not None:
            self.end(error if isinstance(error, Busy) else Unavailable(f"forwarding to the leader failed: {error}"))
            return False
        return super().fits(welcome)


class KeyedCall(ProposeCall):
    """A command with an idempotency key. It has its own session, so it keeps no order."""

    def fits(self, welcome: pb.Welcome) -> bool:
        if not welcome.takes_keys:
            self.end(UpgradePending(f"{welcome.node} takes no idempotency key from Python; upgrade the nodes first"))
            return False
        return super().fits(welcome)


class QueryCall(BatchCall):
    what = "query"
    is_read = True
    may_block_node = True
    resolved_together_max = 512
    consistency: Consistency = "linearizable"
    affinity: Affinity | None = None
    """The affinity records which node has answered."""
    staleness_max_ms = 0
    hold_seconds = 0.0
    """For a long poll: how long the node may wait until the query is due."""
    wants_index = False
    index: Index = 0
    """The log index of the state that gave the last response, if `wants_index`."""

    def fits(self, welcome: pb.Welcome) -> bool:
        return self._refuse_larger_than(welcome.query_bytes_max, _query_too_large)

    def resolve(self, reply: pb.Reply) -> bool:
        self.index = reply.results.index
        if self.affinity is not None:
            self.affinity.address = self.sent_to
        return super().resolve(reply)

    def fill(self, request: pb.Request) -> None:
        query = request.query
        query.requests.extend(self.items)
        query.consistency = _CONSISTENCY[self.consistency]
        query.wants_index = self.wants_index
        query.staleness_max_ms = self.staleness_max_ms
        query.timeout_ms = _attempt_ms(self.deadline)
        if self.hold_seconds:
            query.wait_ms = min(_left_ms(self.deadline), int(self.hold_seconds * 1000))
        query.wanted_ms = _left_ms(self.deadline)


class ConnectCall(BatchCall):
    """Waits for a connection, with the retries and errors of any request, and sends nothing."""

    what = "connect"
    is_read = True
    is_traced = False

    def fits(self, welcome: pb.Welcome) -> bool:  # noqa: ARG002 - the interface
        set_results(self.futures, self.items)
        self._finish()
        return False


class BarrierCall(Call):
    what = "read barrier"
    is_read = True

    def __init__(self, *, timeout: float, on_failure: OnFailure) -> None:
        super().__init__(timeout=timeout, on_failure=on_failure)
        self.future: asyncio.Future[Index] = asyncio.get_running_loop().create_future()

    def fill(self, request: pb.Request) -> None:
        request.barrier.timeout_ms = _attempt_ms(self.deadline)

    def resolve(self, reply: pb.Reply) -> bool:
        if reply.WhichOneof("content") != "barrier":
            raise ValueError("no index")
        set_result(self.future, reply.barrier.index)
        return True

    def reject(self, error: BaseException) -> None:
        set_error(self.future, error)


def in_parts(commands: list[bytes]) -> Iterator[list[bytes]]:
    """Split `commands` into lists that each fit in one request."""
    size = sum(map(len, commands)) + len(commands) * _ITEM_OVERHEAD_BYTES
    if 0 < len(commands) <= _PART_ITEMS_MAX and size <= REQUESTS_BYTES_TARGET:
        yield commands
        return
    start = size = 0
    for at, command in enumerate(commands):
        command_bytes = len(command) + _ITEM_OVERHEAD_BYTES
        if at > start and (size + command_bytes > REQUESTS_BYTES_TARGET or at - start == _PART_ITEMS_MAX):
            yield commands[start:at]
            start, size = at, 0
        size += command_bytes
    if start < len(commands):
        yield commands[start:]


def _query_too_large(size_bytes: int, limit_bytes: int) -> QueryFailed:
    return QueryFailed(
        "RequestTooLarge",
        f"the request has {size_bytes} bytes, the limit is {limit_bytes} bytes; split it into smaller requests",
    )


def _left_ms(deadline: float) -> int:
    return max(1, int((deadline - asyncio.get_running_loop().time()) * 1000))


def _attempt_ms(deadline: float) -> int:
    """Milliseconds that a node gets to confirm a read, capped by `deadline`."""
    return min(_left_ms(deadline), int(READ_ATTEMPT_SECONDS_MAX * 1000))
