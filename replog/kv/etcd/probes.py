"""etcd's individual health checks, and the `verbose` and `exclude` parameters of its probes.

They need no certificate. So they inspect only local state, and their reasons are fixed strings.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final, NamedTuple
from urllib.parse import parse_qs

from replog.kv.etcd.backend import Backend
from replog.net.http1 import HttpRequest, Response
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
    lines, has_failed = "", False
    for path in paths:
        name, check = path.rpartition("/")[2], CHECKS[path]
        if name not in query.get("exclude", ()):
            fails = bool(check.fails(api))
            if fails and not (is_single or check.fails_probe):
                continue
            lines += f"[-]{name} failed: {check.reason}\n" if fails else f"[+]{name} ok\n"
            has_failed |= fails
    if has_failed:
        return Response(503, lines.encode()) if is_single else None
    return Response(200, f"{lines if 'verbose' in query else ''}ok\n".encode())
