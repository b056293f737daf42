"""A seeded sequence of requests against a fresh replog and a fresh etcd."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager
from random import Random

import grpc.aio

from replog.kv.commands import end_of
from replog.kv.etcd.api import methods_of
from replog.rpc.etcd import api_pb2 as pb
from tests.integration.etcd.differential.differences import Case, comparable, is_excluded, is_tolerated
from tests.integration.etcd.differential.requests import QUEUES, ROLES, USERS, Requests
from tests.integration.etcd.differential.servers import OK, Server, fields_of
from tests.integration.etcd.etcd_caller import etcd_nodes
from tests.integration.etcd.stores import etcd_store

MARKER = b"marker"
"""A key that every user may watch. Its writes tell when a stream has delivered everything."""
ETCD_FLAGS = ("--bcrypt-cost=4", "--unsafe-no-fsync", "--heartbeat-interval=10", "--election-timeout=100")
RECONNECT = [("grpc.initial_reconnect_backoff_ms", 100), ("grpc.max_reconnect_backoff_ms", 100)]


@asynccontextmanager
async def session(directory, seed):
    async with (
        etcd_store(directory, *ETCD_FLAGS, "--logger=zap") as real,
        etcd_nodes() as (cluster, caller),
        grpc.aio.insecure_channel(real.address, RECONNECT) as channel,
    ):
        methods = {method.path: method for method in methods_of(caller(0).api)}
        replog = Server(f"127.0.0.1:{cluster.ports[0]}", caller(0).channel, methods)
        etcd = Server(real.address, channel, methods)
        _, status = await etcd.call("Maintenance/Status", pb.StatusRequest(), "")
        version = tuple(int(part) for part in status["version"].partition("-")[0].split("."))
        yield Session(replog, etcd, version, caller(0).api.store, seed)


class Session:
    def __init__(self, replog, etcd, version, store, seed):
        """`store`: replog's state, which tells the generator what exists."""
        self.servers, self.version, self.store, self.seed = (replog, etcd), version, store, seed
        self.requests = Requests(Random(seed))
        self.succeeded = set()
        """The methods for which both servers have returned an equal response, and no error."""

    async def run(self, steps):
        """Half of the steps without authentication, half with it, and a few without it again."""
        await self._steps(steps // 2)
        await self._enable_auth()
        await self._steps(steps // 2)
        await self.send("Auth/AuthDisable", pb.AuthDisableRequest(), "root")
        for server in self.servers:
            for user in ("root", *USERS):
                del server.tokens[user]
        await self._steps(steps // 20)

    async def _steps(self, count):
        requests = self.requests
        weights = {
            requests.range: 40,
            requests.put: 40,
            requests.delete: 10,
            requests.transaction: 50,
            requests.compact: 5,
            requests.lease: 25,
            requests.permission: 10,
            requests.account: 15,
            requests.maintenance: 10,
            lambda: requests.queue(self._created): 12,
        }
        episodes = {self._enqueue: 10, self._json: 10, self._alarm: 1, self._short_lease: 1, self._observe: 3}
        choices = {**weights, **episodes}
        for step in range(count):
            requests.revision = self.store.revision
            (make,) = requests.random.choices([*choices], [*choices.values()])
            await (make() if make in episodes else self.send(*make()))
            if step % 100 == 99:
                await self._watches()
                await self.send("KV/Range", pb.RangeRequest(key=b"\0", range_end=b"\0"), "root")

    def _user(self):
        return self.requests.pick(["root"] * 8 + USERS * 5 + ["", "forger" if self.store.auth.is_on else ""])

    def _created(self, key):
        found = self.store.versions.live(key)
        return found.created if found is not None else 0

    def _case(self, path, request, user, stream=None):
        return Case(path, request, user, self.store, self.version, stream)

    async def send(self, path, request, user=None, meanwhile=None):
        """Send a request to both servers, unless they are meant to differ in it, and compare."""
        case = self._case(path, request, self._user() if user is None else user)
        as_json = self.requests.chance(0.25)
        if is_excluded(case):
            return None
        calls = [server.call(path, request, case.user, as_json=as_json) for server in self.servers]
        outcomes = asyncio.gather(*calls)
        if meanwhile is not None:
            await meanwhile(outcomes)
        ours, theirs = await outcomes
        self._compare(case, ours, theirs, "JSON" if as_json else "gRPC")
        return ours, theirs

    def _compare(self, case, ours, theirs, protocol):
        ours, theirs = comparable(case, ours), comparable(case, theirs)
        request = fields_of(case.request) if hasattr(case.request, "DESCRIPTOR") else case.request
        assert ours == theirs or is_tolerated(case, ours, theirs), (
            f"seed {self.seed}, etcd {self.version}, revision {self.store.revision}: {case.path} over {protocol}"
            f" as {case.user!r}\n{request}\nreplog: {ours}\netcd:   {theirs}"
        )
        if ours == theirs and ours[0] == OK:
            self.succeeded.add(case.path)

    # -- episodes of several requests -------------------------------------------------------------

    async def _enable_auth(self):
        async def send(name, request):
            return await self.send(f"Auth/{name}", request, "root")

        await send("AuthEnable", pb.AuthEnableRequest())  # refused: there is no root yet
        for role in ("root", "watcher", *ROLES):
            await send("RoleAdd", pb.AuthRoleAddRequest(name=role))
        await send("RoleGrantPermission", pb.AuthRoleGrantPermissionRequest(name="watcher", perm={"key": MARKER}))
        for user, role in (("root", "root"), *zip(USERS, ROLES, strict=True)):
            await send("UserAdd", pb.AuthUserAddRequest(name=user, password="secret"))
            if user == "root":
                await send("AuthEnable", pb.AuthEnableRequest())  # refused: root has no role yet
            for granted in (role, "watcher"):
                await send("UserGrantRole", pb.AuthUserGrantRoleRequest(user=user, role=granted))
        for _ in range(12):
            await self.send(*self.requests.permission(), "root")
        await send("AuthEnable", pb.AuthEnableRequest())
        for user in ("root", *USERS):
            outcomes = await self.send("Auth/Authenticate", pb.AuthenticateRequest(name=user, password="secret"), "")
            for server, (_, fields) in zip(self.servers, outcomes, strict=True):
                server.tokens[user] = fields["token"]

    async def _enqueue(self):
        """Take a lock or campaign. The keys ahead in the queue are deleted while it waits."""
        path, request = self.requests.enqueue()
        prefix = request.name + b"/"
        own = b"%b%x" % (prefix, request.lease)
        others = [each.key for each in self.store.versions.between(prefix, end_of(prefix)) if each.key != own]
        if self._created(own) and others:
            return  # there would be no sign that the call has reached the servers

        async def make_way(outcomes):
            for server in self.servers:
                while "kvs" not in (await server.call("KV/Range", pb.RangeRequest(key=own), "root"))[1]:
                    if (await asyncio.wait([outcomes], timeout=0.005))[0]:
                        return
            deletes = [{"request_delete_range": {"key": key}} for key in others]
            await self.send("KV/Txn", pb.TxnRequest(success=deletes), "root")

        await self.send(path, request, meanwhile=make_way if others else None)

    async def _alarm(self):
        alarm = {"memberID": 5, "alarm": self.requests.pick(["NOSPACE", "CORRUPT"])}
        await self.send("Maintenance/Alarm", pb.AlarmRequest(action="ACTIVATE", **alarm), "root")
        for make in [self.requests.write] * 8 + [self.requests.range, self.requests.compact]:
            await self.send(*make(), "root")  # during an alarm etcd does not check permissions
        await self.send("Maintenance/Status", pb.StatusRequest(), "root")
        for action in ("GET", "DEACTIVATE", "DEACTIVATE"):
            await self.send("Maintenance/Alarm", pb.AlarmRequest(action=action, **alarm), "root")

    async def _short_lease(self):
        """It may expire at any time, so it is revoked without a comparison."""
        await self.send("Lease/LeaseGrant", pb.LeaseGrantRequest(ID=9, TTL=self.requests.pick([-5, 0, 1, 2])), "root")
        for server in self.servers:
            await server.call("Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=9), "root")

    async def _observe(self):
        """The first response, which comes only if there is a leader."""
        request = pb.LeaderRequest(name=self.requests.pick(QUEUES))
        if self.store.versions.count(request.name + b"/", request.name + b"0"):
            outcomes = await asyncio.gather(*(server.observe(request) for server in self.servers))
            self._compare(self._case("Election/Observe", request, "root"), *outcomes, "gRPC")

    async def _json(self):
        page, body = self.requests.json_body()
        case = self._case("JSON", body, "root")
        if not is_excluded(case):
            outcomes = await asyncio.gather(*(server.post(page, body, "root") for server in self.servers))
            self._compare(case, *outcomes, "JSON")

    async def _watches(self):
        requests, user, creates = self.requests, self._user(), []
        streams = [server.watch(user) for server in self.servers]

        async def both(act):
            return await asyncio.gather(*map(act, streams))

        async def write_and_drain():
            for _ in range(10):
                await self.send(*requests.write(), "root")
            await self.send("KV/Put", pb.PutRequest(key=MARKER), "root")
            for _ in range(2):  # etcd serves the watches that are behind in rounds, each in any order
                await both(lambda stream: stream.replay(MARKER, self.store.revision))

        try:
            for _ in range(8):
                requests.revision = self.store.revision
                path, create = requests.watch()
                if not is_excluded(self._case(path, create, user, streams[0])):
                    creates.append(fields_of(create))
                    await both(lambda stream, create=create: stream.create(create))
            await write_and_drain()
            if not is_excluded(self._case("progress", None, user, streams[0])):
                await both(lambda stream: stream.send(progress_request={}))
                await both(lambda stream: stream.replay(MARKER, self.store.revision))
            for number in requests.random.sample([0, 1, 2, 3, 50, 77, -5], 3):
                if not is_excluded(self._case("cancel", number, user, streams[0])):
                    await both(lambda stream, number=number: stream.send(cancel_request={"watch_id": number}))
            await both(lambda stream: stream.create(pb.WatchCreateRequest(key=MARKER)))  # after the cancellations
            await write_and_drain()
        finally:
            for stream in streams:
                stream.call.cancel()
        for number in sorted({*streams[0].histories, *streams[1].histories}):
            case = self._case("Watch/Watch", f"watch {number} of {creates}", user)
            self._compare(case, *((OK, {"history": stream.histories[number]}) for stream in streams), "gRPC")
