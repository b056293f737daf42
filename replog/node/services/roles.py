"""Who may do what: every method of every protocol, in one table.

A client has the role that its certificate names. A node may do what an admin may, as long as it is
a member: it could lead the cluster anyway, and it hands on what its own clients want.

Whoever is refused learns nothing about the cluster.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Container, Mapping, Sequence
from typing import Final, Literal

from replog.config import is_loopback
from replog.net.http1 import Request, Response, Upgrade
from replog.net.http1.messages import FROM_WEB_PAGE
from replog.node.services.health import CHECK, WATCH
from replog.rpc import methods
from replog.rpc.methods import CLIENT_PROTOCOL, PEER_PROTOCOL, SESSION, admin_method
from replog.security.audit import AuditLog
from replog.security.callers import Caller
from replog.security.identity import Role
from replog.types import NodeId

STATUS_PAGE: Final = "/"


def in_session(request: str) -> str:
    """The name here of a request in a session, whatever carries that."""
    return f"{SESSION}: {request}"


Need = Role | Literal["nothing", "local or reader", "node"]
"""What a caller must have. "local or reader": to be on this machine, or else to be a reader."""

NEEDS: Final[Mapping[str, Need]] = {
    # Pages. All of them only read. One that is not named here needs what the status page needs.
    "/livez": "nothing",
    "/readyz": "nothing",
    "/metrics": Role.READER,
    STATUS_PAGE: "local or reader",
    # What a connection may become
    PEER_PROTOCOL: "node",
    CLIENT_PROTOCOL: Role.READER,
    # Calls
    SESSION: Role.READER,
    in_session("hello"): Role.READER,
    in_session("query"): Role.READER,
    in_session("barrier"): Role.READER,
    in_session("follow"): Role.READER,
    in_session("propose"): Role.WRITER,
    CHECK: Role.READER,
    WATCH: Role.READER,
    admin_method(methods.STATUS): Role.READER,
    admin_method(methods.HEALTH): Role.READER,
    admin_method(methods.CHANGE_MEMBERSHIP): Role.ADMIN,
    admin_method(methods.REPLACE_MEMBER): Role.ADMIN,
    admin_method(methods.TRANSFER_LEADERSHIP): Role.ADMIN,
    admin_method(methods.SNAPSHOT_TAKE): Role.ADMIN,
}
"""A call or request that is not named here needs an admin."""
_READS: Final = ("query", "barrier", "follow")
NO_CERTIFICATE: Final = "a client certificate is required; only /livez and /readyz work without one"


def _nobody(_node: NodeId) -> bool:
    return False


class Roles:
    """Judges callers. It costs less than a microsecond for each call."""

    def __init__(
        self,
        audit: AuditLog | None = None,
        is_member: Callable[[NodeId], bool] = _nobody,
        needs: Mapping[str, Need] | None = None,
        for_admins: Callable[[Sequence[bytes]], str] | None = None,
        missing_rights: Callable[[str, bool], str] | None = None,
    ) -> None:
        """The last three are of `MoreServices`, which come on top of those in `NEEDS`."""
        self._missing_rights = missing_rights
        self.for_admins = for_admins
        self._needs: Mapping[str, Need] = {**NEEDS, **(needs or {})}
        self.audit = audit if audit is not None else AuditLog()
        self._is_member = is_member
        self._served: set[NodeId] = set()
        """Nodes that were let in as members, and may have streams open."""

    def removed(self) -> set[NodeId]:
        """Nodes that were let in as members and are none any more. Each is returned once."""
        gone = {node for node in self._served if not self._is_member(node)}
        self._served -= gone
        return gone

    def refusal(self, caller: Caller, address: str, method: str, *, is_here: bool = False) -> str:
        """Why `caller` may not use `method`, for itself and for the audit log; empty if it may."""
        if caller.is_trusted:
            return ""
        reason = self._reason(caller, self._needs.get(method, Role.ADMIN), is_here=is_here)
        if reason:
            self.audit.refused(address, caller, method, reason)
        return reason

    def always_allowed(self, caller: Caller) -> Container[str]:
        """The requests in a session for which `caller` need not be judged each time.

        A role stays as it is. Rights in the state may change, and a node may be removed.
        """
        requests = _READS if self.is_bound(caller) else ("propose", *_READS)
        if caller.is_trusted:
            return requests
        if caller.identity is None or caller.identity.role is None:
            return ()
        return [each for each in requests if not self._reason(caller, self._needs[in_session(each)], is_here=False)]

    def is_bound(self, caller: Caller) -> bool:
        """Whether rights in the state count for `caller`, beside its role."""
        role = caller.identity.role if caller.identity is not None else None
        return self._missing_rights is not None and role not in (None, Role.ADMIN)

    def refusal_by_state(self, caller: Caller, address: str, request: Literal["query", "propose"]) -> str:
        """As `refusal`, by the rights of a caller that `is_bound`."""
        assert self._missing_rights is not None
        assert caller.identity is not None
        reason = self._missing_rights(caller.identity.name, request == "propose")
        if reason:
            self.audit.refused(address, caller, in_session(request), reason)
        return reason

    def may_read(self, request: Request) -> bool:
        """Whether the caller may know how this node is."""
        return request.caller.is_trusted or not self._reason(
            request.caller, NEEDS[STATUS_PAGE], is_here=is_here(request)
        )

    def page_refusal(self, request: Request) -> str:
        """As `refusal`, for a page."""
        # Any web page can have a browser send a POST, with its certificate and from its machine.
        # The browser then names an origin. No page of ours sends a POST, so no origin is allowed.
        if "origin" in request.headers and request.method not in ("GET", "HEAD"):
            self.audit.refused(request.peer, request.caller, request.path, FROM_WEB_PAGE)
            return FROM_WEB_PAGE
        page = request.path if request.path in self._needs else STATUS_PAGE
        return self.refusal(request.caller, request.peer, page, is_here=is_here(request))

    def guard(self, upgrades: Mapping[str, Upgrade]) -> dict[str, Upgrade]:
        """`upgrades`, for those alone who may have them."""
        return {name: self._guarded(name, upgrade) for name, upgrade in upgrades.items()}

    def _guarded(self, name: str, upgrade: Upgrade) -> Upgrade:
        def judged(request: Request) -> asyncio.Protocol | Response:
            refusal = self.refusal(request.caller, request.peer, name)
            return Response(403, refusal.encode() + b"\n") if refusal else upgrade(request)

        return judged

    def _reason(self, caller: Caller, need: Need, *, is_here: bool) -> str:
        if need == "nothing" or (need == "local or reader" and is_here):
            return ""
        identity = caller.identity
        if identity is None:
            return caller.flaw or NO_CERTIFICATE
        if need == "node":
            return "" if identity.kind == "node" else "a node certificate is required"
        if identity.role is None:
            if not self._is_member(identity.name):
                return "the certificate of a member or of a client is required"
            self._served.add(identity.name)
            return ""
        return missing_role(identity.role, need if isinstance(need, Role) else Role.READER)


def missing_role(role: Role, needed: Role) -> str:
    """Why a client with `role` is refused; empty if its role suffices."""
    if role.allows(needed):
        return ""
    return f"this needs the role {needed.value}, and the certificate has the role {role.value}"


def is_here(request: Request) -> bool:
    """Whether a person or program on this machine asks.

    The name in the request must be this machine's, too. Otherwise any web page could have the
    browser ask in its name. And a proxy may ask for somebody else.
    """
    headers = request.headers
    host = headers.get("host", "")
    if not host.rpartition(":")[2].isdecimal():
        host += ":80"
    return is_loopback(request.peer) and is_loopback(host) and not headers.keys() & {"forwarded", "x-forwarded-for"}
