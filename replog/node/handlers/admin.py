"""The admin service: status, health, membership, leadership, snapshots and backups.

All calls are unary. A follower answers leader-only calls with the leader's id and address, unless
the caller asks it to forward them (`replog.node.handlers.forwarding`).
Multi-step changes are in `replog.node.handlers.membership_plans`; repeating an interrupted call
resumes it.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any, Final, TypeVar

from google.protobuf.message import Message

from replog.backup.create import OpenExport
from replog.config import check_address, check_name
from replog.errors import ConfigError, MalformedMessage, ReplogError, Unavailable
from replog.net import streams
from replog.net.grpc import Answer, UnaryCall, seconds_of
from replog.node.handlers.backups import BackupDownloads
from replog.node.handlers.forwarding import at_leader
from replog.node.handlers.interfaces import ServedForOperators
from replog.node.handlers.membership_plans import MembershipPlan
from replog.node.handlers.unary_calls import UnaryCalls
from replog.raft.rules.membership import AddLearner, AddVoter, MembershipChange, RemoveNode, UpdateMember
from replog.rpc import admin_pb2 as pb
from replog.rpc import methods
from replog.rpc.failures import failure_of
from replog.security.audit import CALLER_HEADER, GIVEN_UP, AuditLog, describe_target
from replog.text.loggers import named_logger

logger = named_logger("replog.admin_service")

_Request = TypeVar("_Request", bound=Message)
_LeaderRequest = TypeVar(
    "_LeaderRequest", pb.ChangeMembershipRequest, pb.ReplaceMemberRequest, pb.TransferLeadershipRequest
)
FORWARDED: Final = tuple(
    map(
        methods.admin_method,
        (methods.CHANGE_MEMBERSHIP, methods.REPLACE_MEMBER, methods.TRANSFER_LEADERSHIP, methods.ERASE),
    )
)
"""The calls that members pass on to each other, which are served at the peer address too."""
Erase = Callable[[pb.EraseRequest, float | None], Awaitable[pb.AdminReply]]
CHANGES_MAX: Final = 32
_ANSWER_SHARE: Final = 0.95
"""The share of the caller's deadline that the work may take. The rest is for the reply."""


