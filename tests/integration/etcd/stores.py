"""Running stores of etcd's API: replog's, and a real etcd's."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from random import Random
from typing import Any

import pytest

from replog.kv.mirror.etcd_client import EtcdClient, EtcdRefused
from replog.kv.mirror.reading import read_all
from replog.net.grpc.client import NodeChannel
from replog.rpc.channel import GrpcioChannel
from replog.rpc.etcd import api_pb2 as pb
from tests.integration.cluster_of_nodes import free_ports
from tests.integration.etcd.etcd_caller import etcd_nodes

ETCD = os.environ.get("REPLOG_TEST_ETCD", "etcd")
"""The etcd server that tests start."""


class Store(EtcdClient):
    """A store that is copied, or copied to."""

    def __init__(self, address: str, channel: Any = NodeChannel, user: tuple[str, str] | None = None) -> None:
        super().__init__([channel(address, None, 1 << 30)], user=user)
        self.channel = channel
        self.address = address

    async def put(self, key: bytes, value: bytes, lease: int = 0) -> int:
        answer = await self.call("KV/Put", pb.PutRequest(key=key, value=value, lease=lease), pb.PutResponse)
        return answer.header.revision

    async def grant(self, lease: int, ttl: int) -> None:
        await self.call("Lease/LeaseGrant", pb.LeaseGrantRequest(ID=lease, TTL=ttl), pb.LeaseGrantResponse)

    async def write_at_random(self, seed: int, count: int) -> None:
        """Puts, transactions, deletions and leases, over a few keys."""
        random = Random(seed)
        for number in range(count):
            key = b"k%d" % random.randrange(50)
            match random.randrange(6):
                case 0:
                    await self.call("KV/DeleteRange", pb.DeleteRangeRequest(key=key), pb.DeleteRangeResponse)
                case 1:
                    puts = [pb.PutRequest(key=b"t%d" % each, value=b"%d" % number) for each in range(20)]
                    operations = [pb.RequestOp(request_put=put) for put in puts]
                    await self.call("KV/Txn", pb.TxnRequest(success=operations), pb.TxnResponse)
                case 2:
                    granted = await self.call("Lease/LeaseGrant", pb.LeaseGrantRequest(TTL=60), pb.LeaseGrantResponse)
                    await self.put(key, b"leased", granted.ID)
                case _:
                    await self.put(key, b"%d" % number)

    async def protect(self) -> None:
        """Enable authentication, with the users root and ann, whose password is `old`."""
        for user in ("root", "ann"):
            await self.call("Auth/UserAdd", pb.AuthUserAddRequest(name=user, password="old"), pb.AuthResponse)
        await self.call("Auth/RoleAdd", pb.AuthRoleAddRequest(name="root"), pb.AuthResponse)
        await self.call("Auth/UserGrantRole", pb.AuthUserGrantRoleRequest(user="root", role="root"), pb.AuthResponse)
        await self.enable_auth(("root", "old"))

    async def check_protected(self, password: str) -> None:
        """Only root, with this password, can read the keys."""
        async with Store(self.address, self.channel) as stranger:
            with pytest.raises(EtcdRefused, match="user name is empty"):
                await stranger.content()
        async with Store(self.address, self.channel, ("root", password)) as root:
            await root.content()

    async def check_logins(self) -> None:
        """After root has got a new password, nobody gets in with an old one, or with none."""
        new = pb.AuthUserChangePasswordRequest(name="root", password="new")
        await self.call("Auth/UserChangePassword", new, pb.AuthResponse)
        await self.call("Auth/AuthEnable", pb.AuthEnableRequest(), pb.AuthResponse)
        right = pb.AuthenticateRequest(name="root", password="new")
        assert (await self.call("Auth/Authenticate", right, pb.AuthenticateResponse)).token
        for password in ("", "old"):
            wrong = pb.AuthenticateRequest(name="ann", password=password)
            with pytest.raises(EtcdRefused, match="authentication failed"):
                await self.call("Auth/Authenticate", wrong, pb.AuthenticateResponse)

    async def content(self) -> Any:
        found = await read_all(self, nobody)
        return found.revision, found.items


def nobody(*_: object) -> None:
    """Nobody is told."""


@asynccontextmanager
async def replog_store() -> AsyncIterator[Store]:
    async with etcd_nodes() as (cluster, _), Store(f"127.0.0.1:{cluster.ports[0]}") as store:
        yield store


@asynccontextmanager
async def etcd_store(directory: Path, *flags: str) -> AsyncIterator[Store]:
    client, peer = (f"http://127.0.0.1:{port}" for port in free_ports(2))
    arguments = {
        "data-dir": str(directory),
        "listen-client-urls": client,
        "advertise-client-urls": client,
        "listen-peer-urls": peer,
        "initial-advertise-peer-urls": peer,
        "initial-cluster": f"default={peer}",
        "log-level": "fatal",
    }
    flags = (*(f"--{name}={value}" for name, value in arguments.items()), *flags)
    process = await asyncio.create_subprocess_exec(ETCD, *flags)
    try:
        async with Store(client.removeprefix("http://"), GrpcioChannel) as store:
            yield store
    finally:
        with suppress(ProcessLookupError):  # it has crashed
            process.kill()
        await process.wait()
