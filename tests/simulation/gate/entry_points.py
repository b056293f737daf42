"""Every way to ask a node about its state.

A probe returns when it is served, and raises `Refused` or a retryable error when it is not. A
stream's probe returns only by raising, as nothing that it waits for ever happens.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial

from google.protobuf.json_format import MessageToJson
from grpc_health.v1 import health_pb2

from cluster.chaos.stores import ChannelFailed
from replog.kv.commands import Changes, encode_get, encode_query
from replog.node.handlers.health import CHECK, WATCH
from replog.objects.caller import query_of
from replog.rpc import admin_pb2, client_pb2
from replog.rpc.etcd import api_pb2 as pb
from replog.rpc.failures import error_of
from replog.rpc.methods import BACKUP_BEGIN, HEALTH, PROTOCOL_VERSION, SESSION, admin_method
from replog.testing.shell.cluster import PORT
from replog.types import LogIndex
from tests.simulation.end_to_end.grpc_client import UNAVAILABLE, Connection
from tests.simulation.gate.states import COUNTER, KEY, LOCKS

HELD = b"held"
"""A lock that another client holds."""


class Refused(Exception):
    """With a status that makes a client try another node."""


@dataclass(frozen=True)
class Entry:
    name: str
    """As `test_matrix.entry_points_of` has it."""
    probe: Callable
    variant: str = ""
    needs_quorum: bool = True
    is_stream: bool = False
    only: str = ""
    """"store" or "objects", if the other kind of node does not have it."""

    def __str__(self):
        return f"{self.name} {self.variant}".strip()


# -- transports -----------------------------------------------------------------------------------


@asynccontextmanager
async def grpc_call(scene, path):
    _, connection = await asyncio.get_running_loop().create_connection(Connection, scene.victim, PORT)
    try:
        yield connection.begin(path)
    except ChannelFailed as failure:
        if failure.status == UNAVAILABLE:
            raise Refused(str(failure)) from None
    finally:
        connection.transport.abort()


async def grpc(path, request, scene, *, holds=False):
    """Any other status is an answer: "user name not found" comes from the state."""
    async with grpc_call(scene, path) as call:
        await call.write(request.SerializeToString(), is_last=not holds)
        answer = await call.read()
        while holds and answer is not None:
            answer = await call.read()
        return answer


async def http(path, request, scene, *, holds=False):
    body = MessageToJson(request).encode() if request is not None else b""
    reader, writer = await asyncio.open_connection(scene.victim, PORT)
    try:
        method = "GET" if request is None else "POST"
        writer.write(f"{method} {path} HTTP/1.1\r\nhost: n\r\ncontent-length: {len(body)}\r\n\r\n".encode() + body)
        head = await reader.readuntil(b"\r\n\r\n")
        if head.split()[1] == b"503":
            raise Refused(path)
        while b"chunked" in head.lower():
            size = int(await reader.readline(), 16)
            line = json.loads((await reader.readexactly(size + 2)).strip() or b"{}")
            error = line.get("error")
            if (error if isinstance(error, dict) else line).get("code") == UNAVAILABLE:
                raise Refused(str(error))
            if not holds or not size:
                return
    finally:
        writer.transport.abort()


async def objects_api(path, scene):
    """The timeout lets a node that waits for a leader refuse within the test's patience."""
    target = f"/v1/objects/{query_of(COUNTER.get).name.partition('.')[0]}{path}timeout=5"
    await http_route("POST", target, scene)


async def http_route(verb, target, scene):
    reader, writer = await asyncio.open_connection(scene.victim, PORT)
    try:
        writer.write(f"{verb} {target} HTTP/1.1\r\nhost: n\r\n\r\n".encode())
        status = (await reader.readline()).split()[1]
    finally:
        writer.transport.abort()
    if status == b"503":
        raise Refused(target)
    assert status == b"200"


async def ready_gauge(scene):
    """The alerts rely on it to be 0, or unavailable, in every state that does not serve."""
    if not scene.node.registry.get_sample_value("replog_ready"):
        raise Refused("replog_ready")


