"""etcd's v3 API, served next to replog's own services by a node that runs the key-value store.

Each method is defined once (`Rpc`) and served both as gRPC and as JSON (`replog.kv.etcd.pages`),
on the same address.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Mapping
from functools import partial

from google.protobuf.descriptor_pb2 import FileDescriptorProto
from prometheus_client.metrics_core import Metric

from replog.kv.commands import for_admins
from replog.kv.etcd import probes
from replog.kv.etcd.backend import POLL_SECONDS, Backend
from replog.kv.etcd.batcher import RequestBatcher
from replog.kv.etcd.methods import Rpc, service_files
from replog.kv.etcd.metrics import etcd_metrics, grpc_metrics, quota_metric
from replog.kv.etcd.options import EtcdOptions
from replog.kv.etcd.pages import JsonPages
from replog.kv.etcd.services.auth import AuthService
from replog.kv.etcd.services.concurrency import ElectionService, LockService
from replog.kv.etcd.services.keys import KeyService, role_for_transaction
from replog.kv.etcd.services.leases import LeaseService
from replog.kv.etcd.services.maintenance import MaintenanceService, role_for_alarm
from replog.kv.etcd.services.members import MemberService
from replog.kv.etcd.services.watches import WatchService
from replog.net.grpc import Answer, Converse
from replog.net.http1 import HttpRequest, Response
from replog.net.scheduling import cancel_and_wait
from replog.node.handlers.request_metrics import RequestCounts
from replog.node.handlers.roles import in_session
from replog.node.node import Node
from replog.rpc.etcd import api_pb2 as pb
from replog.security.audit import AuditLog
from replog.security.identity import ClientRole
from replog.validation.arguments import refuse_overrides


class EtcdApi(Backend):
    """etcd's v3 API for a node with a `KeyValueStore`. Pass it to `Node` as `services`."""

    def __init_subclass__(cls) -> None:
        super().__init_subclass__()
        refuse_overrides(cls, ask="execute", has_room="fits_quota", tell_refused="audit_refusal")

    def __init__(
        self, node: Node, options: EtcdOptions | None = None, *, on_single_read: Callable[[], None] | None = None
    ) -> None:
        """`on_single_read` is called when an unbatched read has started. It must not raise."""
        super().__init__(node, options if options is not None else EtcdOptions())
        methods = self._methods = methods_of(self)
        self.unary: dict[str, Answer] = {}
        self.streaming: dict[str, Converse] = {}
        self.needs: dict[str, ClientRole | str] = {}
        for method in methods:
            path = f"/{method.package}.{method.path}"
            self.needs[path] = method.role
            if method.answer is not None:
                self.unary[path] = partial(self.answer, method)
            else:
                self.streaming[path] = partial(self._converse, method)
        by_path = {method.path: method for method in methods}
        self._batcher = batcher = RequestBatcher(self, by_path["KV/Put"], by_path["KV/Range"], on_single_read)
        batched = {"KV/Put": batcher.put, "KV/Range": batcher.range}
        self.unary |= {f"/etcdserverpb.{path}": handle for path, handle in batched.items()}
        self._pages = JsonPages(self, methods, batched)
        self.needs.update(self._pages.needs)
        self.needs.update(dict.fromkeys(probes.CHECKS, "nothing"))
        self.needs[in_session("follow")] = ClientRole.ADMIN  # the log has passwords, and the secret behind all tokens
        self.for_admins = for_admins
        self.missing_rights = self.guard.missing_rights

    def start(self, audit: AuditLog) -> None:
        """Start the background work. The node calls this."""
        self._audit = audit
        self.spawn(self._poll())

    async def stop(self) -> None:
        """Cancel the calls in flight and fail the open streams."""
        self._is_closing = True
        for work in self._streams:
            work.cancel()
        await cancel_and_wait(*self._tasks)

    async def page(self, request: HttpRequest) -> Response | None:
        """Serve an HTTP request, or return None if it is not for this API."""
        if request.path.startswith(("/livez", "/readyz")):
            return probes.answer(self, request)
        return await self._pages.answer(request)

    @property
    def requests(self) -> Mapping[str, RequestCounts]:
        """The completed calls, for metrics."""
        return {"etcd": self.calls}

    def metrics(self) -> Iterator[Metric]:
        """The Prometheus metrics that this API adds to the store's."""
        yield quota_metric(self)
        if self.options.etcd_metrics:
            yield from etcd_metrics(self)
            yield from grpc_metrics(self, self._methods)

    def service_files(self) -> list[FileDescriptorProto]:
        """The descriptors for server reflection."""
        return service_files(self._methods)

    @property
    def refused_for_room(self) -> int:
        """The number of requests rejected because a memory quota was exhausted."""
        return self.answers.requests_refused + sum(
            quota.refused for quota in (self.hub.quota, *self.call_quotas.values())
        )

    async def _poll(self) -> None:
        """Poll for what raises no event: a restored snapshot, timeouts and an exceeded quota."""
        alarm = self.member_number, pb.NOSPACE
        raising: asyncio.Task[None] | None = None
        while True:
            self.hub.poll()
            self._clock.poll(has_leader=self.has_leader)
            self._replog_leaderless_polls = 0 if self.has_leader else self._replog_leaderless_polls + 1
            self._batcher.poll()
            # Writes through other nodes may have exceeded this node's quota.
            if not self.fits_quota(0) and alarm not in self.store.alarms and (raising is None or raising.done()):
                raising = self.later(self._claim_quota(0))
            await asyncio.sleep(POLL_SECONDS)


