"""`AdminClient`, the client of a node's admin service, and constructors for membership changes."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Sequence
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, Self, cast

from google.protobuf.message import DecodeError, Message

from replog.config import MIB, check_address
from replog.errors import (
    MalformedMessage,
    OutcomeUnknown,
    PeerRefused,
    PermissionDenied,
    ReplogError,
    Unavailable,
    WrongService,
)
from replog.filesystem import StrPath
from replog.net.certificates import HTTP2, Certificates
from replog.net.dial import CertificateRejected, ConnectFailed, diagnose_certificates
from replog.net.grpc.client import NodeChannel, NotProcessed
from replog.net.grpc.status import status_name
from replog.net.streams import INVALID_ARGUMENT, PERMISSION_DENIED, UNAUTHENTICATED, UNAVAILABLE, Refused
from replog.rpc import admin_pb2 as pb
from replog.rpc import methods
from replog.rpc.failures import error_of
from replog.security.discovery import Tls, chosen
from replog.types import NodeId
from replog.validation.arguments import check_seconds, check_sequence, check_type

if TYPE_CHECKING:
    from replog.backup.catalog import Backup


class Unreachable(Unavailable):
    """The node could not be reached, and nothing was changed. Retry, or use another node."""


_MESSAGE_BYTES_MAX: Final = 16 * MIB

Kind = pb.MemberChange.Kind


class AdminClient:
    """A client for the status, membership, leadership, snapshots and backups of one node.

    Use it as `async with AdminClient(address) as admin:`, or call `close`. It can be created
    anywhere, and then belongs to the event loop of its first call.

    All calls go to the node at `address`; nothing is redirected or retried. On a follower, an
    operation that needs the leader raises `NotLeader` with the leader's address. With `forward`,
    the follower passes it on instead, and raises `NotLeader` only if it cannot reach a leader.

    The methods raise the errors of their `Node` counterparts, and also:

    - `Unreachable`: the node did not respond, and nothing was changed.
    - `OutcomeUnknown`: the request was sent, but no response arrived.
    - `PeerRefused`: a certificate is missing, untrusted or revoked.
    - `PermissionDenied`: the client's role does not allow the operation.
    - `TypeError`: an argument has the wrong type.
    """

    _replog_metadata: tuple[tuple[str, str], ...] = ()

    def __init__(self, address: str, *, timeout: float = 10.0, tls: Tls = None, forward: bool = False) -> None:
        """Create a client for the node at `address` (`host:port`). It connects on first use.

        `timeout` limits each call, in seconds. `tls` is as for `ReplogClient`.
        """
        check_type("address", address, str)
        check_address("address", address)
        check_type("forward", forward, bool)
        self.address = address
        self._forward = forward
        self.timeout = timeout
        self._tls = chosen(tls, [address])
        self._loop: asyncio.AbstractEventLoop | None = None
        self._channel = NodeChannel(address, None, _MESSAGE_BYTES_MAX)

    @property
    def timeout(self) -> float:
        """The time limit of each call, in seconds."""
        return self._timeout

    @timeout.setter
    def timeout(self, seconds: float) -> None:
        check_seconds("timeout", seconds)
        self._timeout = seconds

    async def status(self) -> dict[str, Any]:
        """Return the node's `NodeStatus` in its JSON form, as a dict."""
        reply = pb.StatusReply()
        await self._ask(methods.STATUS, pb.StatusRequest(), reply, harmless=True)
        return self._parsed(reply.json)

    def _replog_limit_connecting(self, seconds: float) -> None:
        """Give up connecting after `seconds`, so that the caller has time to try another node."""
        self._channel.connect_seconds_max = seconds

    async def _replog_other_statuses(self) -> dict[str, dict[str, Any]]:
        """The statuses of the other members that the node reaches, by their addresses."""
        reply = pb.StatusReply()
        await self._ask(methods.STATUS, pb.StatusRequest(with_others=True), reply, harmless=True)
        return {address: self._parsed(text) for address, text in sorted(reply.others.items())}

    def _parsed(self, text: str) -> dict[str, Any]:
        try:
            status = json.loads(text)
        except ValueError:
            status = None
        if not isinstance(status, dict):
            raise Unavailable(f"{self.address}: the response to {methods.STATUS} is not a replog status")
        found = status.get("status_format", methods.STATUS_FORMAT)
        if found != methods.STATUS_FORMAT:
            raise MalformedMessage(
                f"{self.address}: status format {found!r:.20} is newer than this release supports "
                f"(up to {methods.STATUS_FORMAT}); upgrade replog"
            )
        return status

    async def health(self) -> tuple[bool, bool, str]:
        """Return `(live, ready, reason)`. `reason` explains why the node is not ready."""
        reply = pb.HealthReply()
        await self._ask(methods.HEALTH, pb.HealthRequest(), reply, harmless=True)
        return reply.live, reply.ready, reply.reason

    async def change_membership(self, changes: Sequence[pb.MemberChange], *, force: bool = False) -> str:
        """Apply `changes` as one membership change, and return a readable summary.

        Build the changes with `add_learner`, `add_voter`, `promote`, `demote`, `remove` and
        `update_address` from `replog.client.admin`. `force` allows a change that leaves fewer than
        a majority of healthy voters.
        """
        check_sequence("changes", changes, "MemberChange")
        for position, change in enumerate(changes):
            check_type(f"changes[{position}]", change, pb.MemberChange)
        check_type("force", force, bool)
        request = pb.ChangeMembershipRequest(changes=changes, force=force, forward=self._forward)
        return await self._do(methods.CHANGE_MEMBERSHIP, request)

    async def replace(self, outgoing: NodeId, incoming: NodeId, address: str, *, force: bool = False) -> str:
        """Replace the member `outgoing` with `incoming`, a new node running at `address`.

        The new node joins as a learner and catches up; one change then swaps the two. If the call
        is interrupted, repeat it to resume.
        """
        for name, value in (("outgoing", outgoing), ("incoming", incoming), ("address", address)):
            check_type(name, value, str)
        check_type("force", force, bool)
        request = pb.ReplaceMemberRequest(
            outgoing=outgoing, incoming=incoming, address=address, force=force, forward=self._forward
        )
        return await self._do(methods.REPLACE_MEMBER, request)

    async def readmit(self, node: NodeId, address: str = "", *, force: bool = False) -> str:
        """Readmit a running member whose data directory was wiped or restored.

        It rejoins as a learner, and is promoted once it has caught up. Pass `address` if it has
        changed.
        """
        return await self.replace(node, node, address, force=force)

    async def transfer_leadership(self, target: NodeId | None = None) -> str:
        """Transfer leadership to `target`, by default the preferred voter that is caught up."""
        if target is not None:
            check_type("target", target, str)
        request = pb.TransferLeadershipRequest(target=target or "", forward=self._forward)
        return await self._do(methods.TRANSFER_LEADERSHIP, request)

    async def take_snapshot(self) -> str:
        """Make the node write a snapshot now, and return a readable summary."""
        return await self._do(methods.SNAPSHOT_TAKE, pb.SnapshotTakeRequest())

    async def scrub(self) -> str:
        """Make the node verify and repair its files now, and return a readable summary.

        Raises `Unavailable` with that summary if some corruption is not repaired yet.
        """
        return await self._do(methods.SCRUB, pb.ScrubRequest())

    async def erase_deleted(self, *streams: str) -> str:
        """Delete `streams` of the event log, and erase all deleted records on all members.

        It reads the whole log, so give the client a long `timeout`. Returns a summary, which names
        the backups that still hold the records. Raises `Unavailable` if a member has not finished,
        and `WrongService` if the cluster hosts no event log.
        """
        reply = pb.AdminReply()
        try:
            await self._ask(methods.ERASE, pb.EraseRequest(streams=streams), reply, harmless=False)
        except OutcomeUnknown:
            # The protocol has no code for this refusal, which precedes any change.
            if reply.failure.kind == "ConfigError" and reply.failure.message.startswith("the cluster's state machine"):
                raise WrongService(f"nothing was erased or deleted; {reply.failure.message}") from None
            raise
        return reply.message

    async def create_backup(
        self,
        destination: StrPath,
        *,
        progress: Callable[[float, int], None] | None = None,
        recipients: Sequence[str] = (),
    ) -> Backup:
        """Download a backup from the node, as `Node.create_backup` writes it. Any member will do.

        `destination` is on this machine, or is accessed with its credentials. `timeout` limits each
        request; the first one may have to wait for a snapshot. The file is encrypted to the public
        age keys in `recipients`, or else to those in the node's `backup_recipients`, if any.
        """
        from replog.backup.create import create_backup  # other clients need no storage code
        from replog.client.backup import download, encrypts_backups

        needs_recipients = not recipients and encrypts_backups(await self.status())
        contents = partial(download, partial(self._ask, harmless=True), needs_recipients=needs_recipients)
        return await create_backup(contents, destination, progress, recipients)

    async def close(self) -> None:
        """Close the connection, failing any calls in flight. Closing twice is harmless."""
        self._channel.is_closed = True
        if self._loop is asyncio.get_running_loop():
            await self._channel.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    async def _do(self, method: str, request: Message) -> str:
        reply = pb.AdminReply()
        await self._ask(method, request, reply, harmless=False)
        return reply.message

    def _enter(self) -> NodeChannel:
        """Bind the client to the running loop, and load its certificates on first use."""
        channel, loop = self._channel, asyncio.get_running_loop()
        channel.check_open()
        if self._loop not in (None, loop):
            raise RuntimeError(
                "this AdminClient belongs to another event loop (or to the parent of a fork); create a new one"
            )
        if self._tls is not None and channel.certificates is None:
            channel.certificates = Certificates(self._tls, listens=False, alpn=HTTP2)
        self._loop, channel.address = loop, self.address
        return channel

    async def _ask(self, method: str, request: Message, reply: Message, *, harmless: bool) -> None:
        """Fill `reply`, or raise its failure. A `harmless` call has no unknown outcome."""
        path = methods.admin_method(method)
        try:
            reply.ParseFromString(
                await self._enter().call(path, request.SerializeToString(), self.timeout, self._replog_metadata)
            )
        except CertificateRejected as error:
            raise PeerRefused(str(error)) from None
        except ConnectFailed as error:
            raise Unreachable(str(error)) from None
        except DecodeError:
            raise Unavailable(f"{self.address}: the response to {method} is not a replog reply") from None
        except Refused as error:
            if error.status == UNAVAILABLE and (reason := await self._certificate_problem()):
                raise PeerRefused(reason) from None
            raise self._error(method, error, harmless=harmless) from None
        if "failure" in reply.DESCRIPTOR.fields_by_name and reply.HasField("failure"):
            raise error_of(cast("pb.AdminReply", reply).failure)

    async def _certificate_problem(self) -> str:
        """A server that rejects our certificate, or needs one, just closes the connection."""
        if self._channel.is_closed:
            return ""
        return await diagnose_certificates(
            self.address, Certificates(self._tls, listens=False) if self._tls is not None else None
        )

    def _error(self, method: str, error: Refused, *, harmless: bool) -> ReplogError:
        text = f"{method} at {self.address}: {status_name(error.status)}: {error.text}"
        if error.status in (PERMISSION_DENIED, UNAUTHENTICATED):
            return PermissionDenied(text)
        if error.status == INVALID_ARGUMENT:
            return MalformedMessage(text)
        if harmless or isinstance(error, NotProcessed):
            return Unreachable(text)
        return OutcomeUnknown(f"{text}; the outcome is unknown, check the status")