async def session(fill, scene, *, holds=False):
    """One request of the native protocol, without a client's retries."""
    async with grpc_call(scene, SESSION) as call:
        hello = client_pb2.Request(id=1, hello=client_pb2.Hello(version=PROTOCOL_VERSION))
        await call.write(client_pb2.Requests(requests=[hello]).SerializeToString())
        await call.read()
        while True:
            request = client_pb2.Request(id=2, **fill(scene))
            await call.write(client_pb2.Requests(requests=[request]).SerializeToString())
            (reply,) = client_pb2.Replies.FromString(await call.read()).replies
            if reply.HasField("failure"):
                raise error_of(reply.failure)
            if not holds:
                return


# -- etcd's API -----------------------------------------------------------------------------------

_RANGE = pb.RangeRequest(key=KEY)
_STALE_RANGE = pb.RangeRequest(key=KEY, serializable=True)
_WATCH = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"quiet"))
_ETCD = [
    # method, request, options of the entry
    ("KV/Range", _RANGE, {}),
    ("KV/Range", _STALE_RANGE, {"variant": "serializable", "needs_quorum": False}),
    ("KV/RangeStream", _RANGE, {}),
    ("KV/RangeStream", _STALE_RANGE, {"variant": "serializable", "needs_quorum": False}),
    ("KV/Txn", pb.TxnRequest(success=[pb.RequestOp(request_range=_RANGE)]), {}),
    (
        "KV/Txn",
        pb.TxnRequest(success=[pb.RequestOp(request_range=_STALE_RANGE)]),
        {"variant": "serializable", "needs_quorum": False},
    ),
    ("Watch/Watch", _WATCH, {"needs_quorum": False}),
    ("Watch/Watch", _WATCH, {"is_stream": True}),
    ("Lease/LeaseKeepAlive", pb.LeaseKeepAliveRequest(ID=1), {}),
    ("Lease/LeaseTimeToLive", pb.LeaseTimeToLiveRequest(ID=1), {}),
    ("Lease/LeaseLeases", pb.LeaseLeasesRequest(), {}),
    ("Cluster/MemberList", pb.MemberListRequest(linearizable=True), {}),
    ("Maintenance/Alarm", pb.AlarmRequest(), {}),
    ("Maintenance/Hash", pb.HashRequest(), {"needs_quorum": False}),
    ("Maintenance/HashKV", pb.HashKVRequest(), {"needs_quorum": False}),
    ("Maintenance/Snapshot", pb.SnapshotRequest(), {"needs_quorum": False}),
    ("Lock/Lock", pb.LockRequest(name=b"free", lease=1), {}),
    ("Lock/Lock", pb.LockRequest(name=HELD, lease=2), {"is_stream": True}),
    ("Election/Campaign", pb.CampaignRequest(name=b"office", lease=1), {}),
    ("Election/Campaign", pb.CampaignRequest(name=HELD, lease=3), {"is_stream": True}),
    ("Election/Leader", pb.LeaderRequest(name=HELD), {}),
    ("Election/Observe", pb.LeaderRequest(name=HELD), {}),
    ("Election/Observe", pb.LeaderRequest(name=HELD), {"is_stream": True}),
    ("Auth/Authenticate", pb.AuthenticateRequest(name="root"), {}),
    ("Auth/AuthStatus", pb.AuthStatusRequest(), {}),
    ("Auth/UserGet", pb.AuthUserGetRequest(name="root"), {}),
    ("Auth/UserList", pb.AuthUserListRequest(), {}),
    ("Auth/RoleGet", pb.AuthRoleGetRequest(role="root"), {}),
    ("Auth/RoleList", pb.AuthRoleListRequest(), {}),
]


def etcd_entries(methods):
    by_path = {method.path: method for method in methods}
    for path, request, options in _ETCD:
        method, holds = by_path[path], options.get("is_stream", False)
        name, variant = f"/{method.package}.{path}", options.get("variant", "")
        rest = {**options, "only": "store"}
        yield Entry(name, partial(grpc, name, request, holds=holds and method.converse is not None), **rest)
        rest["variant"] = f"{variant} as JSON".strip()
        if method.page:
            yield Entry(name, partial(http, f"/v3/{method.page}", request, holds=holds), **rest)
    idle = partial(grpc, "/etcdserverpb.Lease/LeaseKeepAlive", pb.LeaseKeepAliveRequest(ID=1), holds=True)
    yield Entry("/etcdserverpb.Lease/LeaseKeepAlive", idle, is_stream=True, only="store")


# -- the native protocol, and the embedded node ---------------------------------------------------


def _request(scene):
    return encode_get(KEY) if scene.is_store else query_of(COUNTER.get).encode()


