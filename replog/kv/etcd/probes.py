"""etcd's individual health checks, and the `verbose` and `exclude` parameters of its probes.

They need no certificate. So they inspect only local state, and their reasons are fixed strings.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final, NamedTuple
from urllib.parse import parse_qs

from replog.kv.etcd.backend import Backend
from replog.net.http1 import HttpRequest, Response
from replog.node.handlers.roles import Roles
from replog.rpc.etcd import api_pb2 as pb


class _Check(NamedTuple):
    reason: str
    fails: Callable[[Backend], object]
    fails_probe: bool = True
    """Whether a failure counts for the whole probe, and not only at the check's own path."""


def _is_corrupt(api: Backend) -> bool:
    return any(kind == pb.CORRUPT for _, kind in api.alarms) or api._replog_context.is_corrupt


CHECKS: Final[Mapping[str, _Check]] = {
    # A node that restores a snapshot serves no reads, but a restart would only set it back.
    "/livez/serializable_read": _Check("the node has failed", lambda api: api.node.failure),
    "/readyz/data_corruption": _Check("corruption was detected", _is_corrupt),
    "/readyz/serializable_read": _Check("the node refuses reads", lambda api: api.gate.refusal()),
    "/readyz/linearizable_read": _Check("the node is not ready", lambda api: api.node.not_ready_reason()),
    # Unlike etcd's learners, standbys and read replicas serve all requests, so they are ready.
    "/readyz/non_learner": _Check(
        "the node is a learner", lambda api: api._replog_context.is_learner, fails_probe=False
    ),
}


def answer(api: Backend, request: HttpRequest) -> Response | None:
    """Serve a check. None leaves the request to the node's own probes, which give the reason."""
    query = parse_qs(request.query, keep_blank_values=True)
    paths = [path for path in CHECKS if request.path in (path, path.rpartition("/")[0])]
    is_single = request.path in CHECKS
    if not paths or request.method not in ("GET", "HEAD") or not (is_single or query.keys() & {"verbose", "exclude"}):
        return None
    excluded = () if is_single else query.get("exclude", ())
    checks = {name: CHECKS[path] for path in paths if (name := path.rpartition("/")[2]) not in excluded}
    failed = {name for name, check in checks.items() if check.fails(api)}
    lines = {
        name: f"[-]{name} failed: {check.reason}\n" if name in failed else f"[+]{name} ok\n"
        for name, check in checks.items()
    }
    if failed and is_single:
        return Response(503, "".join(lines.values()).encode())
    if any(checks[name].fails_probe for name in failed):
        if "verbose" not in query:
            return None
        if reason := _reason(api, request):
            return Response(503, "".join([reason, "\n", *lines.values()]).encode(errors="replace"))
    passed = [line for name, line in lines.items() if name not in failed and "verbose" in query]
    return Response(200, "".join([*passed, "ok\n"]).encode())


def _reason(api: Backend, request: HttpRequest) -> str:
    """The line with which the node's own probe fails for this caller; empty if it passes."""
    reason = api.node.not_ready_reason()
    roles = Roles(is_member=lambda node: node in api._replog_context.members)
    return "no" if reason and not roles.may_read(request) else " ".join(reason.split())
