"""`KeyValueClient`: the typed client of the key-value store."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import aclosing
from types import TracebackType
from typing import Final, Self, TypeVar

from replog.client.client import ReplogClient
from replog.client.requests import CONSISTENCIES, Consistency
from replog.config import check_choice
from replog.errors import ClientClosed, CommandFailed, QueryFailed, TryElsewhere, TryLater
from replog.kv import commands
from replog.kv.commands import (
    HISTORY_BYTES_MAX,
    PAGE_ITEMS_MAX,
    TTL_SECONDS_MAX,
    Alarm,
    Answer,
    CasResult,
    Changed,
    Changes,
    Command,
    Compact,
    Compare,
    Decided,
    Delete,
    Deleted,
    Field,
    Found,
    Grant,
    Item,
    Keep,
    Leased,
    Put,
    Range,
    Relation,
    Renew,
    Result,
    Revoke,
    Transaction,
)
from replog.service.check import ExpectedService
from replog.service.leases.renewals import renewing
from replog.statemachine.kinds import MachineKind
from replog.types import CommandError
from replog.validation.arguments import (
    NUMBER_MAX,
    WrongArgument,
    check_bytes,
    check_number,
    check_sequence,
    check_type,
    refuse_overrides,
)

_R = TypeVar("_R", bound=Result)
_PAUSE_SECONDS_MIN: Final = 0.01
_PAUSE_SECONDS_MAX: Final = 0.2
"""Backoff limit for a watch that has to poll, because its node responds immediately."""
_AGE_SECONDS_MAX: Final = 2.0
"""A watch leaves a node whose state is older than this, because it may be partitioned."""
_SERVICE: Final = ExpectedService(
    kind=MachineKind.KEY_VALUE,
    probe=commands.encode_query(Range(key=b"\0", count_only=True)),
    is_answer=lambda response: isinstance(commands.decode_answer(response).result, Found),
)


class KeyValueClient:
    """A client of the key-value store, built on a `ReplogClient` and raising the same errors.

    Keys and values must be `bytes`. Reads are linearizable by default. A request that the store
    rejects raises `CommandFailed` or `QueryFailed`, whose `kind` is the name of an error in
    `replog.kv.errors`.
    """

    def __init_subclass__(cls) -> None:
        super().__init_subclass__()
        refuse_overrides(cls, ask="execute")

    def __init__(self, client: ReplogClient) -> None:
        """Take ownership of `client`: `close` closes it too."""
        if not isinstance(client, ReplogClient):
            raise WrongArgument(
                "client", client, "ReplogClient for asyncio; threads use replog.blocking.KeyValueClient"
            )
        self.client = client
        self._long_polls = client._replog_long_polls
        self._replog_is_checked = False

    async def _replog_check(self, timeout: float | None, consistency: Consistency = "linearizable") -> float | None:
        """Raise `WrongService` unless the cluster hosts the store. Returns the time left."""
        check_type("consistency", consistency, str)  # a wrong argument must not wait for a connection
        check_choice("consistency", consistency, CONSISTENCIES)
        self._replog_is_checked, timeout = await self.client._replog_expect(_SERVICE, timeout)
        return timeout

    # -- writing ----------------------------------------------------------------------------------

    async def put(self, key: bytes, value: bytes, *, lease: int = 0, timeout: float | None = None) -> int:
        """Set `key` and return the new revision. The key is deleted when its `lease` ends."""
        check_bytes("key", key)
        check_bytes("value", value)
        if lease:
            _check_lease(lease)
            return (await self.execute(Put(commands.check_key(key), value, lease), timeout=timeout)).revision
        payload = commands.encode_put(key, value)
        if not self._replog_is_checked:
            timeout = await self._replog_check(timeout)
        return commands.decode_revision(await self.client.propose(payload, timeout=timeout))

    async def put_many(self, items: Sequence[tuple[bytes, bytes]], *, timeout: float | None = None) -> list[int]:
        """Put all items in one batch and return their revisions in order."""
        check_sequence("items", items, "(key, value)")
        for position, item in enumerate(items):
            check_sequence(f"items[{position}]", item, "key and value")
            if len(item) != 2:
                raise WrongArgument(f"items[{position}]", item, "a key and a value")
            check_bytes(f"items[{position}] key", item[0])
            check_bytes(f"items[{position}] value", item[1])
        payloads = [commands.encode_put(key, value) for key, value in items]
        if not self._replog_is_checked:
            timeout = await self._replog_check(timeout)
        results = await self.client.propose_many(payloads, timeout=timeout)
        return [commands.decode_revision(_succeeded(result)) for result in results]

    async def delete(self, key: bytes, *, timeout: float | None = None) -> int:
        """Delete `key` and return the revision of the deletion, or 0 if the key was absent."""
        check_bytes("key", key)
        answer = await self.execute(Delete(commands.check_key(key)), timeout=timeout)
        return answer.revision if _result(answer, Deleted).count else 0

    async def compare_and_set(
        self, key: bytes, value: bytes, expected: bytes | int | None, *, timeout: float | None = None
    ) -> CasResult:
        """Atomically set `key` if it matches `expected`: a value, a revision or None (absent).

        The result is true if it did, as is its `swapped`.
        """
        check_bytes("key", key)
        check_bytes("value", value)
        if expected is not None and not isinstance(expected, (bytes, int)):
            raise WrongArgument("expected", expected, "bytes (a value), int (a revision) or None")
        if isinstance(expected, int):
            check_number("expected", expected)
        field = Field.VALUE if isinstance(expected, bytes) else Field.REVISION
        compare = Compare(commands.check_key(key), Relation.EQUAL, field, expected if expected is not None else 0)
        answer = await self.transaction([compare], [Put(key, value)], [Range(key=key, keys_only=True)], timeout=timeout)
        decided = _result(answer, Decided)
        if decided.succeeded:
            return CasResult(True, answer.revision)
        (found,) = decided.results
        assert isinstance(found, Found)
        return CasResult(False, found.items[0].revision if found.items else 0)

    async def transaction(
        self,
        compare: Sequence[Compare],
        success: Sequence[commands.Operation],
        failure: Sequence[commands.Operation] = (),
        *,
        timeout: float | None = None,
    ) -> Answer:
        """Atomically run `success` if every comparison holds, and `failure` otherwise.

        The answer is true if `success` has run. Its `result` is a `Decided`, with one result per
        executed operation. A transaction that writes in neither branch is a linearizable read and
        needs only the reader role.
        """
        transaction = Transaction(list(compare), list(success), list(failure))
        payload = commands.encode_checked(transaction)
        if not self._replog_is_checked:
            timeout = await self._replog_check(timeout)
        if commands.only_reads(transaction):
            try:
                return commands.decode_answer(await self.client.query(payload, timeout=timeout))
            except QueryFailed as error:
                raise CommandFailed(error.kind, error.detail) from None
        return commands.decode_answer(await self.client.propose(payload, timeout=timeout))

    async def execute(self, command: Command, *, timeout: float | None = None) -> Answer:
        """Propose any command of `replog.kv.commands` and return its answer."""
        payload = commands.encode_checked(command)
        if not self._replog_is_checked:
            timeout = await self._replog_check(timeout)
        if type(command) is Renew:
            with renewing():
                return commands.decode_answer(await self.client.propose(payload, timeout=timeout))
        return commands.decode_answer(await self.client.propose(payload, timeout=timeout))

    # -- leases -----------------------------------------------------------------------------------

    async def grant(self, ttl: int, *, timeout: float | None = None) -> int:
        """Create a lease that expires after `ttl` seconds without a renewal, and return its ID."""
        check_number("ttl", ttl, 1, TTL_SECONDS_MAX)
        lease = commands.new_lease_id()
        await self.execute(Grant(lease, ttl), timeout=timeout)
        return lease

    async def renew(self, lease: int, *, timeout: float | None = None) -> bool:
        """Reset a lease to its full TTL. Returns False if the lease no longer exists.

        A renewal does not wait for this client's other commands.
        """
        _check_lease(lease)
        return _result(await self.execute(Renew(lease), timeout=timeout), Leased).ttl > 0

    async def revoke(self, lease: int, *, timeout: float | None = None) -> None:
        """Revoke a lease and delete the keys attached to it."""
        _check_lease(lease)
        await self.execute(Revoke(lease), timeout=timeout)

    async def compact(self, revision: int, *, timeout: float | None = None) -> None:
        """Discard the versions replaced or deleted before `revision`. Needs the admin role."""
        check_number("revision", revision)
        await self._replog_execute_as_admin(Compact(revision), timeout)

    async def _replog_execute_as_admin(self, command: Alarm | Compact | Keep, timeout: float | None) -> None:
        """Send `command` in its own batch, because a permission error fails the whole batch."""
        payload = commands.encode_checked(command)
        if not self._replog_is_checked:
            timeout = await self._replog_check(timeout)
        (result,) = await self.client.propose_many([payload], timeout=timeout)
        commands.decode_answer(_succeeded(result))

    async def keep_history(
        self, *, revisions: int = 0, size_bytes: int = HISTORY_BYTES_MAX, timeout: float | None = None
    ) -> None:
        """Set both limits for automatic compaction; 0 means no limit. Needs the admin role.

        When either limit is reached, the store discards the older half of its history.
        """
        check_number("revisions", revisions)
        check_number("size_bytes", size_bytes)
        await self._replog_execute_as_admin(Keep(revisions, size_bytes), timeout)

    # -- reading ----------------------------------------------------------------------------------

    async def get(
        self, key: bytes, *, consistency: Consistency = "linearizable", timeout: float | None = None
    ) -> Item | None:
        """Return the item of `key`, or None if the key is absent."""
        check_bytes("key", key)
        page = await self.range(Range(key=commands.check_key(key)), consistency=consistency, timeout=timeout)
        items = _result(page, Found).items
        return items[0] if items else None

    async def get_value(
        self, key: bytes, *, consistency: Consistency = "linearizable", timeout: float | None = None
    ) -> bytes | None:
        """Return only the value of `key`, or None if the key is absent. Faster than `get`."""
        check_bytes("key", key)
        request = commands.encode_get(key)
        if not self._replog_is_checked:
            timeout = await self._replog_check(timeout, consistency)
        answer = await self.client.query(request, consistency=consistency, timeout=timeout)
        found = commands.decode_found(answer)
        return found[1] if found is not None else None

    async def range(
        self, wanted: Range, *, consistency: Consistency = "linearizable", timeout: float | None = None
    ) -> Answer:
        """Read one page of a key range. The answer's `result` is a `Found`."""
        check_type("wanted", wanted, Range)
        request = commands.encode_query(wanted)
        if not self._replog_is_checked:
            timeout = await self._replog_check(timeout, consistency)
        answer = await self.client.query(request, consistency=consistency, timeout=timeout)
        return commands.decode_answer(answer)

    async def scan(
        self, prefix: bytes = b"", *, consistency: Consistency = "linearizable", timeout: float | None = None
    ) -> AsyncIterator[Item]:
        """Iterate over all keys that start with `prefix`, in byte order.

        Keys are fetched in pages, all at one revision unless `consistency` is `"stale"`. `timeout`
        applies to each page.
        """
        async with aclosing(self._replog_scan_pages(prefix, consistency, timeout)) as pages:
            async for page in pages:
                for item in page:
                    yield item

    async def _replog_scan_pages(
        self, prefix: bytes, consistency: Consistency, timeout: float | None
    ) -> AsyncGenerator[Sequence[Item], None]:
        check_bytes("prefix", prefix)
        begin, end, revision = prefix or b"\0", commands.end_of(prefix), 0
        while True:
            wanted = Range(key=begin, end=end, revision=revision, limit=PAGE_ITEMS_MAX)
            answer = await self.range(wanted, consistency=consistency, timeout=timeout)
            found = _result(answer, Found)
            yield found.items
            if not found.more:
                return
            begin = found.items[-1].key + b"\0"
            if consistency != "stale":  # another node may not have the revision yet
                revision = revision or answer.revision

    async def watch(self, key: bytes, end: bytes = b"", *, since: int = 0) -> AsyncGenerator[Item, None]:
        """Yield every write to a key or range, in revision order. A deletion has version 0.

        `end` is the exclusive end of the range; `end_of` computes it for a prefix. `since` is the
        first revision to report; 0 reports only new writes. The node pushes each write as it
        applies it, and the watch resumes on another node after a failure.

        Raises `QueryFailed` of kind `RevisionCompacted` if the next revision has been compacted:
        `since` was too old, or the watch lagged a compaction by 30 seconds or 8 MiB of writes. To
        recover, read the keys and watch from the revision of that answer. Raises `ClientClosed`
        after `close`.
        """
        async with aclosing(self._replog_watch_pages(key, end, since)) as pages:
            async for page in pages:
                for item in page:
                    yield item

    async def _replog_watch_pages(self, key: bytes, end: bytes, since: int) -> AsyncGenerator[Sequence[Item], None]:
        check_bytes("key", key)
        check_bytes("end", end)
        check_number("since", since)
        resumes = not since
        if resumes:
            since = (await self.range(Range(key=commands.check_key(key), count_only=True))).revision + 1
        clock = asyncio.get_running_loop().time
        pause, skipped = _PAUSE_SECONDS_MIN, 0
        while True:
            wanted = commands.encode_query(Changes(commands.check_key(key), end, since, skipped, resumes))
            sent_at = clock()
            try:
                if not self._replog_is_checked:
                    await self._replog_check(None)
                answer = commands.decode_answer(await self._long_polls.query(wanted, _AGE_SECONDS_MAX))
            except ClientClosed:
                raise
            except (TryLater, TryElsewhere):
                await asyncio.sleep(_PAUSE_SECONDS_MAX)
                continue
            changed = _result(answer, Changed)
            if changed.items or clock() - sent_at >= _PAUSE_SECONDS_MAX:
                pause = _PAUSE_SECONDS_MIN
            elif changed.following > answer.revision:  # no events, yet the node did not wait
                await asyncio.sleep(pause)
                pause = min(2 * pause, _PAUSE_SECONDS_MAX)
            yield changed.items
            since, skipped, resumes = changed.following, changed.skipped, True

    async def close(self) -> None:
        """Close the underlying `ReplogClient`."""
        await self.client.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()


def _check_lease(lease: object) -> None:
    """Negative IDs are valid, because etcd clients may choose them."""
    check_number("lease", lease, -NUMBER_MAX - 1)


def _result(answer: Answer, kind: type[_R]) -> _R:
    assert isinstance(answer.result, kind), "the store answers what it was asked"
    return answer.result


def _succeeded(result: bytes | CommandError) -> bytes:
    if not isinstance(result, bytes):
        raise CommandFailed(result.kind, result.message)
    return result
