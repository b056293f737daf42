"""What etcd's services are built on: reads, proposals, quotas and the execution of calls."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Callable, Coroutine, Generator
from contextlib import AbstractContextManager, closing, nullcontext, suppress
from dataclasses import replace
from functools import cache, cached_property, partial
from time import perf_counter
from typing import Any, Final

from google.protobuf.message import DecodeError, Message

from replog.config import MIB
from replog.errors import Busy, ReplogError, Unavailable
from replog.kv.commands import Alarm, Command, Compact, decode_answer, encode_command
from replog.kv.commands import Answer as StoreAnswer
from replog.kv.commands.auth import AuthCommand
from replog.kv.etcd import errors
from replog.kv.etcd.guard import Guard
from replog.kv.etcd.methods import Call, CallContext, Encoded, Rpc
from replog.kv.etcd.methods import Converse as StreamHandler
from replog.kv.etcd.options import EtcdOptions
from replog.kv.etcd.targets import target_of
from replog.kv.etcd.trimming import HeapTrimmer
from replog.kv.service import StoreService
from replog.kv.store import KeyValueStore
from replog.kv.transactions import copied_bytes_max
from replog.net import streams
from replog.net.bursts import BURST_BYTES, UNCHECKED_BYTES
from replog.net.grpc import seconds_of
from replog.net.grpc.status import status_name
from replog.net.quotas import Quota, RequestQuota, bytes_for
from replog.net.scheduling import TaskBudget, Tasks
from replog.net.streams import Refused, Stream
from replog.node.front_end_context import FrontEndContext
from replog.node.gate import Gate
from replog.node.handlers.request_metrics import RequestCounts
from replog.node.handlers.roles import missing_role
from replog.node.node import Node
from replog.rpc.etcd import api_pb2 as pb
from replog.security.audit import GIVEN_UP, AuditLog
from replog.security.callers import Principal
from replog.security.identity import ClientRole
from replog.service.deadlines import Timeout
from replog.system.memory import trim_heap
from replog.text.loggers import named_logger
from replog.tracing import spans

logger = named_logger("replog.etcd")

CALLS_MAX: Final = 100_000
"""Calls in flight over all connections. One client may use half."""
_JOINED_BYTES_MAX: Final = 256 * 1024
"""A response up to this size is sent in one piece."""
_PART_COPIES: Final = 4
"""The copies of a part that exist while it is read and encoded."""
_BYTES_PER_SECOND_MIN: Final = 32 * 1024
"""A forwarded write crosses a link of 2 Mbit/s once, and then shares one with up to six copies."""
POLL_SECONDS: Final = 0.25
_KNOWN_SECONDS_MAX: Final = 1.0
"""How long a follower waits to apply a write that the leader has acknowledged."""
_QUOTA_SLACK_PART: Final = 8
"""The quota may be exceeded by this fraction (1/n) while compacted versions are being freed."""
_WITHOUT_REVISION: Final = Alarm | AuthCommand | Compact
"""Commands that affect reads without changing the revision."""
_LEADERLESS_POLLS: Final = 4
"""After this many checks without a leader, the streams that require one fail."""


class ClockEstimate:
    """Estimates the cluster time on any node, for the remaining TTL of leases and tokens."""

    def __init__(self, node: Node, store: KeyValueStore) -> None:
        self._node = node
        self._store = store
        self._time_known = (-1, -1)
        """The cluster time and the term at their last change."""
        self._seconds_known = self._seconds_polled = 0.0
        """The loop time of that change, and of the last `poll`."""

    def poll(self, *, has_leader: bool) -> None:
        """Call periodically. The cluster clock stops while there is no leader."""
        seconds = asyncio.get_running_loop().time()
        known = self._store.time, self._node.term
        if known != self._time_known:
            self._time_known, self._seconds_known = known, seconds
        elif not has_leader:
            self._seconds_known += seconds - self._seconds_polled
        self._seconds_polled = seconds

    def now(self) -> int:
        """The cluster time in milliseconds. A follower extrapolates it from the last write."""
        if self._node.is_leader:
            return self._node.cluster_time()
        if self._store.time != self._time_known[0]:
            return self._store.time
        return self._store.time + int(1000 * (asyncio.get_running_loop().time() - self._seconds_known))


@cache
def _cluster_number(cluster_id: str, restored_at: int) -> int:
    return number_of(f"{cluster_id} {restored_at}" if restored_at else cluster_id)


class Backend:
    """The state and operations that the services share. `EtcdApi` adds the services themselves."""

    def __init__(self, node: Node, options: EtcdOptions) -> None:
        assert isinstance(node.state_machine, KeyValueStore), "etcd's API needs the key-value store"
        self.node = node
        self._replog_context = FrontEndContext(node)
        """The name is reserved, so that it cannot collide with an attribute of a subclass."""
        self.store = node.state_machine
        self.options = options
        bytes_max = node.config.caller_bytes_max
        service = self._replog_context.service
        assert isinstance(service, StoreService)
        self.hub = service.hub
        self.member_number = number_of(node.config.node_id)
        self.request_seconds_max = 5.0 + 2 * node.cluster.election_timeout_ticks_max * node.cluster.tick_ms / 1000
        self.calls = RequestCounts()
        self.query_time = TaskBudget()
        self.answers = Quota("responses being assembled", bytes_for("etcd answers", bytes_max))
        self.json_copies = Quota("copies of responses being sent as JSON", bytes_max)
        """It refuses nothing, but tells the guard against bursts what these responses hold."""
        self._audit = AuditLog(node.config.node_id)
        self._tasks = Tasks()
        self._trimmer = HeapTrimmer(self._tasks)
        self._streams: dict[asyncio.Task[None], str] = {}
        """The open streams, each with the path of its method."""
        self._is_closing = False
        self._replog_leaderless_polls = 0
        self.call_quotas = {
            waits: RequestQuota("calls", CALLS_MAX, "requests", bytes_for(part, bytes_max))
            for waits, part in ((False, "etcd calls"), (True, "etcd locks"))
        }
        """Quotas by `Rpc.waits`, so that waiting lock calls cannot starve the unlock call."""
        self._replog_context.bursts.quotas += self.answers, self.json_copies, self.call_quotas[False].size
        self._message_bytes_max = self.options.message_bytes_max
        self._clock = ClockEstimate(node, self.store)
        self.now = self._clock.now
        self.guard = Guard(self._replog_context, self.store, self.now, options.token_seconds)
        self._replog_upkeep = service.upkeep
        self._replog_upkeep.quota_room_bytes = lambda: self.options.quota_bytes - self.size_bytes

    # -- for the services -------------------------------------------------------------------------

    @cached_property
    def gate(self) -> Gate:
        """The node's gate, available once the node has started."""
        return self._replog_context.gate

    @property
    def has_leader(self) -> bool:
        return self.node.leader_hint()[0] is not None

    @property
    def size_bytes(self) -> int:
        """The size that counts against the quota: everything that clients can make it store."""
        return self.store.versions.size_bytes + self.store.leases.size_bytes

    def fits_quota(self, size_bytes: int) -> bool:
        """Whether `size_bytes` more fit the quota, with slack while compacted data is freed."""
        quota, wanted = self.options.quota_bytes, self.size_bytes + size_bytes
        return wanted <= quota or (self.store.versions.hurry() and wanted <= quota + quota // _QUOTA_SLACK_PART)

    @property
    def alarms(self) -> list[tuple[int, int]]:
        """Member and kind of the alarms that the API can represent. The store may hold others."""
        return sorted(
            (member, kind)
            for member, kind in self.store.alarms
            if 0 <= member < 2**64 and kind in pb.AlarmType.values()
        )

    @property
    def cluster_number(self) -> int:
        """As in etcd, a restore changes it. Clients then forget the terms that they have seen."""
        return _cluster_number(self.node.cluster.cluster_id, self._replog_context.restored_at)

    def header_begins(self) -> bytes:
        """The encoded fields that all response headers share."""
        return pb.ResponseHeader(cluster_id=self.cluster_number, member_id=self.member_number).SerializeToString()

    def header(self, revision: int | None = None) -> pb.ResponseHeader:
        return pb.ResponseHeader(
            cluster_id=self.cluster_number,
            member_id=self.member_number,
            revision=revision if revision is not None else self.store.revision,
            raft_term=self.node.term,
        )

    async def write(self, command: bytes, copied_bytes: int = 0) -> bytes:
        """Like `propose`, but subject to the quota. Raises `Refused` if it is exceeded.

        `copied_bytes` is what the command stores in addition to its own payload.
        """
        self.check_not_corrupt()
        if any(kind == pb.NOSPACE for _, kind in self.store.alarms):
            raise Refused(*errors.NO_SPACE)
        if not self.fits_quota(size_bytes := len(command) + copied_bytes):
            await self._claim_quota(size_bytes)
        return await self.propose(command)

    async def _claim_quota(self, size_bytes: int) -> None:
        """Compact so that `size_bytes` more fit the quota, or raise the alarm and `Refused`."""
        for _ in range(2):  # the work that is in progress may free only a part
            await self._replog_upkeep.compact_all()
            if self.fits_quota(size_bytes):
                return
        await self.execute(Alarm(self.member_number, pb.NOSPACE, True))
        raise Refused(*errors.NO_SPACE)

    def check_not_corrupt(self) -> None:
        """Raise `Refused` while a CORRUPT alarm is active, which freezes keys and leases."""
        if any(kind == pb.CORRUPT for _, kind in self.store.alarms):
            raise Refused(*errors.CORRUPT)

    async def free_compacted(self) -> None:
        """Free the memory of compacted history on this node now, not after the grace period."""
        await self._replog_upkeep.free_compacted()

    async def propose(self, command: bytes) -> bytes:
        if len(command) > self.options.request_bytes_max:
            raise Refused(*errors.TOO_LARGE)
        began = perf_counter()
        with self.awaiting_commits():
            result = await self.node.propose(command, timeout=self._seconds_for(len(command)))
        if spans.active is not None and self.node.is_leader:
            spans.active.applied(perf_counter() - began, self._replog_context.apply_seconds())
        return result

    def _seconds_for(self, size_bytes: int) -> float:
        """The node's own limit on a request, which allows for replicating it over a slow link."""
        return self.request_seconds_max + size_bytes // _BYTES_PER_SECOND_MIN

    async def execute(self, command: Command, *, adds_data: bool = False) -> StoreAnswer:
        """Propose a command and wait until this node has applied it."""
        payload = encode_command(command)
        if adds_data:
            answer = decode_answer(await self.write(payload, await self._copied_bytes(command)))
        else:
            if not isinstance(command, Alarm | AuthCommand):
                self.check_not_corrupt()
            answer = decode_answer(await self.propose(payload))
        await self.until_known(None if isinstance(command, _WITHOUT_REVISION) else answer.revision)
        return answer

    async def _copied_bytes(self, command: Command) -> int:
        """From exact sizes, since an estimate could raise the NOSPACE alarm."""
        sizes: dict[bytes, int] = {}
        copied_bytes_max(lambda key: sizes.setdefault(key, 0), command)  # collects the keys
        for key in sizes:
            await self.query_time.wait()
            sizes[key] = self.store.versions.live_bytes(key)
        return copied_bytes_max(sizes.__getitem__, command) if sizes else 0

    async def until_known(self, revision: int | None) -> None:
        """Wait until this node has applied an acknowledged command; None if it has no revision.

        This gives read-your-writes for watches and stale reads on the same node, and makes a
        revoked permission take effect here before the response is sent.
        """
        if (self.store.revision < revision) if revision is not None else not self.node.is_leader:
            with suppress(ReplogError, TimeoutError):  # the command is committed regardless
                async with asyncio.timeout(_KNOWN_SECONDS_MAX):
                    await (self.node.read_barrier() if revision is None else self.hub.reached(revision))

    def awaiting_commits(self) -> AbstractContextManager[None]:
        """Enter this while a write is in flight, so that `until_known` needs no further round trip.

        The leader then sends a follower the commit index together with the write's result.
        """
        return nullcontext() if self.node.is_leader else self._replog_context.commit_waiters

    def has_newest_state(self) -> bool:
        """Whether the leader's lease allows a read now, without a round trip."""
        return self.options.lease_reads and self._replog_context.has_newest_state()

    async def read(self, *, stale: bool = False) -> None:
        """Wait until the store may be read. That holds until the next loop iteration."""
        if not stale and not self.has_newest_state():
            await self._confirm_read()
        await self.query_time.wait()
        await self.gate.enter()

    def can_grow(self, size_bytes: int) -> bool:
        return self._replog_context.can_grow(size_bytes)

    def check_burst(self, response_bytes: int) -> None:
        """Raise `Refused`, which clients retry, if other responses have taken the memory."""
        if UNCHECKED_BYTES < response_bytes < BURST_BYTES:
            try:
                self._replog_context.bursts.check(min(response_bytes, MIB))
            except Busy as busy:
                self.answers.count_refused()
                raise Refused(streams.UNAVAILABLE, f"the response was dropped: {busy}") from None

    def check_memory(self, held_bytes: int, added_bytes: int) -> None:
        """Raise `Refused`, which clients do not retry, if a large response cannot grow further."""
        if self._lacks_memory(held_bytes, added_bytes):
            trim_heap()  # what earlier responses have freed counts as used until then
            if self._lacks_memory(held_bytes, added_bytes):
                raise Refused(*errors.NO_MEMORY)

    async def _replog_check_memory(self, held_bytes: int, added_bytes: int) -> None:
        """Like `check_memory`, but the event loop keeps running while the heap is trimmed."""
        if self._lacks_memory(held_bytes, added_bytes):
            await self._trimmer.trim()
            if self._lacks_memory(held_bytes, added_bytes):
                raise Refused(*errors.NO_MEMORY)

    def _lacks_memory(self, held_bytes: int, added_bytes: int) -> bool:
        is_due = held_bytes >= MIB and held_bytes % MIB + added_bytes >= MIB  # once per MiB
        return is_due and not self.can_grow(_PART_COPIES * added_bytes)

    async def assemble(self, call: CallContext, steps: Generator[Message, None, None]) -> Encoded:
        """Encode what `steps` yields as one response. Raises `Busy` if it exceeds the quota."""
        parts: list[bytes] = []
        held_bytes = 0
        try:
            with closing(steps):
                for step in steps:
                    if part := step.SerializeToString():
                        if held_bytes < MIB:
                            self.check_burst(len(part))
                        await self._replog_check_memory(held_bytes, len(part))
                        self.answers.grow(call.client, held_bytes, len(part))
                        held_bytes += len(part)
                        parts.append(part)
                    if not self.query_time.is_left:
                        await self.query_time.wait()
        except BaseException:
            parts.clear()  # the traceback may keep this frame until the next garbage collection
            raise
        finally:
            self.answers.add(call.client, -held_bytes)
        return Encoded(type(step), parts if held_bytes > _JOINED_BYTES_MAX else [b"".join(parts)])

    async def _confirm_read(self) -> None:
        """Run a read barrier, and retry once if the leader is lost during it."""
        self.gate.admit()
        had_leader = self.has_leader
        confirm = self.node.lease_read if self.options.lease_reads else self.node.read_barrier
        try:
            await confirm(timeout=self.request_seconds_max)
        except Unavailable:
            if not had_leader:
                raise  # it has waited for a leader already
            await confirm(timeout=self.request_seconds_max)

    # -- gRPC -------------------------------------------------------------------------------------

    def answer(self, method: Rpc, call: Call, data: bytes) -> None:
        if len(data) > self._message_bytes_max:
            self._reject(method, call, *errors.TOO_LARGE)
            return
        try:
            request = method.request.FromString(data)
        except DecodeError:
            self._reject(
                method, call, streams.INTERNAL, f"{len(data)} bytes do not parse as {method.request.DESCRIPTOR.name}"
            )
            return
        about = CallContext(call.head.fields, call.caller, call.peer)
        quota, client, size_bytes = self.call_quotas[method.waits], about.client, len(data)
        try:
            quota.take(client, size_bytes)
        except Busy:
            self._reject(method, call, *errors.TOO_MANY_REQUESTS)
            return
        task = self.spawn(self._work(method, call, request, about))
        task.add_done_callback(lambda _: quota.give_back(client, size_bytes))
        call.on_cancelled = task.cancel

    def _reject(self, method: Rpc, call: Call, status: int, text: str) -> None:
        call.fail(status, text)
        self.calls[method.path].record(None, 1, status_name(status))

    async def _work(self, method: Rpc, call: Call, request: Message, about: CallContext) -> None:
        try:
            response = await self.run(method, request, about, seconds_of(call.timeout))
        except Refused as refused:
            call.fail(refused.status, refused.text)
        else:
            parts = response.parts if isinstance(response, Encoded) else [response.SerializeToString()]
            if len(parts) == 1:
                call.reply(parts[0])
            else:
                call.reply_in_parts(parts)

    async def run(
        self, method: Rpc, request: Message, call: CallContext, seconds: float | None = None
    ) -> Message | Encoded:
        """Serve a unary request, and record it in metrics and traces. Raises only `Refused`."""
        began, code, tracer, span = perf_counter(), "", spans.active, None
        try:
            if tracer is not None:
                parent = call.metadata.get(spans.TRACEPARENT, "")
                if method.is_sampled or tracer.samples(parent):
                    span = tracer.server_span(f"{method.package}.{method.path}", parent, self.node.config.node_id)
                    with tracer.current(span):
                        return await self._audited(method, request, call, seconds)
            return await self._audited(method, request, call, seconds)
        except Refused as refused:
            code = status_name(refused.status)
            raise
        except asyncio.CancelledError:
            code = status_name(streams.CANCELLED)
            raise
        finally:
            self.calls[method.path].record(None if method.waits else began, 1, code)
            if tracer is not None and span is not None:
                tracer.end(span, code)

    async def _audited(
        self, method: Rpc, request: Message, call: CallContext, seconds: float | None
    ) -> Message | Encoded:
        if method.role_for is not None:
            method = self._authorized(method, method.role_for(request), call)
        record: Callable[[str], None] | None = None
        try:
            if method.role is not ClientRole.ADMIN:
                return await self._run(method, request, call, seconds)
            # Both are resolved now, because the call may remove its member or end its own token.
            caller, target = self._with_etcd_user(call), self._target_of(request)
            record = partial(self._audit.called, call.address, caller, method.path, target=target)
            with self._audit.serving(call.address, caller):
                response = await self._run(method, request, call, seconds)
        except Refused as refused:
            if record is not None:
                record(refused.text)
            self.audit_refusal(method.path, call, refused, request)
            if method.package != "etcdserverpb":
                raise errors.without_status(refused) from None
            raise
        except asyncio.CancelledError:
            if record is not None:
                record(GIVEN_UP)
            raise
        record("done")
        return response

    def _authorized(self, method: Rpc, role: ClientRole, call: CallContext) -> Rpc:
        """`method` with the role that this request needs. The listener checked the least one."""
        identity = call.caller.identity
        if identity is not None and identity.role is not None and (reason := missing_role(identity.role, role)):
            self._audit.refused(call.address, call.caller, f"/{method.package}.{method.path}", reason)
            raise Refused(streams.PERMISSION_DENIED, reason)
        return replace(method, role=role)

    def _with_etcd_user(self, call: CallContext) -> Principal:
        """The caller for the audit log, with the user of its token if that is valid."""
        if call.token and self.store.auth.is_on:
            with suppress(Refused):
                return replace(call.caller, etcd_user=self.guard.user_of(call))
        return call.caller

    def _target_of(self, request: Message | None) -> str:
        members = {number_of(node): node for node in self._replog_context.members}
        return target_of(request, members) if request is not None else ""

    def audit_refusal(self, path: str, call: CallContext, refused: Refused, request: Message | None = None) -> None:
        """Record authentication and permission failures in the audit log."""
        if (refused.status, refused.text) in errors.NOT_ALLOWED:
            self._audit.refused(call.address, self._with_etcd_user(call), path, refused.text, self._target_of(request))

    async def _run(self, method: Rpc, request: Message, call: CallContext, seconds: float | None) -> Message | Encoded:
        assert method.answer is not None
        if call.needs_leader and not self.has_leader:
            raise Refused(*errors.NO_LEADER)
        limit = seconds
        if not method.waits:
            own = self._seconds_for(request.ByteSize())
            limit = own if seconds is None else min(seconds, own)
        try:
            with nullcontext() if limit is None else Timeout(limit, self):
                if method.role is not ClientRole.READER and self.guard.is_early_for(call.caller):
                    await self._confirm_read()
                await self.query_time.wait()  # thousands of calls may have arrived in one iteration
                return await method.answer(request, call)
        except (ReplogError, Refused, TimeoutError) as error:
            raise self.refused(error) from None
        except Exception:
            logger.exception("%s: internal error in %s", self.node.config.node_id, method.path)
            raise Refused(streams.INTERNAL, "internal error; see the node's log") from None

    def __check_leader_for_stream(self) -> None:
        """Raise `Refused` if the leader has been missing for longer than a handover takes.

        At "no leader", etcd's Go client cancels its watches instead of resuming them.
        """
        if not self.has_leader and self._replog_leaderless_polls > _LEADERLESS_POLLS:
            raise Refused(*(errors.STOPPED if self.gate.is_stopping else errors.NO_LEADER))

    def refused(self, error: Exception) -> Refused:
        if isinstance(error, Busy):
            self.answers.count_refused()
        if isinstance(error, Unavailable) and self.has_leader and self.gate.refusal() is not None:
            return Refused(streams.UNAVAILABLE, f"etcdserver: {error}")  # more informative than "timed out"
        found = errors.refused(error, has_leader=self.has_leader)
        if found is None:
            return Refused(streams.INTERNAL, f"etcdserver: {type(error).__name__}: {error}")
        return found

    async def _converse(self, method: Rpc, stream: Stream) -> None:
        await self.converse(method, stream, CallContext(stream.fields, stream.caller, stream.peer))

    async def converse(self, method: Rpc, stream: Stream, call: CallContext) -> None:
        """Serve a streaming method until it ends. Raises `Refused`."""
        code = ""
        try:
            await self._run_stream(method, stream, call)
        except Refused as refused:
            code = status_name(refused.status)
            raise
        finally:
            self.calls[method.path].record(None, 1, code)

    async def _run_stream(self, method: Rpc, stream: Stream, call: CallContext) -> None:
        assert method.converse is not None
        if method.role is ClientRole.ADMIN:
            self._audit.called(call.address, self._with_etcd_user(call), method.path, "begun")
        if call.needs_leader:
            self.__check_leader_for_stream()
        if self._is_closing:
            raise Refused(*errors.STOPPED)
        work = asyncio.get_running_loop().create_task(self._behind_gate(method.converse, stream, call))
        self._streams[work] = method.path
        try:
            while not work.done():
                await asyncio.wait([work], timeout=POLL_SECONDS if call.needs_leader else None)
                if call.needs_leader and not work.done():
                    self.__check_leader_for_stream()
            if work.cancelled() and self._is_closing:
                raise Refused(*errors.STOPPED)
            if isinstance(refused := work.exception(), Refused):
                self.audit_refusal(method.path, call, refused)
            work.result()
        except ReplogError as error:
            raise self.refused(error) from None
        finally:
            del self._streams[work]
            work.cancel()
            with suppress(asyncio.CancelledError, ReplogError, Refused, streams.StreamBroken):
                await work  # retrieve an exception that it may have raised concurrently

    async def _behind_gate(self, converse: StreamHandler, stream: Stream, call: CallContext) -> None:
        try:
            async with self.gate.guard():
                await self.gate.enter()
                await converse(stream, call)
        except Unavailable as error:
            if self.gate.refusal() is None:
                raise
            # Not "no leader": the Go client would cancel its watches instead of resuming them.
            raise Refused(streams.UNAVAILABLE, f"etcdserver: {error}") from None

    def later(self, work: Coroutine[Any, Any, Any]) -> asyncio.Task[None]:
        """Run best-effort work in the background, ignoring request errors."""

        async def done() -> None:
            with suppress(ReplogError, Refused):
                await work

        return self.spawn(done())

    def spawn(self, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        return self._tasks.start(work)


class Handlers:
    """The handlers of one etcd service. `replog.kv.etcd.api.methods_of` lists them all."""

    def __init__(self, api: Backend) -> None:
        self._api = api


def number_of(name: str) -> int:
    """A stable 64-bit ID for a cluster or node. It is never 0, which means "none" in etcd."""
    return int.from_bytes(hashlib.sha256(name.encode()).digest()[:8], "big") or 1