class AdminService:
    """`methods` are the gRPC handlers for the listener."""

    def __init__(
        self,
        node: ServedForOperators,
        export: OpenExport,
        audit: AuditLog | None = None,
        others: Callable[[], Awaitable[Mapping[str, Any]]] | None = None,
        erase: Erase | None = None,
    ) -> None:
        """`others` fetches the statuses of the other members, by address."""
        self._node = node
        self._others = others
        self._erase = erase
        self._audit = audit if audit is not None else AuditLog(node.config.node_id)
        self._backups = BackupDownloads(export, node.config.backup_recipients)
        self.calls = UnaryCalls(node.config.node_id)

    @property
    def methods(self) -> Mapping[str, Answer]:
        found = {
            methods.STATUS: self._unary(pb.StatusRequest, self._status, pb.StatusReply),
            methods.HEALTH: self._unary(pb.HealthRequest, self._health, pb.HealthReply),
            **self._for_leader(methods.CHANGE_MEMBERSHIP, pb.ChangeMembershipRequest, self._change_membership),
            **self._for_leader(methods.REPLACE_MEMBER, pb.ReplaceMemberRequest, self._replace_member),
            **self._for_leader(methods.TRANSFER_LEADERSHIP, pb.TransferLeadershipRequest, self._transfer_leadership),
            methods.SNAPSHOT_TAKE: self._unary(pb.SnapshotTakeRequest, self._snapshot_take, pb.AdminReply),
            methods.SCRUB: self._unary(pb.ScrubRequest, self._scrub, pb.AdminReply),
            methods.BACKUP_BEGIN: self._unary(pb.BackupBeginRequest, self._backups.begin, pb.BackupBeginReply),
            methods.BACKUP_READ: self._unary(pb.BackupReadRequest, self._backups.read, pb.BackupReadReply),
            methods.BACKUP_END: self._unary(pb.BackupEndRequest, self._backups.end, pb.AdminReply),
        }
        if self._erase is not None:
            found[methods.ERASE] = self._unary(pb.EraseRequest, self._erase, pb.AdminReply)
        return {methods.admin_method(name): answer for name, answer in found.items()}

    def _for_leader(
        self,
        method: str,
        request_type: type[_LeaderRequest],
        answer: Callable[[_LeaderRequest, float | None], Awaitable[pb.AdminReply]],
    ) -> dict[str, Answer]:
        async def here_or_there(request: _LeaderRequest, timeout: float | None) -> Message:
            if not request.forward:
                return await answer(request, timeout)
            request.forward = False
            return await at_leader(self._node.config, partial(answer, request), method, request, timeout)

        return {method: self._unary(request_type, here_or_there, pb.AdminReply)}

    def _unary(
        self,
        request_type: type[_Request],
        answer: Callable[[_Request, float | None], Awaitable[Message]],
        reply_type: Callable[..., Message],
    ) -> Answer:
        """Wrap a handler. A `ReplogError` is sent in the reply; malformed input gets a status."""

        def record(call: UnaryCall, request: Message, result: str) -> None:
            if reply_type in (pb.AdminReply, pb.BackupBeginReply):  # the others only report or continue
                target, claim = _target_of(request, self._node.config.node_id), call.head.fields.get(CALLER_HEADER, "")
                self._audit.called(call.peer, call.caller, call.head.path, result, target, claim)

        async def work(call: UnaryCall, request: _Request) -> None:
            seconds, audit = seconds_of(call.timeout), partial(record, call, request)
            try:
                async with asyncio.timeout(seconds):
                    with self._audit.serving(call.peer, call.caller):
                        reply = await answer(request, seconds * _ANSWER_SHARE if seconds is not None else None)
            except ReplogError as error:
                reply = reply_type(failure=failure_of(error))
            except TimeoutError:
                audit("deadline exceeded")
                call.fail(streams.DEADLINE_EXCEEDED, "deadline exceeded")
                return
            except BaseException:
                audit(GIVEN_UP)
                raise
            if isinstance(reply, pb.AdminReply | pb.BackupBeginReply):
                audit(reply.failure.message or reply.message)
            call.reply(reply.SerializeToString())

        return self.calls.method(request_type, work)

    async def close(self) -> None:
        """Cancel the calls in flight."""
        await self.calls.close()
        await self._backups.close()

    # -- handlers ---------------------------------------------------------------------------------

    async def _status(self, request: pb.StatusRequest, _timeout: float | None) -> Message:
        others = await self._others() if request.with_others and self._others is not None else {}
        encoded = {address: json.dumps(status) for address, status in others.items()}
        return pb.StatusReply(json=self._node.status().to_json(), others=encoded)

    async def _health(self, _request: pb.HealthRequest, _timeout: float | None) -> Message:
        failure = self._node.failure
        reason = f"failed: {failure}" if failure is not None else self._node.not_ready_reason()
        return pb.HealthReply(live=failure is None, ready=not reason, reason=reason)

    async def _change_membership(self, request: pb.ChangeMembershipRequest, timeout: float | None) -> pb.AdminReply:
        if not 1 <= len(request.changes) <= CHANGES_MAX:
            raise MalformedMessage(f"changes: found {len(request.changes)}, allowed: 1 to {CHANGES_MAX}")
        changes = [change_of(change) for change in request.changes]
        plan = MembershipPlan(self._node, timeout)
        index = await plan.change(changes, force=request.force)
        done = ", ".join(describe(change) for change in changes)
        logger.info("%s: membership changed: %s", self._node.config.node_id, done)
        added = [change.node for change in changes if isinstance(change, AddLearner | AddVoter) and change.address]
        done = "; ".join([done, *await plan.first_errors(added)])
        return pb.AdminReply(message=done, index=index)

    async def _replace_member(self, request: pb.ReplaceMemberRequest, timeout: float | None) -> pb.AdminReply:
        outgoing = _checked(check_name, "outgoing", request.outgoing)
        incoming = _checked(check_name, "incoming", request.incoming)
        address = _checked(check_address, "address", request.address) if request.address else ""
        plan = MembershipPlan(self._node, timeout)
        if outgoing == incoming:
            done = await plan.readmit(outgoing, address, force=request.force)
        else:
            done = await plan.replace(outgoing, incoming, address, force=request.force)
        logger.info("%s: %s", self._node.config.node_id, done.message)
        return pb.AdminReply(message=done.message, index=done.index)

    async def _transfer_leadership(self, request: pb.TransferLeadershipRequest, timeout: float | None) -> pb.AdminReply:
        if request.target:
            _checked(check_name, "target", request.target)
        await self._node.transfer_leadership(request.target or None, timeout=timeout)
        if request.target == self._node.config.node_id:  # a follower would have raised `NotLeader`
            return pb.AdminReply(message=f"no transfer was needed; the leader is {request.target}")
        leader = self._node.status().leader
        return pb.AdminReply(message=f"leadership was transferred{f'; the leader is {leader}' if leader else ''}")

    async def _scrub(self, _request: pb.ScrubRequest, timeout: float | None) -> Message:
        report = await self._node.scrub(timeout=timeout)
        if not report.is_healthy:
            raise Unavailable(report.describe())
        return pb.AdminReply(message=report.describe())

    async def _snapshot_take(self, _request: pb.SnapshotTakeRequest, timeout: float | None) -> Message:
        meta = await self._node.take_snapshot(timeout=timeout)
        if meta is None:
            return pb.AdminReply(message="nothing is applied yet, so there is nothing to snapshot")
        return pb.AdminReply(message=f"snapshot of index {meta.index}, {meta.size_bytes} bytes", index=meta.index)


