"""The fast path for plain puts and single-key reads, which batches concurrent calls.

A *plain* request has only a key, or a key and a value (`replog.kv.etcd.plain`). Served
individually, each call would need a task, a deadline and a proposal. Instead, the puts of one loop
iteration are proposed as one batch, and its reads share one read barrier. All other requests take
the general path, `Backend.answer`, and so does a plain one that needs a check of its own.

Waiting for the end of the iteration would only delay a client that sends one call at a time. So
while the batches have one call each and none is in flight, a call starts immediately.

A batch (`_Puts` or `_Reads`) looks like a future to the node's owner task. The owner completes it
as soon as the batch is applied or confirmed, and the responses are sent within that call.
"""

from __future__ import annotations

import asyncio
import struct
from collections.abc import Callable, Coroutine, Iterable, Iterator, Sequence
from dataclasses import replace
from itertools import compress
from time import perf_counter
from typing import Any, Final

from msgspec import Struct

from replog.errors import Busy, CommandFailed, NotLeader, Unavailable
from replog.kv.etcd.backend import Backend
from replog.kv.etcd.methods import NEEDS_LEADER, Call, Rpc
from replog.kv.etcd.pacing import ForwardPacing
from replog.kv.etcd.plain import PUT_BYTES_MAX, Headers, commands_of, found_one, key_of
from replog.net.grpc.status import status_name
from replog.net.quotas import bytes_for
from replog.node.handlers.request_metrics import OperationCounts
from replog.replica.effects import Result
from replog.replica.pending import Interrupted
from replog.text.loggers import named_logger
from replog.tracing import spans
from replog.types import CommandError, Index

logger = named_logger("replog.etcd")

_pack_revision: Final = struct.Struct("<Q").pack
_NOT_PLAIN: Final = b""
"""What `commands_of` returns in place of a command for a request that is not plain."""
_DISK_SECONDS_MAX: Final = 0.01
"""How long the keys of one batch are read from disk before the event loop gets its turn."""
_STEP_BYTES_MAX: Final = 1024 * 1024
"""How many bytes of responses are encoded before the event loop gets its turn."""
_HALVED_MIN: Final = 32
"""A batch of this many disk reads is answered in halves. Clients then send their next requests, and
those get their quorum round, while the second half is read.
"""


