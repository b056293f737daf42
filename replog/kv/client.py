"""The key-value store as its users see it: keys and values instead of bytes of commands."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from types import TracebackType
from typing import Final, Self, TypeVar

from replog.client.client import ReplogClient
from replog.client.follow import LongPolls
from replog.client.requests import Consistency
from replog.errors import ClientClosed, CommandFailed, QueryFailed, TryElsewhere, TryLater
from replog.kv import commands
from replog.kv.commands import (
    HISTORY_BYTES_MAX,
    PAGE_ITEMS_MAX,
    TTL_SECONDS_MAX,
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
from replog.validation.arguments import NUMBER_MAX, WrongArgument, check_bytes, check_number, check_sequence, check_type

_R = TypeVar("_R", bound=Result)
_PAUSE_SECONDS_MIN: Final = 0.01
_PAUSE_SECONDS_MAX: Final = 0.2
"""Between two requests of a watch that has to poll, as at a node of an older release."""
_AGE_SECONDS_MAX: Final = 2.0
"""A watch leaves a node whose state is older. That one may be cut off from its peers."""


class KeyValueClient:
    """Commands and queries over a `ReplogClient`, with its errors.

    Reads are linearizable unless another consistency is named. Keys and values are `bytes`, and
    nothing else, as with `ReplogClient`. What the store refuses raises `CommandFailed`, or
    `QueryFailed`; its `kind` is the name of an error in `replog.kv.errors`.
    """

    def __init__(self, client: ReplogClient) -> None:
        """Takes the client over: closing this closes it."""
        check_type("client", client, ReplogClient)
        self.client = client
        self._long_polls = LongPolls(client._attempts, client._timeout, client._enter)

    # -- writing ----------------------------------------------------------------------------------

    async def put(self, key: bytes, value: bytes, *, lease: int = 0, timeout: float | None = None) -> int:
        """Returns the new revision. The key ends with `lease`, if one is named."""
        check_bytes("key", key)
        check_bytes("value", value)
        if lease:
            _check_lease(lease)
            return (await self.ask(Put(commands.check_key(key), value, lease), timeout=timeout)).revision
        return commands.decode_revision(await self.client.propose(commands.encode_put(key, value), timeout=timeout))

    async def put_many(self, items: Sequence[tuple[bytes, bytes]], *, timeout: float | None = None) -> list[int]:
        """Put all items in one batch; returns their revisions in order."""
        check_sequence("items", items, "(key, value)")
        for position, item in enumerate(items):
            check_sequence(f"items[{position}]", item, "key and value")
            if len(item) != 2:
                raise WrongArgument(f"items[{position}]", item, "a key and a value")
            check_bytes(f"items[{position}] key", item[0])
            check_bytes(f"items[{position}] value", item[1])
        results = await self.client.propose_many(
            [commands.encode_put(key, value) for key, value in items], timeout=timeout
        )
        revisions: list[int] = []
        for result in results:
            assert isinstance(result, bytes), "a well-formed put does not fail"
            revisions.append(commands.decode_revision(result))
        return revisions

    async def delete(self, key: bytes, *, timeout: float | None = None) -> int:
        """Returns the revision of the deletion, 0 when there was nothing to delete."""
        check_bytes("key", key)
        answer = await self.ask(Delete(commands.check_key(key)), timeout=timeout)
        return answer.revision if _result(answer, Deleted).count else 0

    async def compare_and_set(
        self, key: bytes, value: bytes, expected: bytes | int | None, *, timeout: float | None = None
    ) -> CasResult:
        """Set `key` if it has the expected value, or revision, or is absent (None)."""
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
        """Do all of `success` if every comparison holds, otherwise all of `failure`.

        The answer has a `Decided`, with a result for each operation that was done. A transaction
        that writes in no branch is a linearizable read: it needs only the reader role.
        """
        transaction = Transaction(list(compare), list(success), list(failure))
        payload = commands.encode_checked(transaction)
        if commands.only_reads(transaction):
            try:
                return commands.decode_answer(await self.client.query(payload, timeout=timeout))
            except QueryFailed as error:
                if error.kind != commands.InvalidCommand.__name__:  # older nodes take it only as a command
                    raise CommandFailed(error.kind, error.detail) from None
        return commands.decode_answer(await self.client.propose(payload, timeout=timeout))

    async def ask(self, command: Command, *, timeout: float | None = None) -> Answer:
        """Have any command done; see `replog.kv.commands`."""
        return commands.decode_answer(await self.client.propose(commands.encode_checked(command), timeout=timeout))

    # -- leases -----------------------------------------------------------------------------------

    async def grant(self, ttl: int, *, timeout: float | None = None) -> int:
        """Make a lease that ends after `ttl` seconds without a renewal. Returns its number."""
        check_number("ttl", ttl, 1, TTL_SECONDS_MAX)
        lease = commands.draw_lease()
        await self.ask(Grant(lease, ttl), timeout=timeout)
        return lease

    async def renew(self, lease: int, *, timeout: float | None = None) -> bool:
        """Whether there was still such a lease. Then it has its full time again."""
        _check_lease(lease)
        return _result(await self.ask(Renew(lease), timeout=timeout), Leased).ttl > 0

    async def revoke(self, lease: int, *, timeout: float | None = None) -> None:
        """End a lease, and its keys with it."""
        _check_lease(lease)
        await self.ask(Revoke(lease), timeout=timeout)

    async def compact(self, revision: int, *, timeout: float | None = None) -> None:
        """Forget what was replaced or deleted before `revision`. This needs the role admin."""
        check_number("revision", revision)
        await self._ask_as_admin(Compact(revision), timeout)

    async def _ask_as_admin(self, command: Compact | Keep, timeout: float | None) -> None:
        """In a batch of its own: a refusal is for all commands of a batch."""
        (result,) = await self.client.propose_many([commands.encode_checked(command)], timeout=timeout)
        if not isinstance(result, bytes):
            raise CommandFailed(result.kind, result.message)
        commands.decode_answer(result)

    async def keep_history(
        self, *, revisions: int = 0, size_bytes: int = HISTORY_BYTES_MAX, timeout: float | None = None
    ) -> None:
        """Set both limits at which the store compacts by itself; 0: no limit. For admins.

        It forgets the older half of its history when one of them is reached.
        """
        check_number("revisions", revisions)
        check_number("size_bytes", size_bytes)
        await self._ask_as_admin(Keep(revisions, size_bytes), timeout)

    # -- reading ----------------------------------------------------------------------------------

    async def get(
        self, key: bytes, *, consistency: Consistency = "linearizable", timeout: float | None = None
    ) -> Item | None:
        """None: the key is absent."""
        check_bytes("key", key)
        page = await self.range(Range(key=commands.check_key(key)), consistency=consistency, timeout=timeout)
        items = _result(page, Found).items
        return items[0] if items else None

    async def get_value(
        self, key: bytes, *, consistency: Consistency = "linearizable", timeout: float | None = None
    ) -> bytes | None:
        """As `get`, but the value alone, which is quicker."""
        check_bytes("key", key)
        answer = await self.client.query(commands.encode_get(key), consistency=consistency, timeout=timeout)
        found = commands.decode_found(answer)
        return found[1] if found is not None else None

    async def range(
        self, wanted: Range, *, consistency: Consistency = "linearizable", timeout: float | None = None
    ) -> Answer:
        """The answer has a `Found`."""
        check_type("wanted", wanted, Range)
        answer = await self.client.query(commands.encode_query(wanted), consistency=consistency, timeout=timeout)
        return commands.decode_answer(answer)

    async def scan(
        self, prefix: bytes = b"", *, consistency: Consistency = "linearizable", timeout: float | None = None
    ) -> AsyncIterator[Item]:
        """Every key that begins with `prefix`, in the order of bytes.

        They are read in pages, all at one revision unless the reads are stale. `timeout`: seconds
        for each page.
        """
        check_bytes("prefix", prefix)
        begin, end, revision = prefix or b"\0", commands.end_of(prefix), 0
        while True:
            wanted = Range(key=begin, end=end, revision=revision, limit=PAGE_ITEMS_MAX)
            answer = await self.range(wanted, consistency=consistency, timeout=timeout)
            found = _result(answer, Found)
            for item in found.items:
                yield item
            if not found.more:
                return
            begin = found.items[-1].key + b"\0"
            if consistency != "stale":  # another node may not have the revision yet
                revision = revision or answer.revision

    async def watch(self, key: bytes, end: bytes = b"", *, since: int = 0) -> AsyncGenerator[Item, None]:
        """Every write to a range, in order, until you stop; a deletion has the version 0.

        `end`: as `replog.kv.commands` has it; `end_of` makes it for a prefix. `since`: the first
        revision that counts; 0: what comes from now on. The node pushes each write as it
        applies it, and the watch resumes on another node after a failure.

        Raises `QueryFailed` when what comes next is forgotten (``RevisionCompacted``): `since` was
        too old, or you were half a minute or 8 MiB of writes behind a compaction. Then read the
        keys, and watch on from the revision of that answer. Raises `ClientClosed` after `close`.
        """
        check_bytes("key", key)
        check_bytes("end", end)
        check_number("since", since)
        goes_on = not since
        if goes_on:
            since = (await self.range(Range(key=commands.check_key(key), count_only=True))).revision + 1
        clock = asyncio.get_running_loop().time
        pause, skipped = _PAUSE_SECONDS_MIN, 0
        while True:
            wanted = commands.encode_query(Changes(commands.check_key(key), end, since, skipped, goes_on))
            asked = clock()
            try:
                answer = commands.decode_answer(await self._long_polls.ask(wanted, _AGE_SECONDS_MAX))
            except ClientClosed:
                raise
            except (TryLater, TryElsewhere):
                await asyncio.sleep(_PAUSE_SECONDS_MAX)
                continue
            changed = _result(answer, Changed)
            if changed.items or clock() - asked >= _PAUSE_SECONDS_MAX:
                pause = _PAUSE_SECONDS_MIN
            elif changed.following > answer.revision:  # nothing to tell, yet the node did not wait
                await asyncio.sleep(pause)
                pause = min(2 * pause, _PAUSE_SECONDS_MAX)
            for item in changed.items:
                yield item
            since, skipped, goes_on = changed.following, changed.skipped, True

    async def close(self) -> None:
        await self.client.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()


def _check_lease(lease: object) -> None:
    """etcd's clients may choose a negative one."""
    check_number("lease", lease, -NUMBER_MAX - 1)


def _result(answer: Answer, kind: type[_R]) -> _R:
    assert isinstance(answer.result, kind), "the store answers what it was asked"
    return answer.result
