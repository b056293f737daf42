"""Snapshots for `etcdctl`, and a real etcd that begins with one."""

from __future__ import annotations

import asyncio
import hashlib
import json
import os
import shutil
from pathlib import Path
from typing import Any

import grpc
import pytest

from replog.kv.commands import TO_THE_END
from replog.kv.etcd.services import maintenance
from replog.kv.mirror.reading import HistoryLost, read_all
from replog.rpc.etcd import api_pb2 as pb
from replog.system import platform
from tests.integration.etcd.etcd_caller import EtcdCaller
from tests.integration.etcd.stores import Store, etcd_store, nobody, replog_store
from tests.support.sweeps import sweep

pytestmark = [pytest.mark.long, pytest.mark.slow]

ETCDCTL = shutil.which("etcdctl")
READER = shutil.which("etcdutl") or ETCDCTL
"""Newer versions have a program of its own for files."""
needs_etcd = pytest.mark.skipif(not (ETCDCTL and shutil.which("etcd")), reason="needs etcd and etcdctl")


async def run(program: str | None, *arguments: str) -> str:
    assert program is not None
    process = await asyncio.create_subprocess_exec(
        program,
        *arguments,
        env={**os.environ, "ETCDCTL_API": "3"},
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
    )
    output, errors = await process.communicate()
    assert not process.returncode, errors.decode()
    return output.decode()


async def leases_of(store: Store) -> list[tuple[int, int, list[bytes]]]:
    answer = await store.call("Lease/LeaseLeases", pb.LeaseLeasesRequest(), pb.LeaseLeasesResponse)
    found = []
    for lease in answer.leases:
        asked = pb.LeaseTimeToLiveRequest(ID=lease.ID, keys=True)
        known = await store.call("Lease/LeaseTimeToLive", asked, pb.LeaseTimeToLiveResponse)
        found.append((lease.ID, known.grantedTTL, sorted(known.keys)))
    return sorted(found)


async def add_user(store: Store) -> None:
    permission = pb.Permission(key=b"a", range_end=b"c", permType=pb.Permission.READWRITE)
    for method, request in (
        ("UserAdd", pb.AuthUserAddRequest(name="ann", password="secret")),
        ("RoleAdd", pb.AuthRoleAddRequest(name="some")),
        ("RoleGrantPermission", pb.AuthRoleGrantPermissionRequest(name="some", perm=permission)),
        ("UserGrantRole", pb.AuthUserGrantRoleRequest(user="ann", role="some")),
    ):
        await store.call(f"Auth/{method}", request, pb.AuthResponse)


async def rights_of(store: Store) -> tuple[list[str], list[pb.Permission]]:
    user = await store.call("Auth/UserGet", pb.AuthUserGetRequest(name="ann"), pb.AuthUserGetResponse)
    role = await store.call("Auth/RoleGet", pb.AuthRoleGetRequest(role="some"), pb.AuthRoleGetResponse)
    return [*user.roles], [*role.perm]


async def test_the_file_ends_with_its_checksum(etcd: EtcdCaller) -> None:
    await etcd.put(b"large", bytes(200_000))
    stream = etcd.channel.unary_stream("/etcdserverpb.Maintenance/Snapshot")(b"", timeout=10)

    parts = [pb.SnapshotResponse.FromString(part) async for part in stream]

    file = b"".join(part.blob for part in parts)
    assert len(file) % 4096 == 32
    assert hashlib.sha256(file[:-32]).digest() == file[-32:]
    assert [part.remaining_bytes for part in parts][-1] == 0


