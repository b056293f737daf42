"""The migration of a directory under crashes, disk faults and corruption."""

from __future__ import annotations

import errno
import os
import stat
import tracemalloc
from contextlib import closing
from dataclasses import replace

import pytest

from cluster.chaos.faulty_files import Fault, FaultyFileSystem
from replog import ClusterConfig, NodeConfig, wal
from replog.errors import (
    CommittedEntriesLost,
    DiskFull,
    HardStateCorrupt,
    IdentityMismatch,
    StorageError,
    WalCorrupt,
)
from replog.storage import format_1
from replog.storage.data_directory import DiskStorage
from replog.testing.disks.memory_files import MemoryFileSystem
from replog.wal.format import codec_of
from replog.wal.format.header import HEADER_BYTES, Header, encode_header
from tests.compat.format_1 import CLUSTER_ID, copy, files_of
from tests.machinery.disks.enumerator import CrashFault, enumerate_crashes
from tests.machinery.mutants.planting import Edit, Mutant, planted

CLUSTER = ClusterConfig(cluster_id=CLUSTER_ID)
NODE = NodeConfig(node_id="n1", data_dir="data", segment_bytes_max=4096)
HARD_STATE = "data/hard_state"
ENCODING = (wal.LengthEncoding.UINT32, wal.ChecksumType.CRC32)


def open_storage(fs, node=NODE):
    return DiskStorage.open("data", CLUSTER, node, fs, draw_run_key=lambda: 1, prepare_segments=False)


def contents(fs):
    """All that a node gets from the directory."""
    with closing(open_storage(fs)) as storage:
        found, entries, index = storage.recovered, [], storage.first_index
        while index <= storage.last_index:
            frames = storage.read_frames(index, storage.last_index, 1 << 20)
            entries += frames.payloads
            index += frames.count
        bodies = []
        for meta in storage.snapshots():
            with storage.open_snapshot(meta) as body:
                bodies.append((meta, body.read()))
        return found.hard_state, found.incarnation, found.terms, found.memberships, entries, bodies


def stored_files(fs):
    return {path: content for path, content in fs.files().items() if path != "data/lock"}


def names(files, part):
    return sorted(path for path in files if path.startswith(f"data/{part}/"))


def with_hard_state(files, **changes):
    stored = format_1.load_hard_state(MemoryFileSystem(files), "data")
    return {**files, HARD_STATE: format_1.encode_hard_state(replace(stored, **changes))}


def old_frames(first, count, *, term=3, kind=1, size=20):
    datas = [
        b"%b%b%c%b" % (term.to_bytes(8, "little"), index.to_bytes(8, "little"), kind, b"x" * size)
        for index in range(first, first + count)
    ]
    return codec_of(*ENCODING, 1 << 20).encode_frames(datas)[0]


def with_tail(files, tail):
    last = names(files, "wal")[-1]
    return {**files, last: files[last] + tail}


def with_flipped_byte(files, path, offset):
    content = bytearray(files[path])
    content[offset] ^= 0x10
    return {**files, path: bytes(content)}


def without(files, *paths):
    return {path: content for path, content in files.items() if path not in paths}


N1 = files_of("kv/n1")
SEGMENTS, SNAPSHOTS = names(N1, "wal"), names(N1, "snapshots")
SNAPSHOT_INDEX = int(SNAPSHOTS[-1].rpartition("/")[2][:20])
LAST = max(index for index, _ in wal.Reader("data/wal", fs=MemoryFileSystem(N1)))
SMALL = {**files_of("counter"), "data/snapshots/00000000000000000099-3.part": b"partly received"}


# -- crashes --


def crash_everywhere(old, *, start=None, **options):
    expected = contents(MemoryFileSystem(old))

    def check(image, marks):
        version = image.files[HARD_STATE][4:6]
        if version == b"\x01\x00":
            assert {path: image.files.get(path) for path in old} == old, "the old release could not open it"
        elif version == b"\x01\x80":
            assert set(old.values()) <= set(image.files.values()), "an original is gone before the end"
        fs = image.open()
        assert contents(fs) == expected
        assert [path for path in fs.files() if path.endswith(("migrated", ".format-1", ".part"))] == []
        return True

    return enumerate_crashes(
        lambda fs, _: open_storage(fs).close(), check, base=MemoryFileSystem(start or old), **options
    )


@pytest.mark.long
def test_every_crash_of_a_migration_is_resumed():
    assert crash_everywhere(SMALL).opened > 100


@pytest.mark.long
def test_every_crash_of_a_migration_with_several_segments_and_snapshots_is_resumed():
    assert crash_everywhere(with_tail(N1, old_frames(LAST + 1, 1)[:-9]), random_per_prefix=10).opened > 500