class RequestBatcher:
    """Handles `KV/Put` and `KV/Range` for one node, from gRPC and from the JSON gateway."""

    def __init__(self, api: Backend, put: Rpc, read: Rpc, on_single_read: Callable[[], None] | None) -> None:
        """`put` and `read` are the general methods, for requests that are not plain.

        `on_single_read` is called after each read that has started without waiting for a batch.
        """
        self._api = api
        self._waiting_bytes_max = bytes_for("etcd plain calls", api.node.config.caller_bytes_max)
        self._loop = asyncio.get_running_loop()
        self._plain_bytes_max = min(api.options.request_bytes_max, PUT_BYTES_MAX)
        self._put_method = put
        self._range_method = read
        self._on_single_read = on_single_read
        self._put_counts = api.calls[put.path]
        self._range_counts = api.calls[read.path]
        self._putting: list[Call] = []
        """The puts that wait for the end of this loop iteration."""
        self._requests: list[bytes] = []
        """The request of each call in `_putting`."""
        self._pacing = ForwardPacing(self._send_puts)
        self._headers = Headers(api.header_begins)
        self._reading: list[Call] = []
        """The reads that wait for the end of this loop iteration."""
        self._keys: list[bytes] = []
        """The key of each call in `_reading`."""
        self._stepping = asyncio.Lock()
        """Held by the batch that is being answered in steps."""
        self._waiting_bytes = 0
        """The size of the proposed puts that have no result yet. The store does not count them."""
        self._in_flight: dict[_CallBatch, float] = {}
        """The batches in flight and their deadlines, in deadline order."""
        self._last_count = 0
        """The size of the last batch; 0 if that was a single call started in this iteration."""

    def poll(self) -> None:
        """Time out overdue batches. Call periodically."""
        now = self._loop.time()
        for batch in [batch for batch, until in self._in_flight.items() if until <= now]:
            batch.set_exception(TimeoutError())

    def _is_unbatched(self) -> bool:
        """Whether no other call is likely to arrive in this loop iteration."""
        return self._last_count == 1 and not self._in_flight

    def _begin(self, batch: _CallBatch) -> None:
        self._last_count = len(batch.calls)
        self._in_flight[batch] = self._loop.time() + self._api.request_seconds_max

    def _wait_if_answered(self) -> None:
        """Resume batching if the call completed synchronously (a single node, or a lease read).

        Otherwise the remaining calls of this iteration would be served one by one, each with its
        own sync.
        """
        if self._is_unbatched():
            self._last_count = 0
            self._loop.call_soon(self._resume_unbatched)

    def _resume_unbatched(self) -> None:
        self._last_count = self._last_count or 1

    # -- puts -------------------------------------------------------------------------------------

    def put(self, call: Call, data: bytes) -> None:
        """The handler of `KV/Put`."""
        if spans.active is not None and self._is_traced(spans.active, self._put_method, call, data):
            return
        if NEEDS_LEADER in call.head.fields or len(data) >= self._plain_bytes_max:
            self._api.answer(self._put_method, call, data)
            return
        self._putting.append(call)
        self._requests.append(data)
        if len(self._putting) == 1:  # the first call of a batch arranges for it to be sent
            if self._is_unbatched():
                self._send_puts_unless_held()
            else:
                self._loop.call_soon(self._send_puts_unless_held)

    def _is_traced(self, tracer: spans.Tracing, method: Rpc, call: Call, data: bytes) -> bool:
        """Pass a sampled call to the general path, which has spans. Returns whether it did."""
        if is_sampled := tracer.samples(call.head.fields.get(spans.TRACEPARENT, "")):
            self._api.answer(replace(method, is_sampled=True), call, data)
        return is_sampled

    def _is_open(self) -> bool:
        """Whether calls need no individual checks: authentication is off and no alarm is raised."""
        store = self._api.store
        return not store.auth.is_on and not store.alarms

    def _fits_quota(self, size_bytes: int) -> bool:
        waiting_bytes = self._waiting_bytes + size_bytes
        return waiting_bytes <= self._waiting_bytes_max and self._api.fits_quota(waiting_bytes)

    def _send_puts_unless_held(self) -> None:
        if not self._pacing.holds(self._api.node.term):
            self._send_puts()

    def _send_puts(self) -> None:
        """Propose the pending puts. On the leader this needs no task."""
        calls, self._putting, requests, self._requests = self._putting, [], self._requests, []
        api, commands = self._api, commands_of(requests)
        size_bytes = sum(map(len, commands))
        # Just after a restart, the state may be from before authentication was turned on.
        is_early = not api.guard.knows_rights and any(api.guard.is_early_for(call.caller) for call in calls)
        if is_early or not self._is_open() or not self._fits_quota(size_bytes):
            commands = [_NOT_PLAIN] * len(calls)  # the general path decides for each call
        if not all(commands):
            calls, commands = self._divert_general_puts(calls, requests, commands)
            if not calls:
                return
        self._waiting_bytes += size_bytes
        batch = _Puts(self, self._put_counts, perf_counter(), calls, commands, size_bytes)
        if not api.node.is_leader:  # forwarding to the leader needs a task
            self._pacing.began(len(calls))
            api.spawn(self._forward(batch, api.node.propose_many(commands)))
            return
        self._begin(batch)
        api._replog_context.propose_for(batch, commands, None)
        self._wait_if_answered()

    def _divert_general_puts(
        self, calls: list[Call], requests: list[bytes], commands: list[bytes]
    ) -> tuple[list[Call], list[bytes]]:
        """Pass the calls without a command to the general path, and return the others."""
        for call, request, command in zip(calls, requests, commands, strict=True):
            if command == _NOT_PLAIN and not call.is_over:
                self._api.answer(self._put_method, call, request)
        return list(compress(calls, commands)), list(filter(None, commands))

    async def _forward(self, batch: _Puts, work: Coroutine[Any, Any, Sequence[Result]]) -> None:
        began = self._loop.time()
        try:
            if await self._write(batch, work):
                self._pacing.succeeded(self._api.node.term, self._loop.time() - began)
        finally:
            self._pacing.ended(len(batch.calls))

    async def _write(self, batch: _Puts, work: Coroutine[Any, Any, Sequence[Result]]) -> bool:
        """Answer a batch that the owner could not take, and return whether it was committed.

        `work` proposes its commands.
        """
        api = self._api
        try:
            async with asyncio.timeout(api.request_seconds_max):
                with api.awaiting_commits():
                    results = await work
        except Exception as error:  # noqa: BLE001 - every error is reported to the callers
            self.fail(batch, error)
            return False
        finally:
            self._waiting_bytes -= batch.size_bytes
        await api.until_known(max((_revision_of(result) for result in results), default=0))
        self._answer_puts(batch, results)
        return True

    def _answer_puts(self, batch: _Puts, results: Sequence[Result]) -> None:
        """Respond to each put. Its result is the store's new revision, or an error."""
        calls, answer, term = batch.calls, self._headers.answer, self._api.node.term
        if len(results) > 1:
            first = _revision_of(results[0])
            # Usually all puts succeed, with consecutive revisions, and can be encoded together.
            if results == list(map(_pack_revision, range(first, first + len(results)))):
                for call, message in zip(calls, self._headers.answers(first, len(results), term), strict=True):
                    call.reply(message)
                batch.counts.record(batch.began, len(calls))
                return
        for call, result in zip(calls, results, strict=True):
            if type(result) is bytes:
                call.reply(answer(int.from_bytes(result, "little"), term))
            else:
                assert isinstance(result, CommandError)
                refused = self._api.refused(CommandFailed(result.kind, result.message))
                call.fail(refused.status, refused.text)
                batch.counts.errors[status_name(refused.status)] += 1
        batch.counts.record(batch.began, len(calls))

    def fail(self, batch: _CallBatch, error: BaseException) -> None:
        """Fail all calls of `batch` with `error`."""
        assert isinstance(error, Exception)
        refused = self._api.refused(error)
        for call in batch.calls:
            call.fail(refused.status, refused.text)
        batch.counts.record(batch.began, len(batch.calls), status_name(refused.status))

    # -- reads ------------------------------------------------------------------------------------

    def range(self, call: Call, data: bytes) -> None:
        """The handler of `KV/Range`."""
        if spans.active is not None and self._is_traced(spans.active, self._range_method, call, data):
            return
        key, guard = key_of(data), self._api.guard
        is_early = not guard.knows_rights and guard.is_early_for(call.caller)  # see `_send_puts`
        if is_early or not key or NEEDS_LEADER in call.head.fields or not self._is_open():
            self._api.answer(self._range_method, call, data)
            return
        self._reading.append(call)
        self._keys.append(key)
        if len(self._reading) == 1:  # the first call of a batch arranges for it to be sent
            if self._is_unbatched():
                self._send_reads()
                if self._on_single_read is not None:
                    self._on_single_read()
            else:
                self._loop.call_soon(self._send_reads)

    def _send_reads(self) -> None:
        """Confirm that this node's state is current, once for all pending reads."""
        batch, api = _Reads(self, self._range_counts, perf_counter(), self._reading, self._keys), self._api
        self._reading, self._keys = [], []
        if api.has_newest_state():  # the leader's lease confirms it
            self._last_count = len(batch.calls)
            self.answer_reads(batch)
        elif api.gate.refusal() is not None:  # the node serves no reads now, as during a restore
            api.spawn(self._read_later(batch))
        else:
            self._begin(batch)
            applied_index = api._replog_context.read_for(batch, by_lease=api.options.lease_reads)
            if applied_index is not None:  # encode the responses while the quorum round trip is in flight
                batch.answers, batch.answers_index = self._answers_to(batch.payloads), applied_index
        self._wait_if_answered()

    async def _read_later(self, batch: _Reads) -> None:
        """Answer `batch` in a task, which can wait for a leader or for the gate to open."""
        try:
            async with asyncio.timeout(self._api.request_seconds_max):
                await self._api.read()
        except Exception as error:  # noqa: BLE001 - as above
            self.fail(batch, error)
        else:
            self.answer_reads(batch)

    def answer_reads(self, batch: _Reads) -> None:
        """Respond. The caller has passed the read barrier and the gate."""
        self.reply(batch, self._answers_to(batch.payloads))

    def reply(self, batch: _Reads, answers: dict[bytes, bytes]) -> None:
        """Send `answers`, and answer the rest of `batch` later."""
        if not batch.reply(answers):
            self._api.spawn(self._answer_in_steps(batch))

    async def _answer_in_steps(self, batch: _Reads) -> None:
        """Answer a batch that is too large or too slow for one iteration of the loop.

        The state only advances between the steps, so the batch needs no new read barrier. A closed
        gate is the exception: the state may then be replaced, as by a snapshot.
        """
        async with self._stepping:
            while True:
                await asyncio.sleep(0)
                if self._api.gate.refusal() is not None:
                    self._api.spawn(self._read_later(batch))
                    return
                try:
                    if batch.reply(self._answers_to(batch.payloads, is_step=True)):
                        return
                except Exception as error:  # noqa: BLE001 - as above
                    self.fail(batch, error)
                    return

    def _in_time(self, keys: Iterable[bytes]) -> Iterator[bytes]:
        """Yield keys until their reader has used up `_DISK_SECONDS_MAX`, but at least one."""
        time = self._loop.time
        until = time() + _DISK_SECONDS_MAX
        for key in keys:
            yield key
            if time() > until:
                return

    def _keys_to_read_from_disk(self, keys: Sequence[bytes], *, is_step: bool) -> Iterable[bytes]:
        """Select the keys to read now. `_answer_in_steps` comes back for the others."""
        if is_step:
            return self._in_time(keys)
        if self._stepping.locked():
            return ()  # an earlier batch is using the disk's share of each iteration
        if len(keys) >= _HALVED_MIN:
            return self._in_time(keys[: len(keys) // 2])
        return self._in_time(keys)

    def _answers_to(self, keys: Sequence[bytes], *, is_step: bool = False) -> dict[bytes, bytes]:
        """Encode one response per distinct key, as far as their size and the disk's speed allow."""
        api = self._api
        versions = api.store.versions
        is_on_disk = versions.read_cost > 1
        due = self._keys_to_read_from_disk(keys, is_step=is_step) if is_on_disk else keys
        find = versions.quick_find
        header = self._headers.answer(api.store.revision, api.node.term)
        answers: dict[bytes, bytes] = {}
        left_bytes = _STEP_BYTES_MAX
        for key in due:
            if key not in answers:
                found = find(key)
                # A deleted key has the version 0. The response for no key is just the header.
                answer = answers[key] = found_one(header, found) if found is not None and found.version else header
                if (left_bytes := left_bytes - len(answer)) < 0:
                    break
        return answers


class _CallBatch(Struct, eq=False):
    """A batch of calls, completed through the interface of a future.

    Completion runs inside the owner's iteration, so it must not raise: that would fail the node.
    """

    batcher: RequestBatcher
    counts: OperationCounts
    began: float
    """A `perf_counter` time."""
    calls: Sequence[Call]
    payloads: Sequence[bytes]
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
        del self.batcher._in_flight[self]
        try:
            tell(what)
        except Exception:
            logger.exception("internal error: %d calls may get no response", len(self.calls))


class _Puts(_CallBatch):
    """Puts that the leader has proposed. The result has one element for each call."""

    def succeed(self, result: Sequence[Result]) -> None:
        self.batcher._waiting_bytes -= self.size_bytes
        self.batcher._answer_puts(self, result)

    def fail(self, error: BaseException) -> None:
        batcher, api = self.batcher, self.batcher._api
        if isinstance(error, (NotLeader, Busy)):  # nothing was appended, so the puts can be proposed anew
            api.spawn(batcher._write(self, api.node.propose_many(self.payloads)))
        elif isinstance(error, Interrupted):  # they may be in the log, and must not be applied twice
            api.spawn(batcher._write(self, api._replog_context.propose_again(self.payloads, error, self)))
        else:
            batcher._waiting_bytes -= self.size_bytes
            batcher.fail(self, error)


class _Reads(_CallBatch):
    """Reads that wait for a read barrier. The result is the index that they must reflect."""

    answers: dict[bytes, bytes] | None = None
    """Responses precomputed from the state at `answers_index`."""
    answers_index: Index = 0

    def succeed(self, result: Index) -> None:
        if self.answers is not None and result <= self.answers_index:
            self.batcher.reply(self, self.answers)  # the precomputed responses are recent enough
        else:
            self.batcher.answer_reads(self)

    def reply(self, answers: dict[bytes, bytes]) -> bool:
        """Reply up to the first call without an answer. Returns False if any remain in `calls`."""
        for position, call in enumerate(self.calls):
            try:
                answer = answers[self.payloads[position]]
            except KeyError:
                self.calls, self.payloads = self.calls[position:], self.payloads[position:]
                self.counts.record(self.began, position)
                return False
            call.reply(answer)
        self.counts.record(self.began, len(self.calls))
        return True

    def fail(self, error: BaseException) -> None:
        if isinstance(error, Unavailable):  # as when there is no leader
            self.batcher._api.spawn(self.batcher._read_later(self))
        else:
            self.batcher.fail(self, error)


def _revision_of(result: Result) -> int:
    """The revision that a put has created; 0 if it has failed."""
    return int.from_bytes(result, "little") if type(result) is bytes else 0