async def test_no_client_fills_the_disk_of_the_log_with_copies(
    etcd: EtcdCaller, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for number in range(10):  # more than what is on its way to a client that does not read
        await etcd.put(b"%d" % number, bytes(1_000_000))
    ask = etcd.channel.unary_stream("/etcdserverpb.Maintenance/Snapshot")
    readers = [ask(b"", timeout=10) for _ in range(2)]
    for reader in readers:
        await reader.read()

    with pytest.raises(grpc.RpcError, match="too many requests"):
        await ask(b"", timeout=10).read()
    for reader in readers:
        while await reader.read():
            pass
    monkeypatch.chdir(tmp_path)  # these nodes keep their logs in memory
    Path(etcd.api.node.config.directory).mkdir(parents=True)
    monkeypatch.setattr(platform, "disk_space", lambda directory: (25_000_000, 1 << 30))
    with pytest.raises(grpc.RpcError, match="a snapshot copy and the log need"):
        await ask(b"", timeout=10).read()

    await etcd.put(b"small", b"")


async def test_a_copy_that_no_client_reads_frees_its_slot_for_the_next_client(
    etcd: EtcdCaller, monkeypatch: pytest.MonkeyPatch
) -> None:
    for number in range(10):  # more than what is on its way to a client that does not read
        await etcd.put(b"%d" % number, bytes(1_000_000))
    ask = etcd.channel.unary_stream("/etcdserverpb.Maintenance/Snapshot")
    idle = [ask(b"", timeout=10) for _ in range(2)]
    for reader in idle:
        await reader.read()
    monkeypatch.setattr(maintenance, "UNREAD_SECONDS_MAX", 0)

    async def read(reader: Any) -> str:
        try:
            while await reader.read():
                pass
        except grpc.RpcError as error:
            return str(error)
        return ""

    async with asyncio.timeout(10):
        while "too many requests" in await read(ask(b"", timeout=10)):
            pass  # they are not known to be idle yet

    first, second = sorted([await read(reader) for reader in idle])
    assert not first
    assert "this download has stalled, and another client is waiting" in second


@needs_etcd
@pytest.mark.parametrize("writes", sweep([0, 1, 500], always=[500]))
async def test_a_real_etcd_continues_with_all_that_a_snapshot_has(writes: int, tmp_path: Path) -> None:
    file, directory = str(tmp_path / "file"), tmp_path / "restored"
    async with replog_store() as store:
        await store.write_at_random(writes, writes)
        if writes:
            await store.put(b"large", bytes(1_000_000))
            await add_user(store)
        before = await store.content()
        compacted = before[0] - writes // 4
        if writes > 1:
            await store.call("KV/Compact", pb.CompactionRequest(revision=compacted), pb.CompactionResponse)
        old = await read_all(store, nobody, revision=compacted)
        leases = await leases_of(store)
        rights = await rights_of(store) if writes else None
        await run(ETCDCTL, "--endpoints", store.address, "snapshot", "save", file)

    status = json.loads(await run(READER, "snapshot", "status", file, "--write-out", "json"))
    await run(READER, "snapshot", "restore", file, "--data-dir", str(directory))

    assert status["revision"] == (before[0] if writes else 0)
    async with etcd_store(directory) as restored:
        assert await restored.content() == before
        assert (await read_all(restored, nobody, revision=compacted)).items == old.items
        assert await leases_of(restored) == leases
        if writes:
            assert await rights_of(restored) == rights
        if writes > 1:
            with pytest.raises(HistoryLost):
                await read_all(restored, nobody, revision=compacted - 1)
        assert await restored.put(b"new", b"") == before[0] + 1
        await restored.call("KV/DeleteRange", pb.DeleteRangeRequest(key=b"\0", range_end=TO_THE_END), pb.PutResponse)
        compact = pb.CompactionRequest(revision=before[0] + 2, physical=True)
        await restored.call("KV/Compact", compact, pb.CompactionResponse)
        assert (await restored.content())[1] == []


@needs_etcd
async def test_a_restored_etcd_keeps_authentication_and_passwords(tmp_path: Path) -> None:
    file, directory = str(tmp_path / "file"), tmp_path / "restored"
    async with replog_store() as store:
        await store.protect()
        await run(ETCDCTL, "--endpoints", store.address, "--user", "root:old", "snapshot", "save", file)
    await run(READER, "snapshot", "restore", file, "--data-dir", str(directory))

    async with etcd_store(directory) as restored:
        await restored.check_protected("old")