@pytest.mark.long
def test_every_crash_of_a_resumed_migration_is_resumed():
    counting = FaultyFileSystem(MemoryFileSystem(SMALL))
    open_storage(counting).close()

    for number in range(counting.calls["rename"] - 2):  # the last two store the hard state of a run
        fs = MemoryFileSystem(SMALL)
        with pytest.raises(StorageError):
            open_storage(FaultyFileSystem(fs, Fault(kind="rename", number=number)))
        assert crash_everywhere(SMALL, start=fs.files()).opened


@pytest.mark.parametrize(
    ("function", "old", "new"),
    [
        ("_fill", "file.sync()", "pass"),
        ("_stage", "fs.sync_dir(parent)", "pass"),
        ("resume", "fs.sync_dir(directory)", "pass"),
        ("resume", "if fs.exists(join(directory, _OLD_HARD_STATE)):", "if False:"),
        ("_retire_originals", "fs.sync_dir(parent)", "pass"),
        ("_retire_originals", "fs.sync_dir(directory)", "pass"),
        ("_install_staged", "fs.sync_dir(parent)", "pass"),
        ("remove_originals", "fs.sync_dir(parent)", "pass"),
    ],
)
@pytest.mark.long
def test_the_crashes_find_a_missing_step(function, old, new):
    edit = Edit("replog.storage.migration", function, old, new)

    with planted(Mutant(name=function, breaks="a step is missing", edits=(edit,), kills=())), pytest.raises(CrashFault):
        crash_everywhere(SMALL)


# -- a disk that fails --


@pytest.mark.long
@pytest.mark.parametrize("happens", [False, True])
def test_after_any_failed_call_the_next_start_migrates(happens):
    expected, counting = contents(MemoryFileSystem(SMALL)), FaultyFileSystem(MemoryFileSystem(SMALL))
    open_storage(counting).close()

    for kind, count in counting.calls.items():
        for number in range(count if kind != "lock" else 0):
            fs = MemoryFileSystem(SMALL)
            fault = Fault(kind=kind, number=number, error=errno.EACCES, happens=happens)
            try:
                open_storage(FaultyFileSystem(fs, fault)).close()
            except StorageError:
                fs.locks.clear()  # the process ends
            assert contents(fs) == expected, fault


def test_a_full_disk_leaves_the_directory_as_it_was():
    expected, refusals = contents(MemoryFileSystem(SMALL)), []

    for room in range(0, 6000, 97):
        fs = MemoryFileSystem(SMALL)
        try:
            storage = open_storage(FaultyFileSystem(fs, room_bytes=room))
        except DiskFull as error:
            refusals.append(str(error))
            assert stored_files(fs) == SMALL
        else:
            assert storage.last_index == len(expected[4])

    assert 10 < len(refusals) < 60
    assert all("a second copy of the data; nothing was changed" in text for text in refusals)


# -- what the old release may have left --


