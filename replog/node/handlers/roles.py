"""Authorization: one table gives the required role of every method in every protocol.

A client has the role named in its certificate. A node has admin rights while it is a member, since
it could lead the cluster anyway and it forwards its own clients' requests. A refusal reveals
nothing about the cluster.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from functools import partial
from typing import Final, Literal

from replog.config import is_loopback
from replog.errors import PermissionDenied
from replog.net.http1 import HttpRequest, Response, Upgrade
from replog.net.http1.messages import FROM_WEB_PAGE
from replog.node.attachment.roles import RequestRoles
from replog.node.handlers.health import CHECK, WATCH
from replog.node.handlers.reflection import REFLECTION
from replog.rpc import methods
from replog.rpc.methods import CLIENT_PROTOCOL, CLOCK_PROTOCOL, PEER_PROTOCOL, SESSION, admin_method
from replog.security.audit import AuditLog
from replog.security.callers import Principal
from replog.security.identity import ClientRole
from replog.types import NodeId

STATUS_PAGE: Final = "/"
SERVICE_PORT: Final = "connect to the service's port"


def in_session(request: str) -> str:
    """The table key of a request type within a session, on any transport."""
    return f"{SESSION}: {request}"


Need = ClientRole | Literal["nothing", "to be here", "to be a node"]
"""What a caller needs. "to be here" means a connection from this machine, or any role."""

NEEDS: Final[Mapping[str, Need]] = {
    # HTTP pages, all read-only. An unlisted one needs the same as the status page.
    "/livez": "nothing",
    "/readyz": "nothing",
    "/metrics": ClientRole.MONITOR,
    STATUS_PAGE: "to be here",
    # Protocol upgrades
    PEER_PROTOCOL: "to be a node",
    CLIENT_PROTOCOL: ClientRole.MONITOR,  # so that the refusal of each request can name the role
    CLOCK_PROTOCOL: ClientRole.READER,
    SERVICE_PORT: ClientRole.READER,
    # Calls
    SESSION: ClientRole.MONITOR,
    in_session("hello"): ClientRole.MONITOR,
    in_session("query"): ClientRole.READER,
    in_session("barrier"): ClientRole.READER,
    in_session("follow"): ClientRole.WRITER,  # a command can have arguments that no query reveals
    in_session("propose"): ClientRole.WRITER,
    CHECK: ClientRole.MONITOR,
    WATCH: ClientRole.MONITOR,
    **dict.fromkeys(REFLECTION, ClientRole.MONITOR),
    admin_method(methods.STATUS): ClientRole.MONITOR,
    admin_method(methods.HEALTH): ClientRole.MONITOR,
    admin_method(methods.CHANGE_MEMBERSHIP): ClientRole.ADMIN,
    admin_method(methods.REPLACE_MEMBER): ClientRole.ADMIN,
    admin_method(methods.TRANSFER_LEADERSHIP): ClientRole.ADMIN,
    admin_method(methods.SNAPSHOT_TAKE): ClientRole.ADMIN,
    admin_method(methods.ERASE): ClientRole.ADMIN,
    admin_method(methods.SCRUB): ClientRole.ADMIN,
    admin_method(methods.BACKUP_BEGIN): ClientRole.ADMIN,
    admin_method(methods.BACKUP_READ): ClientRole.ADMIN,
    admin_method(methods.BACKUP_END): ClientRole.ADMIN,
    # `replog.node.joining.service` also checks that a node speaks for its own id.
    admin_method(methods.DISCOVER): "to be a node",
    admin_method(methods.PLEDGE): "to be a node",
    admin_method(methods.JOIN): "to be a node",
}
"""An unlisted call or request needs the admin role."""
_READS: Final = ("query", "barrier", "follow")
NO_CERTIFICATE: Final = "a client certificate is required; only /livez and /readyz work without one"


def _is_no_member(_node: NodeId) -> bool:
    return False


class Roles:
    """Authorizes callers, in under a microsecond per call."""

    def __init__(
        self,
        audit: AuditLog | None = None,
        is_member: Callable[[NodeId], bool] = _is_no_member,
        needs: Mapping[str, Need] | None = None,
        of_services: RequestRoles | None = None,
        missing_rights: Callable[[str, bool], str] | None = None,
    ) -> None:
        """The last three arguments extend `NEEDS`. `MoreServices` describes two of them."""
        self._missing_rights = missing_rights
        self._of_services = of_services
        self.for_admins = of_services.for_admins if of_services is not None else None
        self._for_queries = of_services.for_queries if of_services and of_services.restricts_queries else None
        self._needs: dict[str, Need] = {**NEEDS, **(needs or {})}
        if needs and of_services is not None and of_services.are_custom:
            self._needs |= {name: ClientRole.ADMIN for name, need in needs.items() if isinstance(need, ClientRole)}
        if self._for_queries is not None:
            self._needs[in_session("follow")] = ClientRole.ADMIN  # commands reveal what queries hide
        self.audit = audit if audit is not None else AuditLog()
        self._is_member = is_member
        self._served: set[NodeId] = set()
        """Nodes that were authorized as members, and may have open streams."""

    def removed(self) -> set[NodeId]:
        """Previously authorized nodes that are no longer members. Each is returned once."""
        gone = {node for node in self._served if not self._is_member(node)}
        self._served -= gone
        return gone

    def refusal(self, caller: Principal, address: str, method: str, *, is_here: bool = False) -> str:
        """Why `caller` may not use `method`; empty if it may. A refusal is audited."""
        if caller.is_trusted:
            return ""
        reason = self._reason(caller, self._needs.get(method, ClientRole.ADMIN), is_here=is_here)
        if reason:
            self.audit.refused(address, caller, method, reason)
        return reason

    def refusal_to_propose(self, caller: Principal, address: str, commands: Iterable[bytes]) -> str:
        """Like `refusal`, for a proposal. A reader is told if the writer role would not suffice.

        The commands of a writer are checked later, when the proposal begins.
        """
        is_reader = caller.identity is not None and caller.identity.role is ClientRole.READER
        if is_reader and self.for_admins is not None and (names := self.for_admins(list(commands))):
            refusal = self._refusal_below(ClientRole.ADMIN, caller, address, in_session(names))
            return refusal and f"{names}: {refusal}"
        refusal = self.refusal(caller, address, in_session("propose"))
        return self.refusal_by_state(caller, address, "propose") if not refusal and self.is_bound(caller) else refusal

    def authorize_admin(
        self, caller: Principal, address: str, names: str, commands: Sequence[bytes], claim: str = ""
    ) -> Callable[[str], None]:
        """Return the function that audits the named commands. Raises `PermissionDenied`."""
        assert self._of_services is not None
        if refusal := self._refusal_below(ClientRole.ADMIN, caller, address, in_session(names)):
            raise PermissionDenied(f"{names}: {refusal}")
        target = self._of_services.targets(commands)
        return partial(self.audit.called, address, caller, in_session(names), target=target, claim=claim)

    def refusal_to_query(self, caller: Principal, address: str, requests: Iterable[bytes]) -> str:
        """Like `refusal`, for queries."""
        refusal = self.refusal(caller, address, in_session("query"))
        if refusal or caller.is_trusted or self._for_queries is None:
            return refusal
        return self._refusal_below(self._for_queries(requests), caller, address, in_session("query"))

    def _refusal_below(self, role: ClientRole, caller: Principal, address: str, action: str) -> str:
        if reason := self._reason(caller, role, is_here=False):
            self.audit.refused(address, caller, action, reason)
        return reason

    def always_allowed(self, caller: Principal) -> Container[str]:
        """The request types that need no check per request for `caller`.

        A role never changes, but permissions in the state do, and a node may be removed.
        """
        requests: tuple[str, ...] = _READS if self.is_bound(caller) else ("propose", *_READS)
        if caller.is_trusted:
            return requests
        if caller.identity is None or caller.identity.role is None:
            return ()
        if self._for_queries is not None and caller.identity.role is not ClientRole.ADMIN:
            requests = tuple(each for each in requests if each != "query")
        return [each for each in requests if not self._reason(caller, self._needs[in_session(each)], is_here=False)]

    def is_bound(self, caller: Principal) -> bool:
        """Whether `caller` is subject to permissions stored in the state, besides its role."""
        role = caller.identity.role if caller.identity is not None else None
        return self._missing_rights is not None and role not in (None, ClientRole.ADMIN)

    def refusal_by_state(self, caller: Principal, address: str, request: Literal["query", "propose"]) -> str:
        """Like `refusal`, using the stored permissions of a caller that `is_bound`."""
        assert self._missing_rights is not None
        assert caller.identity is not None
        reason = self._missing_rights(caller.identity.name, request == "propose")
        if reason:
            self.audit.refused(address, caller, in_session(request), reason)
        return reason

    def may_read(self, request: HttpRequest) -> bool:
        """Whether the caller may see this node's status."""
        return request.caller.is_trusted or not self._reason(
            request.caller, NEEDS[STATUS_PAGE], is_here=is_here(request)
        )

    def may_read_metrics(self, request: HttpRequest) -> bool:
        """Whether the caller may see `/metrics`. The question is not audited."""
        return request.caller.is_trusted or not self._reason(
            request.caller, NEEDS["/metrics"], is_here=is_here(request)
        )

    def page_refusal(self, request: HttpRequest) -> str:
        """As `refusal`, for a page."""
        if (refusal := self._cross_site_refusal(request)) or request.caller.is_trusted:
            return refusal
        page = request.path if request.path in self._needs else STATUS_PAGE
        is_local_page = self._needs[page] == "to be here" and is_here(request)
        return self.refusal(request.caller, request.peer, page, is_here=is_local_page)

    def api_refusal(self, request: HttpRequest, role: ClientRole) -> str:
        """As `refusal`, for a route of the HTTP API, which states its own `role`."""
        if (refusal := self._cross_site_refusal(request)) or request.caller.is_trusted:
            return refusal
        return self._refusal_below(role, request.caller, request.peer, request.path)

    def _cross_site_refusal(self, request: HttpRequest) -> str:
        # CSRF protection: any web page can make a browser send a POST, with the user's certificate
        # and from the user's machine. Browsers then send Origin. Our own page never posts.
        if "origin" in request.headers and request.method not in ("GET", "HEAD"):
            self.audit.refused(request.peer, request.caller, request.path, FROM_WEB_PAGE)
            return FROM_WEB_PAGE
        return ""

    def guard(self, upgrades: Mapping[str, Upgrade]) -> dict[str, Upgrade]:
        """Wrap each of `upgrades` in an authorization check."""
        return {name: self._guarded(name, upgrade) for name, upgrade in upgrades.items()}

    def _guarded(self, name: str, upgrade: Upgrade) -> Upgrade:
        def authorized(request: HttpRequest) -> asyncio.Protocol | Response:
            refusal = self.refusal(request.caller, request.peer, name)
            return Response(403, refusal.encode() + b"\n") if refusal else upgrade(request)

        return authorized

    def _reason(self, caller: Principal, need: Need, *, is_here: bool) -> str:
        if need == "nothing" or (need == "to be here" and is_here):
            return ""
        identity = caller.identity
        if identity is None:
            return caller.flaw or NO_CERTIFICATE
        if need == "to be a node":
            return "" if identity.kind == "node" else "a node certificate is required"
        if identity.role is None:
            if not self._is_member(identity.name):
                return "the certificate of a member or of a client is required"
            self._served.add(identity.name)
            return ""
        return missing_role(identity.role, need if isinstance(need, ClientRole) else ClientRole.MONITOR)


def missing_role(role: ClientRole, needed: ClientRole) -> str:
    """Why a client with `role` is refused; empty if its role suffices."""
    if role.allows(needed):
        return ""
    return f"this needs the role {needed.value}, and the certificate has the role {role.value}"


def is_here(request: HttpRequest) -> bool:
    """Whether the request comes from this machine.

    The Host header must be local too, to prevent DNS rebinding. Proxied requests do not count.
    """
    headers = request.headers
    host = headers.get("host", "")
    if not host.rpartition(":")[2].isdecimal():
        host += ":80"
    return is_loopback(request.peer) and is_loopback(host) and not headers.keys() & {"forwarded", "x-forwarded-for"}
