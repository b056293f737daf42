"""The key-value state machine. Its state is a function of the log.

The store is multi-versioned (MVCC, `replog.kv.versions`), which provides reads at older revisions,
watches with history and consistent pagination.

Nodes periodically compare state digests (`replog.replica.audit`). The digest is a sum
of checksums ("marks"), one per write and per lease. It is maintained incrementally, so reading it
is free.

The digest detects divergence in `apply`, but not later memory corruption. Writing a snapshot
detects that, because it verifies each version against its mark. On a mismatch the snapshot is
abandoned and the digest is poisoned, so that the other nodes notice.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Generator, Iterator, Sequence
from itertools import islice
from struct import Struct
from threading import Lock
from typing import Any, BinaryIO, Final, TypeVar, cast

from msgspec import msgpack
from msgspec.structs import replace

from replog.cluster_version import VERSION_2
from replog.errors import Unavailable
from replog.kv import screening
from replog.kv.adoption import Adoption, adopt
from replog.kv.auth import Auth
from replog.kv.commands import (
    GET,
    OTHER,
    PAGE_BYTES_MAX,
    PUT,
    Adopt,
    Alarm,
    Answer,
    Changed,
    Changes,
    Compact,
    Decided,
    Delete,
    Done,
    Field,
    Found,
    Grant,
    InvalidCommand,
    Keep,
    Leased,
    Order,
    Put,
    Range,
    Renew,
    Result,
    Revoke,
    Transaction,
    Written,
    check_key,
    decode_command,
    decode_query,
    encode_answer,
)
from replog.kv.errors import RevisionCompacted, StoreRefusal
from replog.kv.leases import Leases
from replog.kv.legacy import format_1_kv, version_2_kv
from replog.kv.ranges import find_range, gathered, read_range
from replog.kv.rules import rules_of
from replog.kv.service import StoreService
from replog.kv.snapshot import Head, MemoryCorruption, StoreSnapshot, leases_of, read_magic, read_state
from replog.kv.steps import finished
from replog.kv.transactions import MemoryTransactions, Transactions, check_operation, check_rules, plain_puts
from replog.kv.versions.keyspace import CompactionPolicy, KeySpace
from replog.kv.versions.past import HistoryCursor, written_to
from replog.kv.versions.version import MARK_MASK, VERSION_BYTES
from replog.kv.versions.versions import MemoryVersions
from replog.service import Service, ServiceContext
from replog.statemachine import AppliesInSteps, CommandError, ScreensCommands, beyond_loss
from replog.statemachine.digests import Digest
from replog.statemachine.hooks import BuiltInStateMachine, ReplayHooks, SpaceHooks
from replog.statemachine.kinds import MachineKind, Traits
from replog.types import Declined, Entry, Index, Term, Time
from replog.wal.format.checksum import crc32

_T = TypeVar("_T")
_R = TypeVar("_R")
_DIGEST_MODULUS: Final = 2**64
_ABSENT: Final = bytes(8)
IDLE_WRITES: Final = 2048
"""While the store is idle, `advance` frees as much memory as a batch of this many writes."""
_AHEAD_MAX: Final = 256
"""Lookahead of the put fast path after another command. Copying the rest would be quadratic."""
_pack_revision = Struct("<Q").pack
_GET: Final = bytes((GET,))
_PUT: Final = bytes((PUT,))
_SCRUBBED: Final = 256
_SCRUBBED_IDLE: Final = 8192
"""The versions that each digest verifies, with and without writes since the last one."""
_EXPIRED_MAX: Final = 512
_EXPIRED_KEYS_MAX: Final = 2048
"""Leases and keys expired per entry before the rest is deferred. Rules of cluster version 3."""
ALARMS_MAX: Final = 1000


@AppliesInSteps.register  # as bases, these would conflict with a subclass that lists a mixin first
@ScreensCommands.register
class KeyValueStore(BuiltInStateMachine, SpaceHooks, ReplayHooks):
    """The key-value state machine. `replog.kv.commands` defines its commands and queries."""

    _replog_traits = Traits(kind=MachineKind.KEY_VALUE, has_fixed_rules=True)
    _gets_max = sys.maxsize
    """The most gets in one batch of queries."""

    def __init__(self) -> None:
        self.cluster_version = VERSION_2
        """Selects the rules of `apply` (`replog.kv.rules`)."""
        self.versions: KeySpace = MemoryVersions()
        self.leases = Leases()
        self.revision = 1
        """The current revision. It increases by one with each command that changes a key."""
        self.applied_index: Index = 0
        """Index of the last command applied, 0 before the first."""
        self.time: Time = 0
        """The cluster time, as of the last command or `advance`."""
        self.history = CompactionPolicy()
        self.auth = Auth()
        self.adoption = Adoption()
        self.alarms: frozenset[tuple[int, int]] = frozenset()
        """The raised alarms, as member ID and kind."""
        self.on_written: Callable[[], None] | None = None
        """Called when the revision has grown, except by `restore`, which runs in another thread."""
        self.changing = Lock()
        """Held while `restore` swaps the state, which happens outside the node's thread."""
        self._transactions: Transactions = MemoryTransactions(self.versions, self.leases)
        self._replog_corruption = MemoryCorruption()
        self.__digested = 0
        """The revision at the last `_replog_digest`."""
        self._copied_bytes = 0
        """For the current batch; see `Transactions.copied_bytes`."""
        self._appended = 0
        """The versions written since a batch last cleaned, which size the next batch's share."""
        self._paused: tuple[Index, Generator[None, None, bytes]] | None = None
        """A long command that has started but has not changed anything yet."""
        self._expiring: Iterator[None] | None = None
        """The steps that prepare the expiry of the next lease."""
        self._is_idle = True
        """No command was applied since the last `advance`."""

    def __len__(self) -> int:
        return len(self.versions)

    # -- commands ---------------------------------------------------------------------------------

    def apply(self, entry: Entry) -> bytes:
        """Apply one command and return its result.

        Raises `InvalidCommand` or a `StoreRefusal`, leaving the state unchanged.
        """
        (result,), _ = self._apply_batch(entry.index, entry.time, [entry.payload], _never)
        if isinstance(result, Exception):
            raise result
        return result

    def apply_batch(
        self, first_index: Index, term: Term, time: Time, payloads: Sequence[bytes]
    ) -> list[bytes | CommandError]:
        """Apply the commands in order. A rejected command yields a `CommandError`."""
        return self._apply_some(first_index, term, time, payloads, _never)

    def apply_in_steps(
        self, first_index: Index, term: Term, time: Time, payloads: Sequence[bytes], is_over: Callable[[], bool]
    ) -> list[bytes | CommandError]:
        """Pause within a long command, unless a subclass has its own `apply_batch`."""
        if getattr(self.apply_batch, "__func__", None) is not _OWN_APPLY:
            return self.apply_batch(first_index, term, time, payloads)
        return self._apply_some(first_index, term, time, payloads, is_over)

    def _apply_some(
        self,
        first_index: Index,
        term: Term,  # noqa: ARG002 - commands do not depend on the term
        time: Time,
        payloads: Sequence[bytes],
        is_over: Callable[[], bool],
    ) -> list[bytes | CommandError]:
        results, are_bytes = self._apply_batch(first_index, time, payloads, is_over)
        if not are_bytes:
            return [result if isinstance(result, bytes) else _refused(result) for result in results]
        return results  # type: ignore[return-value]  # all are bytes

    def _apply_batch(
        self, first_index: Index, time: Time, payloads: Sequence[bytes], is_over: Callable[[], bool]
    ) -> tuple[list[bytes | Exception], bool]:
        """The results, and whether all are bytes."""
        versions = self.versions
        self.time, self._is_idle = time, False
        steps = self._paused[1] if self._paused is not None and self._paused[0] == first_index else None
        self._paused = None
        if steps is None:
            versions.clean(min(self._appended, IDLE_WRITES))
            self._appended = 0
        elif is_over is not _never:
            payloads = payloads[:1]  # if every batch began inside a command, none would clean
        before = versions.appended
        size_bytes, first_revision = versions.size_bytes, self.revision
        self._copied_bytes = 0
        results: list[bytes | Exception] = []
        are_bytes = True
        rest: Sequence[bytes]
        rest = () if versions.removals or steps else payloads  # `newest` is unreliable during a removal
        while len(results) < len(payloads):
            if rest:
                revisions = versions.put_encoded(self.revision, rest, is_over)
                self.revision += len(revisions)
                results += map(_pack_revision, revisions)
            if len(results) < len(payloads):
                try:
                    steps = steps or self._apply(payloads[len(results)])
                    result = _until(steps, is_over)
                    if result is None:
                        self._paused = first_index + len(results), steps
                        break
                    results.append(result)
                except (InvalidCommand, StoreRefusal) as error:
                    results.append(error)
                    are_bytes = False
                if is_over():
                    break
                steps, rest, done = None, (), len(results)
                if done < len(payloads) and payloads[done][:1] == _PUT and not versions.removals:
                    rest = payloads[done : done + _AHEAD_MAX]
        self.applied_index = first_index + len(results) - 1
        appended = versions.appended - before
        self._appended += appended
        if rules_of(self.cluster_version).counts_stored_bytes:
            self.history.written_bytes += versions.size_bytes - size_bytes
        else:
            grown_bytes = sum(map(len, islice(payloads, len(results)))) + VERSION_BYTES * appended
            self.history.written_bytes += grown_bytes + self._copied_bytes
        if self.revision != first_revision and self.on_written is not None:
            self.on_written()
        return results, are_bytes

    def _apply(self, payload: bytes) -> Generator[None, None, bytes]:
        """Only the last step changes the state."""
        try:
            command = decode_command(payload)
        except InvalidCommand as error:
            if not rules_of(self.cluster_version).screens_commands:
                raise
            raise screening.error_of(payload, error, self.cluster_version) from None
        result: Result = Done()
        match command:
            case Put() | Delete() | Transaction() | Range():
                if type(command) is Transaction and not rules_of(self.cluster_version).screens_commands:
                    version_2_kv.check_limits(command)
                puts = plain_puts(command) if type(command) is Transaction else ()
                if puts and (yield from self.__put_all(puts)):
                    result = Decided(True, [Written()] * len(puts))
                elif type(command) is Put and not (command.value is None or command.lease is None or command.previous):
                    check_key(command.key)
                    result = self._transactions.put_without_plan(command, self.revision)
                    self.revision += 1
                else:
                    check_rules(command)
                    result, self.revision = yield from self._transactions.run(command, self.revision, encodes=True)
                    self._copied_bytes += self._transactions.copied_bytes
                if payload[0] != OTHER:
                    return self.revision.to_bytes(8, "little")
            case Grant(lease, ttl):
                self.leases.grant(lease, ttl, self.time)
                result = Leased(lease, ttl)
            case Renew(lease):
                result = Leased(lease, self.leases.renew(lease, self.time))
            case Revoke(lease):
                yield from self._transactions.prepare_expiry([lease], self.revision)
                self.revision = self._transactions.revoke(lease, self.revision)
            case Compact(revision):
                self.check_revision(revision)
                if revision <= self.versions.compacted:
                    raise RevisionCompacted(revision, self.versions.compacted)
                self.versions.compacted = revision
            case Adopt():
                self.adoption = adopt(self.versions, self.leases, self.adoption, command, self.revision, self.time)
                self.revision = command.revision
            case Alarm(member, kind, is_on):
                # Accept any kind, since a log may have any, and all nodes must agree.
                self.alarms = self.alarms - {(member, kind)} | ({(member, kind)} if is_on else set())
                if len(self.alarms) > ALARMS_MAX:
                    self.alarms -= {max(self.alarms)}
            case Keep(revisions, size_bytes):
                if revisions < 0 or size_bytes < 0:
                    raise InvalidCommand(f"history of {revisions} revisions and {size_bytes} bytes; allowed are >= 0")
                self.history.revisions_max, self.history.bytes_max = revisions, size_bytes
            case _:
                self.auth.apply(command)
        return encode_answer(Answer(self.revision, result))

    def __put_all(self, puts: Sequence[Put]) -> Generator[None, None, bool]:
        """Apply `plain_puts`, for which a plan would take most of the time.

        Returns False, having changed nothing, if they need a plan after all.
        """
        versions, leases = self.versions, self.leases.by_id
        leased = [each for each in puts if each.lease]
        if not versions.can_put_all(len(puts)) or any(each.lease not in leases for each in leased):
            return False
        yield from versions.put_all(self.revision + 1, puts)
        self.revision += 1
        for each in leased:
            leases[each.lease or 0].keys.add(each.key)
        return True

    def _apply_format_1(self, first_index: Index, payloads: Sequence[bytes]) -> list[bytes | CommandError]:
        """Replay commands of a migrated log. They precede all others, and no client can add one."""
        results = format_1_kv.apply_commands(self.versions, first_index, payloads)
        self.revision = self.applied_index = first_index + len(payloads) - 1
        if self.on_written is not None:
            self.on_written()
        return results

    def _replog_prepare_advance(self, time: Time, is_over: Callable[[], bool]) -> bool:
        if self._expiring is None:
            lease = next(self.leases.ended(time), None) if self.leases.by_id else None
            if lease is None or self.adoption.source:
                return True
            self._expiring = self._transactions.prepare_expiry(self._ending_leases(lease, time), self.revision)
        if any(is_over() for _ in self._expiring):
            return False
        self._expiring = None
        return True

    def advance(self, time: Time) -> None:
        """Expire leases and compact old history.

        Every node calls this at the same entries, so all compact identically.
        """
        self.time = time
        revision = self.revision
        if self.adoption.source and self.adoption.revision != revision:  # written to since the import
            if not self.adoption.is_finished:
                self.leases.renew_all(time)
            self.adoption = Adoption()
        if not self.adoption.holds_leases(revision):
            self._expire_leases()
        forgotten = self.history.forgets(self.revision)
        versions = self.versions
        versions.compacted, versions.kept = max(versions.compacted, forgotten), max(versions.kept, forgotten)
        if versions.kept < versions.compacted:
            versions.forget(time, immediately=bool(self.alarms))
        if self._is_idle:  # otherwise each batch frees its share, which bounds latency
            self._clean_while_idle()
        self._is_idle = True
        if self.revision != revision and self.on_written is not None:
            self.on_written()

    def _clean_while_idle(self) -> None:
        self.versions.clean(IDLE_WRITES)

    def _expire_leases(self) -> None:
        versions, before = self.versions, self.versions.appended
        for count, lease in enumerate(self.leases.ended(self.time)):
            if self._has_expired_enough(count, versions.appended - before):
                return
            if not count:  # a no-op if `_replog_prepare_advance` has prepared the same leases
                finished(self._transactions.prepare_expiry(self._ending_leases(lease, self.time), self.revision))
            self.revision = self._transactions.revoke(lease, self.revision)

    def _has_expired_enough(self, leases: int, keys: int) -> bool:
        is_enough = leases == _EXPIRED_MAX or keys > _EXPIRED_KEYS_MAX
        return is_enough and rules_of(self.cluster_version).spreads_expiries

    def _ending_leases(self, first: int, time: Time) -> Iterator[int]:
        """Leases that `_expire_leases` will end at `time`, in its order, from the `first` on."""
        yield first
        keys = 0
        for count, lease in enumerate(self.leases.ending(time, _EXPIRED_MAX)):
            if self._has_expired_enough(count, keys):
                return
            if count:
                yield lease.lease
            keys += len(lease.keys)

    def begin_term(self, term: Term) -> None:  # noqa: ARG002 - the term's number is irrelevant
        """Extend leases, whose holders have to find the new leader."""
        if rules_of(self.cluster_version).extends_only_expiring_leases:
            self.leases.extend_expiring(self.time)
        else:
            self.leases.renew_all(self.time)

    def after_recovery(self, floor: int) -> None:
        """Skip the revisions that were lost, and compact, so that every older watch ends."""
        self.revision = self.versions.compacted = self.versions.kept = beyond_loss(self.revision, floor)
        if rules_of(self.cluster_version).extends_only_expiring_leases:  # renewals may have been lost too
            self.leases.renew_all(self.time)
        if self.on_written is not None:
            self.on_written()

    def set_cluster_version(self, version: int) -> None:
        self.cluster_version = version

    def frees_space(self, command: bytes) -> bool:
        """Whether the command is accepted on a nearly full disk: it adds no keys or leases."""
        return screening.frees_space(command)

    def _replog_memory_needed(self) -> int:
        return self.versions.memory_needed()

    def _replog_snapshot_bytes_min(self) -> int:
        return self.versions.snapshot_bytes_min()

    def _replog_shed(self) -> bool:
        with self.changing:
            is_pending = self.versions.hurry()
            self.versions.clean(IDLE_WRITES)
        return is_pending

    def screen(self, payloads: Sequence[bytes]) -> Sequence[bytes]:
        """Replace each command that exceeds a limit with its refusal."""
        payloads, self._replog_copied_bytes = screening.screen(payloads, self.versions)
        return payloads

    def ambiguity(self, payload: bytes) -> str:
        return version_2_kv.ambiguity(payload)

    def wakes_at(self) -> Time | None:
        lease = None if self.adoption.holds_leases(self.revision) else self.leases.next_end()
        if lease is not None:
            lease = max(lease, self.time + 1)  # `_expire_leases` may have left some
        memory = self.versions.next_work_at(self.time)
        return min((time for time in (lease, memory) if time is not None), default=None)

    def state_digest(self) -> bytes:
        """Return the 8-byte digest of the state, in constant time."""
        total = self.versions.sum + self.leases.sum + self._replog_corruption.found + self.auth.revision * MARK_MASK
        return (total % _DIGEST_MODULUS).to_bytes(8, "little")

    def _replog_digest(self, sweep: int) -> Generator[None, None, Digest]:  # noqa: ARG002 - the scrub has a cursor
        """Add what `state_digest` lacks, and verify some memory against it for the next time."""
        yield from ()
        count, self.__digested = _SCRUBBED_IDLE if self.__digested == self.revision else _SCRUBBED, self.revision
        self._replog_corruption.found = self._replog_corruption.found or self.versions.scrub(count)
        numbers = {
            "the revision": self.revision,
            "the compaction": self.versions.compacted,
            "the alarms": sorted(self.alarms),
        }
        parts = {name: crc32(msgpack.encode(value)) for name, value in numbers.items()}
        return Digest(parts, is_corrupt=bool(self._replog_corruption.found))

    # -- queries ----------------------------------------------------------------------------------

    def check_revision(self, revision: int) -> None:
        """Raise `RevisionInFuture` or `RevisionCompacted` unless `revision` is readable."""
        self.versions.check_revision(revision, self.revision)

    def query(self, request: bytes) -> bytes:
        """Answer an encoded query. Raises `InvalidCommand` or a `StoreRefusal`."""
        wanted = decode_query(request)
        if isinstance(wanted, bytes):
            found = self.versions.live(wanted)
            return found.revision.to_bytes(8, "little") + found.value if found is not None else _ABSENT
        return encode_answer(self.find(wanted))

    def find(self, wanted: Range | Changes | Transaction) -> Answer:
        """Answer a decoded query. Raises `InvalidCommand` or a `StoreRefusal`."""
        if isinstance(wanted, Transaction):
            return self.evaluate(wanted)
        check_key(wanted.key)
        if isinstance(wanted, Changes):
            return finished(self._changes(wanted))
        self.check_revision(wanted.revision)
        return Answer(self.revision, find_range(self.versions, _one_page(wanted)))

    def read(self, wanted: Range) -> Generator[Found, None, None]:
        """Read a range incrementally, at one revision. Raises like `find`; see `_in_steps`."""
        check_key(wanted.key)
        self.check_revision(wanted.revision)
        revision = wanted.revision or self.revision
        return self._in_steps(read_range(self.versions, wanted, revision), revision)

    def _in_steps(self, steps: Generator[_T, None, _R], revision: int) -> Generator[_T, None, _R]:
        """Keep `revision` readable for `steps`, even if the store is compacted between two steps.

        The returned generator raises `Unavailable` if a snapshot replaces the state. The caller
        must exhaust or close it.
        """

        def guarded(versions: KeySpace) -> Generator[Any, None, _R]:
            with versions.pinned(max(0, revision)):
                yield  # consumed below, so that the pin holds before the first step
                while True:
                    with self.changing:
                        if self.versions is not versions:
                            raise Unavailable("a snapshot replaced this node's state during the read; try again")
                        try:
                            step = next(steps)
                        except StopIteration as done:
                            return cast("_R", done.value)
                    yield step

        started = guarded(self.versions)
        next(started)
        return started

    def evaluate(self, transaction: Transaction) -> Answer:
        """Answer a read-only transaction. Raises like `find`."""
        return finished(self.evaluate_in_steps(transaction))

    def evaluate_in_steps(self, transaction: Transaction, *, encodes: bool = False) -> Generator[None, None, Answer]:
        """As `evaluate`, at the current revision. See `_in_steps`.

        `encodes`: as for `Transactions.run`.
        """
        check_operation(transaction)
        newest = self.revision

        def steps() -> Generator[None, None, Answer]:
            result, revision = yield from self._transactions.run(transaction, newest, encodes=encodes)
            assert revision == newest
            return Answer(revision, result)

        return self._in_steps(steps(), self.versions.compacted)

    def _changes(self, wanted: Changes) -> Generator[None, None, Answer]:
        """One page of changes. It is empty if this node has not reached the revision yet."""
        since, versions = max(1, wanted.since), self.versions
        if since < (versions.kept if wanted.goes_on else versions.compacted):
            raise RevisionCompacted(since, versions.compacted)

        def steps() -> Generator[None, None, Answer]:
            first, newest = HistoryCursor(since, max(0, wanted.skipped)), self.revision
            found, cursor = yield from written_to(versions, wanted.key, wanted.end, first, newest, PAGE_BYTES_MAX)
            return Answer(newest, Changed([version.item for version in found], *cursor))

        return steps()

    def pages(self, wanted: Range, page_bytes_max: int) -> Iterator[Found]:
        """Yield a range of any size in pages, all at one revision. Raises like `find`.

        The store may be written between pages, but not compacted. `read` tolerates both. A range
        that is not sorted by key cannot be resumed, so it is one page.
        """
        check_key(wanted.key)
        self.check_revision(wanted.revision)
        wanted = replace(wanted, bytes_max=page_bytes_max if wanted.field == Field.KEY else sys.maxsize)
        page = find_range(self.versions, wanted)
        revision, limit = wanted.revision or self.revision, wanted.limit
        yield page
        while page.more and page.items and limit != len(page.items):
            limit -= len(page.items) if limit else 0
            self.check_revision(revision)
            last = page.items[-1].key
            key, end = (wanted.key, last) if wanted.order == Order.DESCENDING else (last + b"\0", wanted.end)
            wanted = replace(wanted, key=key, end=end, revision=revision, limit=limit)
            page = find_range(self.versions, wanted)
            yield page

    def query_batch(self, requests: Sequence[bytes]) -> list[bytes | Exception]:
        """Answer the queries in order. A rejected query yields its exception."""
        return self._query_batch(requests, self.query)

    def _start_queries(self, requests: Sequence[bytes]) -> Sequence[bytes | Exception | Generator[None, None, bytes]]:
        """Like `query_batch`, but a potentially long query yields a generator of steps."""
        kind = type(self)
        if (kind.query, kind.query_batch, kind.queries_at_once, kind.find) != _OWN_QUERIES:
            return self.query_batch(requests)
        return self._query_batch(requests, self._start_query)

    def _start_query(self, request: bytes) -> bytes | Generator[None, None, bytes]:
        wanted = decode_query(request)
        if isinstance(wanted, bytes):
            return self.query(request)
        if isinstance(wanted, Range) and (wanted.end or wanted.revision):
            return _answer_in_steps(self.revision, self.read(_one_page(wanted)))
        if isinstance(wanted, Transaction):
            return _encoded(self.evaluate_in_steps(wanted, encodes=True))
        if isinstance(wanted, Changes) and self.versions.read_cost > 1:
            check_key(wanted.key)
            return _encoded(self._in_steps(self._changes(wanted), wanted.since))
        return encode_answer(self.find(wanted))

    def _query_batch(self, requests: Sequence[bytes], query: Callable[[bytes], _T]) -> list[bytes | Exception | _T]:
        """This is a hot path, so gets are decoded inline."""
        find, longest = self.versions.quick_find, 256
        answers: list[bytes | Exception | _T] = []
        append = answers.append
        for request in requests:
            if 1 < len(request) <= longest and request[0] == GET:
                found = find(request[1:])
                if found is None or not found.version:
                    append(_ABSENT)
                    continue
                # The put holds the same key as the request, after a header one byte longer.
                append(found.revision.to_bytes(8, "little") + found.put[len(request) + 1 :])
                continue
            try:
                append(query(request))
            except (InvalidCommand, StoreRefusal) as error:
                append(error)
        return answers

    def queries_at_once(self, requests: Sequence[bytes]) -> int:
        """Batch the leading gets. A range may scan all keys, so it runs alone."""
        requests = requests[: self._gets_max]
        for count, request in enumerate(requests):
            if request[:1] != _GET:
                return count or 1
        return len(requests)

    def node_services(self, context: ServiceContext) -> Sequence[Service]:
        """Create the service that has the store's roles, watches, alarms and compaction."""
        return [StoreService(context, self)]

    # -- snapshots --------------------------------------------------------------------------------

    def snapshot(self) -> StoreSnapshot:
        """Freeze the state. The cost depends on the number of leases, not of keys."""
        frozen = self.versions.freeze()
        return StoreSnapshot(self._head(len(frozen)), frozen, self._replog_corruption)

    def _replog_blank_type(self) -> type[KeyValueStore] | None:
        is_built_in = vars(type(self)).get("_counts_as", type(self)) is KeyValueStore
        return KeyValueStore if is_built_in and (self.revision, self.applied_index) == (1, 0) else None

    def _head(self, count: int) -> Head:
        return Head(
            self.revision,
            self.versions.compacted,
            self.versions.sum,
            self.applied_index,
            self.time,
            count,
            replace(self.history),
            sorted(self.alarms),
            self.auth.copy(),
            self.leases.freeze(),
            self.adoption,
            self.versions.kept,
            tuple(sorted(self.leases.extended)),
        )

    def check_snapshot(self, source: BinaryIO) -> None:
        read_magic(source)

    def _replog_begin_replay(self) -> None:
        self.versions.is_replaying = True

    def _replog_end_replay(self) -> Iterator[None]:
        versions = self.versions
        yield from versions.sort_replayed()
        yield from versions.sort_replayed()  # the keys that were written meanwhile
        versions.is_replaying = False

    def restore(self, source: BinaryIO) -> None:
        """Replace the state with that of a snapshot.

        Raises `SnapshotCorrupt` and keeps the old state if `source` is not a valid snapshot body.
        """
        versions = MemoryVersions()
        head = read_state(source, versions)
        self._install(head, versions, MemoryTransactions)

    def _install(self, head: Head, versions: KeySpace, transactions: type[Transactions]) -> None:
        former, leases = self.versions, leases_of(head, versions)
        with self.changing:
            self.versions, self.leases = versions, leases
            self._transactions = transactions(versions, leases)
            self.revision, self.applied_index, self.time = head.revision, head.applied_index, head.time
            self.history, self.alarms = head.history, frozenset(head.alarms)
            self.auth, self.adoption = head.auth, head.adoption
            self._replog_corruption, self._paused, self._expiring = MemoryCorruption(), None, None
        former.release()


