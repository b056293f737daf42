"""Every format has a version. One of a newer release is refused by name, and nothing changes."""

import json
import re
import zlib

import pytest

from replog import ClusterConfig, EntryKind, Node, NodeConfig, ReplogError, wal
from replog.client.admin import AdminClient
from replog.cluster_version import NEWEST_VERSION
from replog.errors import FormatUnknown, MalformedMessage, SnapshotCorrupt
from replog.kv.commands import encode_put
from replog.kv.store import KeyValueStore
from replog.node.status import NodeStatus
from replog.objects.recipes.collections import Counter
from replog.rpc import raft_pb2
from replog.storage.data_directory import DiskStorage
from replog.storage.entry_frames import EntryFrameCodec
from replog.storage.quorum_recovery import plan_lost_quorum_recovery
from replog.storage.snapshots.format import decode_header, encode_header
from replog.transport.handshake import describe
from tests.compat.format_1 import files_in
from tests.integration.cluster_of_nodes import until
from tests.support.handshakes import FakeHandshake

CLUSTER = ClusterConfig(initial_members={"n1": "127.0.0.1:7000"}, tick_ms=2)
NEWER = 99
U16 = NEWER.to_bytes(2, "little")


def config_of(directory):
    """With such short ticks, a slow sync in a thread would count as a stalled disk."""
    settings = {"preallocate": False, "segment_bytes_max": 4096, "sync_mode": "inline", "insecure": True}
    return NodeConfig(node_id="n1", data_dir=directory, **settings)


async def write(directory, make):
    """A log and two snapshots: there would be an older one to fall back on."""
    async with Node(CLUSTER, config_of(directory), make()) as node:
        for _ in range(2):
            await until(lambda: node.status().leader is not None)  # its first sync may be slow
            await node.propose_many([encode_put(b"key", b"value")])
            await node.take_snapshot()


def newest_snapshot(directory):
    return max((directory / "snapshots").glob("*.snap"))


def patch(path, offset, data, checksum_at=None):
    """In place, so that the file is no copy. `checksum_at`: a CRC-32 of all before it is there."""
    content = bytearray(path.read_bytes())
    content[offset : offset + len(data)] = data
    if checksum_at is not None:
        content[checksum_at : checksum_at + 4] = zlib.crc32(content[:checksum_at]).to_bytes(4, "little")
    path.write_bytes(content)


def hard_state(offset):
    return lambda directory: patch(path := directory / "hard_state", offset, U16, path.stat().st_size - 4)


def snapshot_header(offset):
    def change(directory):
        path = newest_snapshot(directory)
        patch(path, offset, U16, decode_header(path.read_bytes(), "").body_offset - 4)

    return change


def snapshot_body(old, new):
    def change(directory):
        path = newest_snapshot(directory)
        header = decode_header(path.read_bytes(), "")
        body = path.read_bytes()[header.body_offset :]
        assert old in body
        body = body.replace(old, new, 1)
        path.write_bytes(encode_header(header.meta, zlib.crc32(body)) + body)

    return change


def entry(kind, payload):
    def change(directory):
        with wal.open(str(directory / "wal"), wal.WalOptions(preallocate_bytes=0)) as log:
            frames = EntryFrameCodec.of(CLUSTER).encode(log.next_sequence, 1, kind, [payload])
            log.append_frames(frames.buffer, frames.ends)
            log.sync()

    return change


ON_DISK = {
    "log segment": (lambda directory: patch(max((directory / "wal").glob("*.wal")), 4, U16), "version is 99"),
    "entry frame": (entry(NEWER, b""), "entry kind 99"),
    "system entry": (entry(EntryKind.SYSTEM, bytes([NEWER])), "system entry type 99"),
    "commands": (entry(EntryKind.SYSTEM, b"\4" + U16), "cluster version 99"),
    "hard state": (hard_state(4), "hard_state: format 99"),
    "cluster version of the directory": (hard_state(6), "cluster version 99"),
    "snapshot file": (snapshot_header(4), "snapshot format 99"),
    "snapshot file of another layout": (
        lambda d: newest_snapshot(d).write_bytes(b"RSNP" + U16 + bytes(99)),
        "format 99",
    ),
    "cluster version of a snapshot": (snapshot_header(6), "cluster version 99"),
    "sessions": (snapshot_body(b"RSES\1\0", b"RSES" + U16), "session table format 99"),
    "key-value snapshot": (snapshot_body(b"RKV2", b"RKV9"), "key-value snapshot format 9"),
    "object snapshot": (snapshot_body(b"\xa6format\3", b"\xa6format" + bytes([NEWER])), "object snapshot format 99"),
}


