"""What needs an admin in etcd's API needs one in replog's own, too."""

from __future__ import annotations

import asyncio
import json
import logging
from pathlib import Path
from typing import get_args

import pytest

from replog import ClusterConfig, Node, NodeConfig, ReplogClient
from replog.errors import CommandFailed, PermissionDenied
from replog.kv import KeyValueStore, commands
from replog.kv.client import KeyValueClient
from replog.kv.commands import Adopt, Alarm, Compact, Keep, decode_command, encode_command, encode_put
from replog.kv.commands.auth import AddUser, SetAuth
from replog.security.identity import ClientRole
from tests.integration.etcd.etcd_caller import etcd_nodes
from tests.support.certificates import Authority

FOR_ADMINS: list[commands.Command] = [
    AddUser("eve", b"secret"),
    SetAuth(False, b"secret"),
    Alarm(1, 1, True),
    Adopt(1, 9, []),
    Compact(1),
    Keep(1, 1),
]


def traces(caplog: pytest.LogCaptureFixture, kind: str) -> list[tuple[str, str, str]]:
    lines = [json.loads(record.getMessage()) for record in caplog.records if record.name == "replog.audit"]
    return [(each["user"], each["action"].split(": ")[1], each["result"]) for each in lines if each["kind"] == kind]


async def test_a_writer_changes_keys_and_leases_alone(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "replog.audit")
    authority = Authority(tmp_path)
    disguised = [b"\x02\xdc\x00\x02\x08\x01", b"\x02\x92\xcc\x08\x01", b"\x02\x93\x08\x01\x00"]
    assert set(map(decode_command, disguised)) == {Compact(1)}
    async with (
        etcd_nodes(authority=authority) as (cluster, _),
        ReplogClient([cluster.nodes["n1"].bound_address], tls=authority.client("eve", ClientRole.WRITER)) as client,
    ):
        for command in (*map(encode_command, FOR_ADMINS), *disguised):
            for batch in ([command], [b"", encode_put(b"k", b""), command, encode_put(b"k" * 300, b"")]):
                with pytest.raises(PermissionDenied, match="needs the role admin"):
                    await client.propose_many(batch)

        store = KeyValueClient(client)
        await store.revoke(await store.grant(5))
        revision, refused = await asyncio.gather(store.put(b"k", b"v"), store.compact(1), return_exceptions=True)

    assert revision == 2
    assert isinstance(refused, PermissionDenied)
    assert traces(caplog, "refusal")[0][:2] == ("eve", "AddUser")


async def test_a_store_without_etcds_api_has_the_same_commands_for_admins(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    config = NodeConfig(
        node_id="n1",
        data_dir=str(tmp_path / "data"),
        bind_address="127.0.0.1:0",
        preallocate=False,
        certificates=str(Path(authority.node("n1").certificate).parent),
    )
    async with (
        Node(ClusterConfig(initial_members={"n1": "127.0.0.1:1"}), config, KeyValueStore()) as node,
        ReplogClient([node.bound_address], tls=authority.client("eve", ClientRole.WRITER)) as client,
    ):
        await client.propose(encode_put(b"k", b"v"))
        for command in FOR_ADMINS:
            with pytest.raises(PermissionDenied, match="needs the role admin"):
                await client.propose(encode_command(command))


async def test_a_reader_is_told_the_role_that_a_command_needs(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "replog.audit")
    authority = Authority(tmp_path)
    async with (
        etcd_nodes(authority=authority) as (cluster, _),
        ReplogClient([cluster.nodes["n1"].bound_address], tls=authority.client("eve", ClientRole.READER)) as client,
    ):
        for command in FOR_ADMINS:
            with pytest.raises(PermissionDenied, match="needs the role admin, and the certificate has the role reader"):
                await client.propose_many([encode_put(b"k", b""), encode_command(command)])
        with pytest.raises(PermissionDenied, match="needs the role writer"):
            await client.propose(encode_put(b"k", b""))

    assert traces(caplog, "refusal")[0][:2] == ("eve", "AddUser")


async def test_an_admin_leaves_a_line_with_the_result(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "replog.audit")
    authority = Authority(tmp_path)
    async with (
        etcd_nodes(authority=authority) as (cluster, _),
        KeyValueClient(ReplogClient([cluster.nodes["n1"].bound_address], tls=authority.client("anna"))) as store,
    ):
        await store.put(b"k", b"v")
        await store.execute(FOR_ADMINS[0])
        with pytest.raises(CommandFailed, match="RevisionInFuture"):
            await store.compact(9)

    assert traces(caplog, "admin") == [
        ("anna", "AddUser", "done"),
        ("anna", "Compact", "1 of 1 failed: RevisionInFuture"),
    ]


def test_every_other_command_is_for_admins() -> None:
    heads = {kind.__name__: bytes((2, 0x92, kind.__struct_config__.tag)) for kind in get_args(commands.Command)}

    for_writers = heads.keys() - commands.for_admins([*heads.values()]).split(", ")

    assert for_writers == {"Range", "Put", "Delete", "Transaction", "Grant", "Renew", "Revoke"}
    assert not commands.for_admins([encode_command(commands.Range(key=b"k"))])
    assert not commands.for_admins([])
