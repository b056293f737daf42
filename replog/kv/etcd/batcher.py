"""Puts of a value and reads of a key, which are most calls: what arrives together is done together.

Each call of its own would need a task, a deadline and an answer of the log. So all that one turn of
the event loop brings goes to the log as one batch, and all reads wait for one barrier. Whatever is
not plain goes the usual way, by `EtcdApi.answer`.

A caller who comes alone again and again does not wait for company: his call goes on at once.
Answers leave from within the owner's turn, as soon as their batch is applied or confirmed.
"""

from __future__ import annotations

import asyncio
import struct
from collections.abc import Callable, Coroutine, Sequence
from itertools import compress
from typing import TYPE_CHECKING, Any, Final

from msgspec import Struct

from replog.errors import Busy, CommandFailed, NotLeader, Unavailable
from replog.kv.etcd.methods import NEEDS_LEADER, Method
from replog.kv.etcd.plain import PUT_BYTES_MAX, Headers, commands_of, found_one, key_of
from replog.net.grpc import UnaryCall
from replog.net.quotas import bytes_for
from replog.replica.effects import Result
from replog.replica.sessions.interrupted import Interrupted
from replog.text.loggers import named_logger
from replog.types import CommandError, Index

if TYPE_CHECKING:
    from replog.kv.etcd.api import EtcdApi

logger = named_logger("replog.etcd")

_pack_revision: Final = struct.Struct("<Q").pack