@pytest.mark.parametrize(
    ("files", "error", "reason"),
    [
        (with_flipped_byte(N1, HARD_STATE, 9), HardStateCorrupt, "checksum"),
        ({**N1, HARD_STATE: N1[HARD_STATE][:30]}, HardStateCorrupt, "file size"),
        (with_flipped_byte(N1, SEGMENTS[0], 100), WalCorrupt, SEGMENTS[0]),
        (with_flipped_byte(N1, SEGMENTS[-1], 40), WalCorrupt, SEGMENTS[-1]),
        (without(N1, SEGMENTS[1]), WalCorrupt, "missing entries"),
        (without(N1, *SEGMENTS), CommittedEntriesLost, "log is missing"),
        (without(N1, *SNAPSHOTS), CommittedEntriesLost, "no snapshot covers"),
        (with_flipped_byte(without(N1, SNAPSHOTS[0]), SNAPSHOTS[1], -1), CommittedEntriesLost, "checksum of the body"),
        (with_hard_state(N1, durable_index=LAST + 1), CommittedEntriesLost, "was durable"),
        (with_tail(N1, old_frames(LAST + 1, 1, term=99)), HardStateCorrupt, "older than the log"),
        (with_tail(N1, old_frames(LAST + 1, 1, term=1)), WalCorrupt, "has term 1"),
        (with_tail(N1, old_frames(LAST + 2, 1)), WalCorrupt, "expected entry"),
        (with_tail(N1, old_frames(LAST + 1, 1, kind=4)), WalCorrupt, "kind 4"),
        (with_tail(N1, old_frames(LAST + 1, 1, kind=3)), WalCorrupt, "not JSON"),
        (files_of("kv/n2"), IdentityMismatch, "n2"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_directory_that_cannot_be_migrated_is_refused_and_unchanged(files, error, reason):
    fs = MemoryFileSystem(files, ["data/wal", "data/snapshots"])

    with pytest.raises(error, match=reason):
        open_storage(fs)

    assert stored_files(fs) == files


@pytest.mark.parametrize(
    "files",
    [
        with_tail(N1, old_frames(LAST + 1, 1)[:-9]),
        with_tail(N1, bytes(5000)),
        {**N1, f"data/wal/{LAST + 1:020d}.wal": bytes(100)},
        {**N1, "data/wal/prepared.wal.tmp": bytes(100), SNAPSHOTS[-1] + ".tmp": b"half"},
        {**N1, f"data/wal/{LAST + 9:020d}.wal.migrated": b"of an attempt before the old release ran again"},
        with_hard_state(N1, installing=(LAST + 50, 3)),
    ],
    ids=["torn", "preallocated", "headerless segment", "temporary files", "earlier attempt", "installation not begun"],
)
def test_what_a_crash_of_the_old_release_left_is_cleared(files):
    fs, clean = MemoryFileSystem(files), MemoryFileSystem(N1)

    assert contents(fs) == contents(clean)
    assert fs.files().keys() == clean.files().keys()


@pytest.mark.parametrize("reset", [False, True], ids=["snapshot renamed", "log being reset"])
def test_an_interrupted_snapshot_installation_is_finished(reset):
    files = {**files_of("kv/n3"), SNAPSHOTS[-1]: N1[SNAPSHOTS[-1]]}
    files = with_hard_state(files, node_id="n1", installing=(SNAPSHOT_INDEX, 3))
    if reset:
        files = without(files, *names(files, "wal"))
        files[f"data/wal/{SNAPSHOT_INDEX + 1:020d}.wal.reset"] = encode_header(Header(*ENCODING, SNAPSHOT_INDEX + 1))

    with closing(open_storage(MemoryFileSystem(files))) as storage:
        assert (storage.recovered.snapshot.index, storage.first_index) == (SNAPSHOT_INDEX, SNAPSHOT_INDEX + 1)
        assert storage.hard_state.installing is None


def test_an_interrupted_reset_of_a_stand_alone_log_is_finished():
    leftovers = {f"data/{77:020d}.wal.reset": encode_header(Header(*ENCODING, 77)), f"data/{40:020d}.wal.tmp": b""}
    fs = MemoryFileSystem({**files_of("wal"), **leftovers})

    with wal.open("data", wal.WalOptions(prepare_next=False), fs=fs) as log:
        assert (log.first_sequence, log.next_sequence) == (77, 77)

    assert fs.list("data") == [f"{77:020d}.wal"]


def test_a_corrupt_snapshot_is_reported_and_the_one_before_it_is_used():
    with closing(open_storage(MemoryFileSystem(with_flipped_byte(N1, SNAPSHOTS[-1], -1)))) as storage:
        assert storage.recovered.snapshot.index < SNAPSHOT_INDEX
        assert storage.last_index == LAST
        assert [repair.kind for repair in storage.repairs] == ["snapshot_damaged"]


def test_entries_behind_a_lost_sector_still_count_as_possibly_acknowledged():
    tail = bytearray(old_frames(LAST + 1, 80, size=0))
    start = -len(N1[SEGMENTS[-1]]) % 512
    tail[start : start + 512] = bytes(512)

    with closing(open_storage(MemoryFileSystem(with_tail(N1, bytes(tail))))) as storage:
        assert storage.last_index < storage.recovered.maybe_promised == LAST + 80


# -- on a real disk --


def test_files_become_private_and_keep_their_owner(tmp_path):
    directory = copy("kv/n1", tmp_path / "n1")
    (directory / "schema.migrated").write_text("the application's")
    owner = (10001, 10002) if os.geteuid() == 0 else (os.geteuid(), os.getegid())
    for path in (directory, *directory.rglob("*")):
        os.chown(path, *owner)
    inodes = [path.stat().st_ino for path in (directory, directory / "wal", directory / "snapshots")]

    with closing(DiskStorage.open(str(directory), CLUSTER, NODE, prepare_segments=False)) as storage:
        assert not storage.hard_state.copied_from

    found = {(each.st_uid, each.st_gid, stat.S_IMODE(each.st_mode)) for each in map(os.stat, directory.glob("*/*"))}
    assert found == {(*owner, 0o600)}
    assert (directory / "schema.migrated").exists()
    assert [path.stat().st_ino for path in (directory, directory / "wal", directory / "snapshots")] == inodes


@pytest.mark.long
def test_memory_does_not_grow_with_the_log(tmp_path):
    directory = copy("kv/n1", tmp_path / "n1")
    with (directory / SEGMENTS[-1].removeprefix("data/")).open("ab") as segment:
        for first in range(LAST + 1, LAST + 3201, 100):
            segment.write(old_frames(first, 100, size=10_000))
        assert segment.tell() > 32_000_000 + HEADER_BYTES

    tracemalloc.start()
    try:
        with closing(DiskStorage.open(str(directory), CLUSTER, NODE, prepare_segments=False)) as storage:
            peak = tracemalloc.get_traced_memory()[1]
            assert storage.last_index == LAST + 3200
    finally:
        tracemalloc.stop()

    assert peak < 16_000_000