_OWN_APPLY: Final = KeyValueStore.apply_batch
_OWN_QUERIES: Final = KeyValueStore.query, KeyValueStore.query_batch, KeyValueStore.queries_at_once, KeyValueStore.find
"""An application that overrides or patches one of these gets every command or query through it."""


def _never() -> bool:
    return False


def _until(steps: Generator[None, None, bytes], is_over: Callable[[], bool]) -> bytes | None:
    """Run at least one step and return the result, or None if the time slice ends first."""
    try:
        while True:
            next(steps)
            if is_over():
                return None
    except StopIteration as done:
        result: bytes = done.value
        return result


def _one_page(wanted: Range) -> Range:
    return replace(wanted, bytes_max=PAGE_BYTES_MAX) if wanted.bytes_max > PAGE_BYTES_MAX else wanted


def _answer_in_steps(revision: int, steps: Iterator[Found]) -> Generator[None, None, bytes]:
    return encode_answer(Answer(revision, (yield from gathered(steps))))


def _encoded(steps: Generator[None, None, Answer]) -> Generator[None, None, bytes]:
    return encode_answer((yield from steps))


def _refused(error: Exception) -> CommandError:
    """A `StoreRefusal` is an expected outcome, so it is reported as `Declined`."""
    kind = Declined if isinstance(error, StoreRefusal) else CommandError
    return kind(type(error).__name__, str(error))