class RequestBatcher:
    def __init__(self, api: EtcdApi, put: Method, read: Method, on_lone_read: Callable[[], None]) -> None:
        """`put` and `read`: the methods for what is not plain."""
        self._api = api
        self._waiting_bytes_max = bytes_for("etcd plain calls", api.node.config.caller_bytes_max)
        self._loop = asyncio.get_running_loop()
        self._plain_bytes_max = min(api.options.request_bytes_max, PUT_BYTES_MAX)
        self._put_method = put
        self._range_method = read
        self._on_lone_read = on_lone_read
        self._putting: list[UnaryCall] = []
        self._requests: list[bytes] = []
        """One for each of `_putting`."""
        self._headers = Headers(api.header_begins)
        self._reading: list[UnaryCall] = []
        self._keys: list[bytes] = []
        """Of `_reading`, one for each."""
        self._waiting_bytes = 0
        self._under_way: dict[_Batch, float] = {}
        """With the time at which each is given up, in the order of these."""
        self._last_count = 0
        """Calls of the newest batch. 0: that was one call, which was begun in this iteration."""

    def look(self) -> None:
        """Give up what takes too long. Call it now and then."""
        now = self._loop.time()
        for batch in [batch for batch, until in self._under_way.items() if until <= now]:
            batch.set_exception(TimeoutError())

    def _is_alone(self) -> bool:
        """Whether nobody else is likely to come in this iteration of the loop."""
        return self._last_count == 1 and not self._under_way

    def _begin(self, batch: _Batch) -> None:
        self._last_count = len(batch.calls)
        self._under_way[batch] = self._loop.time() + self._api.request_seconds_max

    def _wait_if_answered(self) -> None:
        """A node without followers, or with a lease, may have answered at once.

        What else comes in this iteration must not be taken one by one, each with a sync of its own.
        """
        if self._is_alone():
            self._last_count = 0
            self._loop.call_soon(self._was_alone)

    def _was_alone(self) -> None:
        self._last_count = self._last_count or 1

    def end(self, batch: _Batch) -> None:
        """It has its results, or an error."""
        del self._under_way[batch]

    def put(self, call: UnaryCall, data: bytes) -> None:
        """Answers ``KV/Put``."""
        if NEEDS_LEADER in call.head.fields or len(data) >= self._plain_bytes_max:
            self._api.answer(self._put_method, call, data)
            return
        self._putting.append(call)
        self._requests.append(data)
        if len(self._putting) == 1:
            if self._is_alone():
                self._send_puts()
            else:
                self._loop.call_soon(self._send_puts)

    def _is_open(self) -> bool:
        """Nothing about a caller has to be looked at."""
        store = self._api.store
        return not store.auth.is_on and not store.alarms

    def _has_room(self, size_bytes: int) -> bool:
        waiting_bytes = self._waiting_bytes + size_bytes
        return waiting_bytes <= self._waiting_bytes_max and self._api.has_room(waiting_bytes)

    def _send_puts(self) -> None:
        """Where this node leads, a batch needs no task."""
        calls, self._putting, requests, self._requests = self._putting, [], self._requests, []
        api, commands = self._api, commands_of(requests)
        size_bytes = sum(map(len, commands))
        is_early = not api.guard.knows_rights and any(api.guard.is_early_for(call.stream.caller) for call in calls)
        if is_early or not self._is_open() or not self._has_room(size_bytes):
            commands = [b""] * len(calls)
        if not all(commands):
            for call, request, command in zip(calls, requests, commands, strict=True):
                if not command and not call.is_over:
                    api.answer(self._put_method, call, request)
            calls, commands = list(compress(calls, commands)), list(filter(None, commands))
            if not calls:
                return
        self._waiting_bytes += size_bytes
        if not api.node.is_leader:
            api.spawn(self._write(calls, api.node.propose_many(commands), size_bytes))
            return
        batch = _Puts(self, calls, commands, size_bytes)
        self._begin(batch)
        api.node._propose_for(batch, commands, None)
        self._wait_if_answered()

    def written(self, batch: _Puts, results: Sequence[Result]) -> None:
        self._waiting_bytes -= batch.size_bytes
        self._answer_puts(batch.calls, results)

    def not_written(self, batch: _Puts, error: BaseException) -> None:
        node, calls, commands, size_bytes = self._api.node, batch.calls, batch.asked, batch.size_bytes
        if isinstance(error, (NotLeader, Busy)):  # nothing of it was done
            self._api.spawn(self._write(calls, node.propose_many(commands), size_bytes))
        elif isinstance(error, Interrupted):
            again = node._propose_again(commands, error, batch)
            self._api.spawn(self._write(calls, again, size_bytes))
        else:
            self._waiting_bytes -= size_bytes
            self.fail(calls, error)

    async def _write(
        self, calls: Sequence[UnaryCall], work: Coroutine[Any, Any, Sequence[Result]], size_bytes: int
    ) -> None:
        """`work` proposes the commands, through the leader if need be."""
        api = self._api
        try:
            async with asyncio.timeout(api.request_seconds_max):
                results = await work
        except Exception as error:  # noqa: BLE001 - whatever it is, the callers are told
            self.fail(calls, error)
            return
        finally:
            self._waiting_bytes -= size_bytes
        await api.until_known(max((_revision_of(result) for result in results), default=0))
        self._answer_puts(calls, results)

    def _answer_puts(self, calls: Sequence[UnaryCall], results: Sequence[Result]) -> None:
        answer, term = self._headers.answer, self._api.node.term
        if len(results) > 1:
            first = _revision_of(results[0])
            if results == list(map(_pack_revision, range(first, first + len(results)))):  # as nearly always
                for call, message in zip(calls, self._headers.answers(first, len(results), term), strict=True):
                    call.reply(message)
                return
        for call, result in zip(calls, results, strict=True):
            if type(result) is bytes:
                call.reply(answer(int.from_bytes(result, "little"), term))
            else:
                assert isinstance(result, CommandError)
                self.fail([call], CommandFailed(result.kind, result.message))

    def fail(self, calls: Sequence[UnaryCall], error: BaseException) -> None:
        """Tell all of `calls` why they get no answer."""
        assert isinstance(error, Exception)
        refused = self._api.refused(error)
        for call in calls:
            call.fail(refused.status, refused.text)

    # -- reads ------------------------------------------------------------------------------------

    def range(self, call: UnaryCall, data: bytes) -> None:
        """Answers ``KV/Range``."""
        key, guard = key_of(data), self._api.guard
        is_early = not guard.knows_rights and guard.is_early_for(call.stream.caller)
        if is_early or not key or NEEDS_LEADER in call.head.fields or not self._is_open():
            self._api.answer(self._range_method, call, data)
            return
        self._reading.append(call)
        self._keys.append(key)
        if len(self._reading) == 1:
            if self._is_alone():
                self._send_reads()
                self._on_lone_read()
            else:
                self._loop.call_soon(self._send_reads)

    def _send_reads(self) -> None:
        batch, api = _Reads(self, self._reading, self._keys), self._api
        self._reading, self._keys = [], []
        if api.has_newest_state():
            self._last_count = len(batch.calls)
            self.answer_reads(batch)
        elif api.gate.refusal() is not None:
            api.spawn(self._read_later(batch))
        else:
            self._begin(batch)
            applied_index = api.node._read_for(batch, by_lease=api.options.lease_reads)
            if applied_index is not None:  # the node would only wait for its follower now
                batch.answers, batch.answers_index = self._answers_to(batch.asked), applied_index
        self._wait_if_answered()

    async def _read_later(self, batch: _Reads) -> None:
        """Wait for a leader, or for the gate, first."""
        try:
            async with asyncio.timeout(self._api.request_seconds_max):
                await self._api.read()
        except Exception as error:  # noqa: BLE001 - as above
            self.fail(batch.calls, error)
        else:
            self.answer_reads(batch)

    def not_read(self, batch: _Reads, error: BaseException) -> None:
        if isinstance(error, Unavailable):  # as when there is no leader
            self._api.spawn(self._read_later(batch))
        else:
            self.fail(batch.calls, error)

    def answer_reads(self, batch: _Reads) -> None:
        """The store has everything that was written before they came, and is not in doubt."""
        batch.reply(self._answers_to(batch.asked))

    def _answers_to(self, keys: Sequence[bytes]) -> dict[bytes, bytes]:
        """By key: many callers may ask for the same one."""
        api = self._api
        find = api.store.versions.quick_find
        header = self._headers.answer(api.store.revision, api.node.term)
        answers: dict[bytes, bytes] = {}
        for key in keys:
            if key not in answers:
                found = find(key)
                answers[key] = found_one(header, found) if found is not None and found.version else header
        return answers