@pytest.mark.parametrize("name", ON_DISK)
async def test_a_node_refuses_a_newer_format_and_changes_nothing(name, tmp_path):
    change, named = ON_DISK[name]
    make = Counter if name == "object snapshot" else KeyValueStore
    await write(tmp_path / "n1", make)
    change(tmp_path / "n1")
    before = files_in(tmp_path)

    with pytest.raises(ReplogError, match=f"{named}.*newer.*upgrade replog") as caught:
        await Node(CLUSTER, config_of(tmp_path / "n1"), make()).start()

    assert isinstance(caught.value, wal.WalCorrupt if name == "log segment" else FormatUnknown)
    assert files_in(tmp_path) == before


@pytest.mark.parametrize("name", ["snapshot file", "cluster version of a snapshot"])
async def test_a_newer_snapshot_is_not_imported(name, tmp_path):
    await write(tmp_path / "n1", KeyValueStore)
    ON_DISK[name][0](tmp_path / "n1")
    storage = DiskStorage.open_for(CLUSTER, config_of(tmp_path / "new"))
    before = files_in(tmp_path)

    with pytest.raises(FormatUnknown, match="newer"):
        storage.import_snapshot(str(newest_snapshot(tmp_path / "n1")))

    assert files_in(tmp_path) == before
    storage.close()


@pytest.mark.parametrize("name", ["entry frame", "hard state", "snapshot file"])
async def test_a_newer_directory_is_not_recovered(name, tmp_path):
    await write(tmp_path / "n1", KeyValueStore)
    ON_DISK[name][0](tmp_path / "n1")

    with pytest.raises(FormatUnknown, match="newer"):
        plan_lost_quorum_recovery(str(tmp_path / "n1"))


async def test_a_flipped_bit_in_the_versions_of_a_snapshot_is_corruption(tmp_path):
    await write(tmp_path / "n1", KeyValueStore)
    intact = newest_snapshot(tmp_path / "n1").read_bytes()
    for bit in range(32, 64):
        data = bytearray(intact)
        data[bit // 8] ^= 1 << bit % 8
        with pytest.raises(SnapshotCorrupt):
            decode_header(bytes(data), "")


def test_a_peer_that_speaks_only_newer_versions_is_refused_by_name():
    identity = FakeHandshake(node_id="a", cluster_id="c", fingerprint="")

    refused = identity.validate_hello(raft_pb2.Hello(source="b", version=NEWER, oldest_version=NEWER))

    assert re.match(r"version: found '99', expected '\d'; .*upgrade", describe(refused))


async def test_a_newer_status_is_refused_by_name(tmp_path, monkeypatch):
    monkeypatch.setattr(NodeStatus, "to_json", lambda _: json.dumps({"status_format": NEWER}))
    async with Node(CLUSTER, config_of(tmp_path), KeyValueStore()) as node, AdminClient(node.bound_address) as admin:
        with pytest.raises(MalformedMessage, match=r"status format 99 is newer.*upgrade"):
            await admin.status()


async def test_an_unknown_key_value_command_is_refused_with_the_version(tmp_path):
    async with Node(CLUSTER, config_of(tmp_path), KeyValueStore()) as node:
        await until(lambda: node.status().cluster_version == NEWEST_VERSION)
        for result in await node.propose_many([bytes([NEWER]), b"\2\x91" + bytes([NEWER])]):
            assert f"newer than cluster version {NEWEST_VERSION}, upgrade" in result.message