def _query(**fields):
    return lambda scene: {"query": client_pb2.Query(requests=[_request(scene)], **fields)}


def _wait(scene):
    """A watch of the store, or a `wait_for`."""
    if scene.is_store:
        never = encode_query(Changes(b"quiet", b"", scene.node.state_machine.revision + 1))
    else:
        never = query_of(LOCKS.token).encode("lock", "nobody")
    return {"query": client_pb2.Query(requests=[never], consistency=client_pb2.STALE, wait_ms=30_000)}


def _follow(scene):
    return {"follow": client_pb2.Follow(since=scene.node.status().applied_index, wait_ms=30_000)}


def _embedded(call):
    async def probe(scene):
        answer = call(scene.node, _request(scene))
        if asyncio.iscoroutine(answer):
            await answer

    return probe


async def _feed(scene):
    async for _ in scene.node.changes(since=LogIndex(scene.node.applied_index)):
        pass


async def _wait_for(scene):
    await scene.node.wait_for(3_600, LOCKS.token, "lock", "nobody")


async def _lock(scene):
    async with scene.node.lock(HELD.decode(), ttl=60):
        pass


# -- probes ---------------------------------------------------------------------------------------


async def _grpc_health(path, scene):
    answer = await grpc(path, health_pb2.HealthCheckRequest(), scene)
    if health_pb2.HealthCheckResponse.FromString(answer).status != health_pb2.HealthCheckResponse.SERVING:
        raise Refused(path)


async def _admin_health(scene):
    reply = admin_pb2.HealthReply.FromString(await grpc(admin_method(HEALTH), admin_pb2.HealthRequest(), scene))
    if not reply.ready:
        raise Refused(reply.reason)


async def _backup(scene):
    answer = await grpc(admin_method(BACKUP_BEGIN), admin_pb2.BackupBeginRequest(), scene)
    reply = admin_pb2.BackupBeginReply.FromString(answer)
    if reply.HasField("failure"):
        raise error_of(reply.failure)


async def _not_ready_reason(scene):
    if reason := scene.node.not_ready_reason():
        raise Refused(reason)


_IN_SESSION = f"{SESSION}: "
_WITHIN = {"timeout": 5}
OTHERS = [
    Entry(_IN_SESSION + "query", partial(session, _query(consistency=client_pb2.LINEARIZABLE))),
    Entry(_IN_SESSION + "query", partial(session, _query(consistency=client_pb2.LEASE)), "lease"),
    Entry(_IN_SESSION + "query", partial(session, _query(consistency=client_pb2.STALE)), "stale", needs_quorum=False),
    Entry(
        _IN_SESSION + "query", partial(session, _query(consistency=client_pb2.STALE, staleness_max_ms=2_000)), "max_age"
    ),
    Entry(_IN_SESSION + "query", partial(session, _wait, holds=True), "waiting", is_stream=True),
    Entry(_IN_SESSION + "barrier", partial(session, lambda _: {"barrier": client_pb2.Barrier()})),
    Entry(_IN_SESSION + "follow", partial(session, _follow, holds=True), is_stream=True),
    Entry("Node.query", _embedded(lambda node, request: node.query(request, **_WITHIN))),
    Entry("Node.long_poll", _embedded(lambda node, request: node.long_poll(request, **_WITHIN))),
    Entry("Node.query", _embedded(lambda node, request: node.query(request, "lease", **_WITHIN)), "lease"),
    Entry("Node.query", _embedded(lambda node, request: node.query(request, "stale", 2.0, **_WITHIN)), "max_age"),
    Entry(
        "Node.query",
        _embedded(lambda node, request: node.query(request, "stale", **_WITHIN)),
        "stale",
        needs_quorum=False,
    ),
    Entry("Node.query_with_index", _embedded(lambda node, request: node.query_with_index(request, **_WITHIN))),
    Entry("Node.read_barrier", _embedded(lambda node, _: node.read_barrier(**_WITHIN))),
    Entry("Node.lease_read", _embedded(lambda node, _: node.lease_read(**_WITHIN))),
    Entry("Node.read", _embedded(lambda node, _: node.options(**_WITHIN).read(COUNTER.get)), only="objects"),
    Entry(
        "Node.options",
        _embedded(lambda node, _: node.options(consistency="stale", **_WITHIN).read(COUNTER.get)),
        needs_quorum=False,
        only="objects",
    ),
    Entry(
        "Node.read_with_index",
        _embedded(lambda node, _: node.options(**_WITHIN).read_with_index(COUNTER.get)),
        only="objects",
    ),
    Entry("Node.changes", _feed, is_stream=True),
    Entry("Node.wait_for", _wait_for, is_stream=True, only="objects"),
    Entry("Node.lock", _lock, is_stream=True, only="objects"),
    Entry("Node.not_ready_reason", _not_ready_reason),
    Entry("/v1/objects", partial(objects_api, "/get?"), "query", only="objects"),
    Entry("/v1/objects", partial(objects_api, "/get?consistency=stale&"), "stale", needs_quorum=False, only="objects"),
    Entry("/v1/objects", partial(objects_api, ":dump?"), "dump", only="objects"),
    Entry("/v1/locks", partial(http_route, "GET", "/v1/locks?timeout=5"), only="objects"),
    Entry("/readyz", partial(http, "/readyz", None)),
    Entry(
        "/readyz", partial(http, "/readyz?exclude=linearizable_read", None), "exclude", needs_quorum=False, only="store"
    ),
    Entry("/metrics", ready_gauge, "replog_ready"),
    Entry(
        "/readyz/serializable_read", partial(http, "/readyz/serializable_read", None), needs_quorum=False, only="store"
    ),
    Entry("/readyz/linearizable_read", partial(http, "/readyz/linearizable_read", None), only="store"),
    Entry("/health", partial(http, "/health", None), only="store"),
    Entry(
        "/health", partial(http, "/health?serializable=true", None), "serializable", needs_quorum=False, only="store"
    ),
    Entry(CHECK, partial(_grpc_health, CHECK)),
    Entry(WATCH, partial(_grpc_health, WATCH)),
    Entry(admin_method(HEALTH), _admin_health),
    Entry(admin_method(BACKUP_BEGIN), _backup),
]