def add_learner(node: NodeId, address: str, *, stays: bool = False) -> pb.MemberChange:
    """A change that adds a learner: a node that receives the log but does not vote.

    It is promoted once it has caught up, unless `stays` is true or `auto_promote` is off.
    """
    check_type("stays", stays, bool)
    return _change(pb.MemberChange.ADD_LEARNER, node, address, stays_learner=stays)


def add_voter(node: NodeId, address: str) -> pb.MemberChange:
    """A change that adds a voter immediately. `add_learner` is safer: it catches up first."""
    return _change(pb.MemberChange.ADD_VOTER, node, address)


def promote(node: NodeId) -> pb.MemberChange:
    """A change that makes a learner a voter."""
    return _change(pb.MemberChange.PROMOTE, node)


def demote(node: NodeId) -> pb.MemberChange:
    """A change that makes a voter a learner. It is not promoted again automatically."""
    return _change(pb.MemberChange.DEMOTE, node, stays_learner=True)


def remove(node: NodeId) -> pb.MemberChange:
    """A change that removes a member. The node is notified, and stops serving."""
    return _change(pb.MemberChange.REMOVE, node)


def update_address(node: NodeId, address: str) -> pb.MemberChange:
    """A change that gives a member a new address."""
    return _change(pb.MemberChange.UPDATE_ADDRESS, node, address)


def _change(kind: Kind, node: NodeId, address: str = "", *, stays_learner: bool = False) -> pb.MemberChange:
    check_type("node", node, str)
    check_type("address", address, str)
    return pb.MemberChange(kind=kind, node=node, address=address, stays_learner=stays_learner)