def _target_of(request: Message, own_id: str) -> str:
    """The members that a request names, for the audit log. Any other call acts on this node."""
    if isinstance(request, pb.ChangeMembershipRequest):
        kinds = {number: name for name, number in pb.MemberChange.Kind.items()}
        return "; ".join(
            f"{kinds.get(each.kind, each.kind)} {_named(each, 'node', 'address')}"
            for each in request.changes[:CHANGES_MAX]
        )
    if isinstance(request, pb.ReplaceMemberRequest):
        return _named(request, "outgoing", "incoming", "address")
    node = request.target if isinstance(request, pb.TransferLeadershipRequest) else own_id
    return describe_target([("node", node)]) if node else ""


def _named(message: Message, *fields: str) -> str:
    return describe_target((name, value) for name in fields if (value := getattr(message, name)))


def change_of(change: pb.MemberChange) -> MembershipChange:
    """Convert a change from protobuf. Raises `MalformedMessage`, naming the invalid field."""
    node = _checked(check_name, "node", change.node)
    match change.kind:
        case pb.MemberChange.ADD_LEARNER:
            return AddLearner(
                node=node, address=_checked(check_address, "address", change.address), stays=change.stays_learner
            )
        case pb.MemberChange.ADD_VOTER:
            return AddVoter(node=node, address=_checked(check_address, "address", change.address))
        case pb.MemberChange.PROMOTE:
            return AddVoter(node=node)
        case pb.MemberChange.DEMOTE:
            return AddLearner(node=node, stays=change.stays_learner)
        case pb.MemberChange.REMOVE:
            return RemoveNode(node=node)
        case pb.MemberChange.UPDATE_ADDRESS:
            return UpdateMember(node=node, address=_checked(check_address, "address", change.address))
    raise MalformedMessage(f"kind: found {change.kind}, allowed: 1 to {max(pb.MemberChange.Kind.values())}")


def describe(change: MembershipChange) -> str:
    """A readable summary of a completed change."""
    match change:
        case AddVoter():
            return f"{change.node} is a voter"
        case AddLearner():
            return f"{change.node} is a learner{', until it is promoted' if change.stays else ''}"
        case RemoveNode():
            return f"{change.node} is removed"
        case UpdateMember():
            return f"{change.node} is at {change.address}"


def _checked(check: Callable[[str, str], object], field: str, value: str) -> str:
    try:
        check(field, value)
    except ConfigError as error:
        raise MalformedMessage(str(error)) from None
    return value