EXEMPT = {
    "it writes: the leader applies it, and the answer is the result of that": """
        propose KV/Put KV/DeleteRange KV/Compact Lease/LeaseGrant Lease/LeaseRevoke Lock/Unlock Election/Proclaim
        Election/Resign Auth/AuthEnable Auth/AuthDisable Auth/UserAdd Auth/UserDelete Auth/UserChangePassword
        Auth/UserGrantRole Auth/UserRevokeRole Auth/RoleAdd Auth/RoleDelete Auth/RoleGrantPermission
        Auth/RoleRevokePermission Node.propose Node.propose_many Node.submit Node.call
    """,
    "it is made of commands and of `wait_for`, as `Node.lock`; or it is a step of `Node.changes`": """
        Node.barrier Node.double_barrier Node.lead Node.job Node.semaphore Node.follow Node.read_write_lock Node.work
    """,
    "it is a loop around `Node.query`, and outlasts a refusal": "Node.watch",
    "it operates the node or the cluster, which must work on a node that does not serve": """
        Cluster/MemberAdd Cluster/MemberRemove Cluster/MemberUpdate Cluster/MemberPromote Maintenance/Defragment
        Maintenance/MoveLeader Maintenance/Downgrade Admin/ChangeMembership Admin/ReplaceMember
        Admin/TransferLeadership Admin/SnapshotTake Node.change_membership Node.readmit_member Node.replace_member
        Admin/Erase Admin/Scrub Node.scrub Admin/Discover Admin/Pledge Admin/Join
        Node.take_snapshot Node.transfer_leadership Node.start Node.stop Node.wait_stopped
    """,
    "it describes the node, and has none of the application's state": """
        / /livez /metrics /version Maintenance/Status Admin/Status Node.status Node.failure Node.applied_index
        Node.bound_address Node.cluster_time Node.is_leader Node.leader_hint Node.other_addresses Node.term
        Node.staleness_seconds ServerReflection/ServerReflectionInfo /livez/serializable_read /readyz/data_corruption
        /readyz/non_learner
    """,
    "it continues, or begins like, `Admin/BackupBegin`": "Admin/BackupRead Admin/BackupEnd Node.create_backup",
    "it opens a connection": "hello Client/Session replog-client replog-clock replog-peer",
    "it opens a connection to a service, whose queries are those of `Node.query`": "service-port",
    "it only keeps a query from starting, and gets no answer": "withdraws",
}
"""Why an entry point needs no gate, and the ends of their names."""