class _Batch(Struct, eq=False):
    """Calls that are done together. Is told how that ended, as a future would be.

    This happens within the owner's turn. So nothing may be raised: that would end the node.
    """

    batcher: RequestBatcher
    calls: Sequence[UnaryCall]
    asked: Sequence[bytes]
    """The command of each call, or the key that it reads."""
    size_bytes: int = 0
    is_done: bool = False

    def succeed(self, result: Any) -> None:
        raise NotImplementedError

    def fail(self, error: BaseException) -> None:
        raise NotImplementedError

    def done(self) -> bool:
        return self.is_done

    def set_result(self, result: Any) -> None:
        self._end(self.succeed, result)

    def set_exception(self, error: BaseException) -> None:
        self._end(self.fail, error)

    def _end(self, tell: Callable[[Any], None], what: Any) -> None:
        self.is_done = True
        self.batcher.end(self)
        try:
            tell(what)
        except Exception:
            logger.exception("a mistake of ours: %d calls may get no answer", len(self.calls))


class _Puts(_Batch):
    def succeed(self, result: Sequence[Result]) -> None:
        self.batcher.written(self, result)

    def fail(self, error: BaseException) -> None:
        self.batcher.not_written(self, error)


class _Reads(_Batch):
    answers: dict[bytes, bytes] | None = None
    """Made ahead, of the state at `answers_index`."""
    answers_index: Index = 0

    def succeed(self, result: Index) -> None:
        if self.answers is not None and result <= self.answers_index:
            self.reply(self.answers)
        else:
            self.batcher.answer_reads(self)

    def reply(self, answers: dict[bytes, bytes]) -> None:
        for position, call in enumerate(self.calls):
            call.reply(answers[self.asked[position]])

    def fail(self, error: BaseException) -> None:
        self.batcher.not_read(self, error)


def _revision_of(result: Result) -> int:
    return int.from_bytes(result, "little") if type(result) is bytes else 0
