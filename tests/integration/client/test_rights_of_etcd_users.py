"""Nobody goes around etcd's rights through replog's own API."""

from __future__ import annotations

import logging
import math
from contextlib import aclosing
from pathlib import Path

import pytest

from replog import ReplogClient
from replog.cli.etcd import _replog
from replog.cli.options import Where
from replog.errors import PermissionDenied, Unavailable
from replog.kv.client import KeyValueClient
from replog.kv.commands import Command, encode_command
from replog.kv.commands.auth import (
    AddRole,
    AddUser,
    DeleteUser,
    GrantPermission,
    GrantRole,
    Permission,
    RevokeRole,
    SetAuth,
)
from replog.kv.mirror.etcd_client import EtcdRefused
from replog.node.node import Node
from replog.node.reads import Reads
from replog.rpc.etcd import api_pb2 as pb
from replog.security.identity import ClientRole
from tests.integration.client.test_commands_for_admins import traces
from tests.integration.etcd.etcd_caller import etcd_nodes
from tests.support.certificates import Authority

ON: list[Command] = [AddUser("root", b""), GrantRole("root", "root"), SetAuth(True, b"secret")]
OFF: list[Command] = [SetAuth(False, b""), DeleteUser("root")]
EVE: list[Command] = [AddUser("eve", b""), AddRole("app"), GrantRole("eve", "app")]


async def give(node: Node, *commands: Command) -> None:
    assert {*map(type, await node.propose_many([*map(encode_command, commands)]))} == {bytes}


def all_keys(*, reads: bool, writes: bool) -> GrantPermission:
    return GrantPermission("app", Permission(b"\0", b"\0", reads, writes))


async def test_a_user_needs_the_rights_to_all_keys(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "replog.audit")
    authority = Authority(tmp_path)
    async with etcd_nodes(authority=authority) as (cluster, _):
        node = cluster.nodes["n1"]
        async with KeyValueClient(
            ReplogClient([node.bound_address], tls=authority.client("eve", ClientRole.WRITER))
        ) as eve:
            watch = eve.watch(b"k", since=await eve.put(b"k", b"v"))
            await anext(watch)
            await give(node, *ON, *EVE)
            steps: list[tuple[Command, bool, bool]] = [
                (GrantPermission("app", Permission(b"a", b"b", True, True)), False, False),
                (all_keys(reads=False, writes=True), False, False),
                (all_keys(reads=True, writes=False), True, False),
                (all_keys(reads=True, writes=True), True, True),
                (RevokeRole("eve", "app"), False, False),
            ]
            for change, may_read, may_write in steps:
                await give(node, change)
                for may, call in [(may_read, eve.get(b"k")), (may_write, eve.put(b"k", b"v"))]:
                    if may:
                        await call
                    else:
                        with pytest.raises(PermissionDenied, match="use etcd's API"):
                            await call
            with pytest.raises(PermissionDenied):
                await anext(watch)
            await give(node, SetAuth(False, b""))
            await eve.put(b"k", b"v")

    assert [each[:2] for each in traces(caplog, "refusal")[:2]] == [("eve", "query"), ("eve", "propose")]


async def test_a_query_is_judged_by_the_state_that_answers_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    authority = Authority(tmp_path)
    async with etcd_nodes(authority=authority) as (cluster, _):
        node = cluster.nodes["n1"]
        monkeypatch.setattr(node._group.reads, "client_barrier", lambda _: give(node, *ON))  # as a node that catches up
        async with KeyValueClient(
            ReplogClient([node.bound_address], tls=authority.client("eve", ClientRole.READER))
        ) as eve:
            with pytest.raises(PermissionDenied, match="use etcd's API"):
                await eve.get(b"k")


async def test_admins_and_followers_are_served(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    async with etcd_nodes(2, authority=authority) as (cluster, _):
        await give(cluster.nodes["n1"], *ON)
        for name, node in cluster.nodes.items():
            await give(node, AddRole(name))
        async with KeyValueClient(ReplogClient([node.bound_address], tls=authority.client("anna"))) as anna:
            await anna.put(b"k", b"v")
            assert await anna.get(b"k")


async def test_a_node_that_starts_learns_the_rights_first(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Reads, "staleness_seconds", lambda _: math.inf)
    authority = Authority(tmp_path)
    files = authority.client("eve", ClientRole.WRITER)
    async with etcd_nodes(authority=authority) as (cluster, _):
        node = cluster.nodes["n1"]
        async with KeyValueClient(ReplogClient([node.bound_address], tls=files)) as eve:
            with monkeypatch.context() as patch:
                patch.setattr("replog.client.retry._RULES", ())  # no second attempt
                with pytest.raises(Unavailable, match="catching up"):
                    await eve.put(b"k", b"v")

        monkeypatch.setattr(node, "read_barrier", lambda **_: give(node, *ON))
        monkeypatch.setattr(node, "lease_read", node.read_barrier)
        async with _replog(Where([node.bound_address], tls=files), "") as client:
            with pytest.raises(EtcdRefused, match="permission denied"):
                await client.call("KV/Put", pb.PutRequest(key=b"k", value=b"v"), pb.PutResponse)
            await give(node, *OFF)
            with pytest.raises(EtcdRefused, match="permission denied"):
                await client.call("KV/Range", pb.RangeRequest(key=b"k"), pb.RangeResponse)
            await give(node, *OFF)
            async with aclosing(client.watch(pb.WatchCreateRequest(key=b"k"))) as watch:
                assert "permission denied" in (await anext(watch)).cancel_reason