def methods_of(api: Backend) -> list[Rpc]:
    """Every method, with its gRPC and JSON paths and the least role that may call it."""
    keys, watches, leases, members = KeyService(api), WatchService(api), LeaseService(api), MemberService(api)
    node, locks, elections, auth = MaintenanceService(api), LockService(api), ElectionService(api), AuthService(api)
    reader, writer, admin = ClientRole.READER, ClientRole.WRITER, ClientRole.ADMIN
    return [
        Rpc("KV/Range", "kv/range", pb.RangeRequest, reader, keys.range),
        Rpc("KV/RangeStream", "", pb.RangeRequest, reader, converse=keys.range_stream),
        Rpc("KV/Put", "kv/put", pb.PutRequest, writer, keys.put),
        Rpc("KV/DeleteRange", "kv/deleterange", pb.DeleteRangeRequest, writer, keys.delete),
        Rpc("KV/Txn", "kv/txn", pb.TxnRequest, reader, keys.transaction, role_for=role_for_transaction),
        Rpc("KV/Compact", "kv/compaction", pb.CompactionRequest, admin, keys.compact),
        Rpc("Watch/Watch", "watch", pb.WatchRequest, reader, converse=watches.watch),
        Rpc("Lease/LeaseGrant", "lease/grant", pb.LeaseGrantRequest, writer, leases.grant),
        Rpc("Lease/LeaseRevoke", "lease/revoke", pb.LeaseRevokeRequest, writer, leases.revoke),
        Rpc("Lease/LeaseKeepAlive", "lease/keepalive", pb.LeaseKeepAliveRequest, writer, converse=leases.keep_alive),
        Rpc("Lease/LeaseTimeToLive", "lease/timetolive", pb.LeaseTimeToLiveRequest, reader, leases.time_to_live),
        Rpc("Lease/LeaseLeases", "lease/leases", pb.LeaseLeasesRequest, reader, leases.leases),
        Rpc("Cluster/MemberList", "cluster/member/list", pb.MemberListRequest, reader, members.list),
        Rpc("Cluster/MemberAdd", "cluster/member/add", pb.MemberAddRequest, admin, members.add),
        Rpc("Cluster/MemberRemove", "cluster/member/remove", pb.MemberRemoveRequest, admin, members.remove),
        Rpc("Cluster/MemberUpdate", "cluster/member/update", pb.MemberUpdateRequest, admin, members.update),
        Rpc("Cluster/MemberPromote", "cluster/member/promote", pb.MemberPromoteRequest, admin, members.promote),
        Rpc("Maintenance/Alarm", "maintenance/alarm", pb.AlarmRequest, reader, node.alarm, role_for=role_for_alarm),
        Rpc("Maintenance/Status", "maintenance/status", pb.StatusRequest, reader, node.status),
        Rpc("Maintenance/Defragment", "maintenance/defragment", pb.DefragmentRequest, admin, node.defragment),
        Rpc("Maintenance/Hash", "maintenance/hash", pb.HashRequest, reader, node.hash),
        Rpc("Maintenance/HashKV", "maintenance/hashkv", pb.HashKVRequest, reader, node.hash_keys),
        Rpc("Maintenance/MoveLeader", "maintenance/transfer-leadership", pb.MoveLeaderRequest, admin, node.move_leader),
        Rpc("Maintenance/Downgrade", "maintenance/downgrade", pb.DowngradeRequest, admin, node.downgrade),
        Rpc("Maintenance/Snapshot", "maintenance/snapshot", pb.SnapshotRequest, admin, converse=node.snapshot),
        Rpc("Lock/Lock", "lock/lock", pb.LockRequest, writer, locks.lock, waits=True),
        Rpc("Lock/Unlock", "lock/unlock", pb.UnlockRequest, writer, locks.unlock),
        Rpc("Election/Campaign", "election/campaign", pb.CampaignRequest, writer, elections.campaign, waits=True),
        Rpc("Election/Proclaim", "election/proclaim", pb.ProclaimRequest, writer, elections.proclaim),
        Rpc("Election/Leader", "election/leader", pb.LeaderRequest, reader, elections.leader),
        Rpc("Election/Observe", "election/observe", pb.LeaderRequest, reader, converse=elections.observe),
        Rpc("Election/Resign", "election/resign", pb.ResignRequest, writer, elections.resign),
        Rpc("Auth/AuthEnable", "auth/enable", pb.AuthEnableRequest, admin, auth.change),
        Rpc("Auth/AuthDisable", "auth/disable", pb.AuthDisableRequest, admin, auth.change),
        Rpc("Auth/UserAdd", "auth/user/add", pb.AuthUserAddRequest, admin, auth.change),
        Rpc("Auth/UserDelete", "auth/user/delete", pb.AuthUserDeleteRequest, admin, auth.change),
        Rpc("Auth/UserChangePassword", "auth/user/changepw", pb.AuthUserChangePasswordRequest, admin, auth.change),
        Rpc("Auth/UserGrantRole", "auth/user/grant", pb.AuthUserGrantRoleRequest, admin, auth.change),
        Rpc("Auth/UserRevokeRole", "auth/user/revoke", pb.AuthUserRevokeRoleRequest, admin, auth.change),
        Rpc("Auth/RoleAdd", "auth/role/add", pb.AuthRoleAddRequest, admin, auth.change),
        Rpc("Auth/RoleDelete", "auth/role/delete", pb.AuthRoleDeleteRequest, admin, auth.change),
        Rpc("Auth/RoleGrantPermission", "auth/role/grant", pb.AuthRoleGrantPermissionRequest, admin, auth.change),
        Rpc("Auth/RoleRevokePermission", "auth/role/revoke", pb.AuthRoleRevokePermissionRequest, admin, auth.change),
        Rpc("Auth/Authenticate", "auth/authenticate", pb.AuthenticateRequest, reader, auth.authenticate),
        Rpc("Auth/AuthStatus", "auth/status", pb.AuthStatusRequest, reader, auth.status),
        Rpc("Auth/UserGet", "auth/user/get", pb.AuthUserGetRequest, reader, auth.user),
        Rpc("Auth/UserList", "auth/user/list", pb.AuthUserListRequest, reader, auth.users),
        Rpc("Auth/RoleGet", "auth/role/get", pb.AuthRoleGetRequest, reader, auth.role),
        Rpc("Auth/RoleList", "auth/role/list", pb.AuthRoleListRequest, reader, auth.roles),
    ]
