"""A data directory that is damaged, or lacks a part, is refused by name and left as it is."""

from __future__ import annotations

import errno
import zlib
from dataclasses import replace
from pathlib import Path

import pytest

from cluster.chaos.faulty_files import Fault, FaultyFileSystem
from replog import wal
from replog.cli.main import run
from replog.config import NodeConfig
from replog.errors import (
    CommittedEntriesLost,
    FormatUnknown,
    HardStateCorrupt,
    StorageError,
    StorageFailed,
    WalCorrupt,
)
from replog.storage import hard_state
from replog.storage.changes import LogWrite, Notes
from replog.storage.data_directory import DiskStorage
from replog.storage.opening import wal_options
from replog.testing.disks.memory_files import MemoryFileSystem
from replog.types import EntryKind, HardState, SnapshotMeta
from tests.machinery.disks.storage_samples import (
    CLUSTER,
    CODEC,
    NODE,
    VOTERS,
    BodyWriter,
    append,
    expected,
    frames_of,
    read_all,
)
from tests.machinery.disks.storage_script import StorageScript, body_of, open_storage
from tests.unit.storage.support import changed, nothing, refused_unchanged, segments, used


@pytest.mark.long
def test_a_torn_hard_state_is_refused_at_every_byte() -> None:
    files = used()
    good = files.files()["data/hard_state"]

    for position in range(len(good)):
        flipped = bytearray(good)
        flipped[position] ^= 0x10
        refused_unchanged(HardStateCorrupt, changed(files, "data/hard_state", bytes(flipped)))
        refused_unchanged(HardStateCorrupt, changed(files, "data/hard_state", good[:position]))


def test_a_missing_hard_state_beside_a_used_log_or_snapshots_is_refused() -> None:
    message = refused_unchanged(HardStateCorrupt, changed(used(), "data/hard_state", None))
    assert "missing" in message

    files = used(snapshots=(100,))
    for path in segments(files):
        files = changed(files, path, None)
    assert "snapshots" in refused_unchanged(HardStateCorrupt, changed(files, "data/hard_state", None))


def test_a_hard_state_older_than_the_log_is_refused() -> None:
    files = MemoryFileSystem(directories=["data"])
    script = StorageScript(files, nothing)
    script.elect(1)
    old = files.files()["data/hard_state"]
    script.elect(5)
    script.append(10, 5)
    script.storage.close()
    files = MemoryFileSystem(files.files(), files.directories)

    assert "term is 1" in refused_unchanged(HardStateCorrupt, changed(files, "data/hard_state", old))


def test_an_interrupted_creation_is_done_again() -> None:
    files = MemoryFileSystem(directories=["data"])
    open_storage(files).close()
    files = changed(MemoryFileSystem(files.files(), files.directories), "data/hard_state", None)

    storage = open_storage(files)

    assert (storage.first_index, storage.last_index) == (1, 0)


def test_a_missing_segment_is_refused_wherever_it_was() -> None:
    files = used()
    paths = segments(files)
    assert len(paths) >= 4

    for path in paths:
        refused_unchanged(StorageError, changed(files, path, None))
    refused_unchanged(CommittedEntriesLost, changed(files, paths[-1], None))
    refused_unchanged(CommittedEntriesLost, changed(files, paths[0], None))


def test_the_last_segment_is_missed_after_a_crash_too() -> None:
    files = changed(used(cleanly=False), "data/extent", None)

    message = refused_unchanged(CommittedEntriesLost, changed(files, segments(files)[-1], None))

    assert "hard_state" in message


def test_a_whole_missing_log_is_refused() -> None:
    files = used()
    for path in segments(files):
        files = changed(files, path, None)

    assert "no log" in refused_unchanged(CommittedEntriesLost, files)


def test_a_log_that_lacks_what_was_durable_at_a_clean_close_is_refused() -> None:
    files = used()
    last = segments(files)[-1]
    content = files.files()[last]

    for length in (len(content) - 1, len(content) - 70, 16, 5, 0):
        refused_unchanged(StorageError, changed(files, last, content[:length]))


def test_a_log_without_the_entries_that_no_snapshot_covers_is_refused() -> None:
    files = used(snapshots=(200,), compact=200)
    snapshot = "data/snapshots/00000000000000000200-1.snap"

    assert "no snapshot" in refused_unchanged(CommittedEntriesLost, changed(files, snapshot, None))


def test_a_gap_between_snapshot_and_log_is_refused() -> None:
    files = used(snapshots=(200,), compact=200)
    older = used(snapshots=(50,)).files()["data/snapshots/00000000000000000050-1.snap"]
    contents = {path: content for path, content in files.files().items() if not path.endswith(".snap")}
    contents["data/snapshots/00000000000000000050-1.snap"] = older

    assert "newest snapshot ends at 50" in refused_unchanged(
        CommittedEntriesLost, MemoryFileSystem(contents, files.directories)
    )


def test_a_term_that_descends_from_one_segment_to_the_next_is_damage() -> None:
    files = used(entries=0)
    stored = hard_state.load(files, "data")
    hard_state.store(files, "data", replace(stored, hard_state=HardState(term=2)))
    options = wal_options(CLUSTER, NODE, prepare_next=False)
    with wal.open("data/wal", options, fs=files) as log:
        while log.segment_count < 2:
            entry = frames_of(log.next_sequence, 1, 2)
            log.append_frames(entry.buffer, entry.ends)
        log.truncate_behind(log.segments()[-1].first_sequence - 1)
        entry = frames_of(log.next_sequence, 1, 1)
        log.append_frames(entry.buffer, entry.ends)
        assert log.segments()[-1].first_sequence == log.last_sequence

    with pytest.raises(WalCorrupt, match="has term 1, but the previous entry has term 2"):
        open_storage(files)


def test_a_log_that_ends_before_the_snapshot_is_refused() -> None:
    files = changed(used(snapshots=(290,), cleanly=False), "data/extent", None)
    paths = segments(files)
    for path in paths[2:]:
        files = changed(files, path, None)

    assert "before the snapshot" in refused_unchanged(CommittedEntriesLost, files)


@pytest.mark.parametrize(
    ("entry", "reason"),
    [
        (CODEC.encode(12, 1, EntryKind.COMMAND, [b"x"]), "found entry 12, expected entry 11"),
        (CODEC.encode(11, 0, EntryKind.COMMAND, [b"x"]), "term 0"),
        (CODEC.encode(11, 1, EntryKind.MEMBERSHIP, [b"no json"]), "membership"),
    ],
)
def test_a_well_framed_entry_that_does_not_belong_is_damage(entry: object, reason: str) -> None:
    files = used(entries=10)
    path = segments(files)[-1]
    assert isinstance(entry, type(frames_of(1, 1)))

    with pytest.raises(WalCorrupt, match=reason) as caught:
        open_storage(changed(files, path, files.files()[path] + entry.buffer))
    assert caught.value.segment == path


def test_a_snapshot_and_a_log_that_contradict_each_other_are_refused() -> None:
    files = used(snapshots=(100,))
    other = MemoryFileSystem(directories=["data"])
    script = StorageScript(other, nothing)
    script.elect(2)
    script.append(100, 2)
    script.snapshot(100, 2)
    contents = {
        **files.files(),
        "data/snapshots/00000000000000000100-2.snap": other.files()["data/snapshots/00000000000000000100-2.snap"],
    }
    stored = hard_state.load(files, "data")
    merged = MemoryFileSystem(contents, files.directories)
    hard_state.store(merged, "data", replace(stored, hard_state=HardState(term=2)))

    assert "has term" in refused_unchanged(CommittedEntriesLost, merged)


def torn(files: MemoryFileSystem, *, hole: tuple[int, int] | None, keep: int | None = None) -> MemoryFileSystem:
    """The last segment with zeros in it, or cut."""
    path = segments(files)[-1]
    content = bytearray(files.files()[path])
    if hole is not None:
        content[hole[0] : hole[1]] = bytes(hole[1] - hole[0])
    return changed(files, path, bytes(content[:keep]))


def test_entries_behind_a_lost_sector_may_have_been_promised() -> None:
    files = used(entries=70, cleanly=False)
    last_in_segment = open_storage(MemoryFileSystem(files.files(), files.directories)).last_index
    files = torn(files, hole=(1024, 1536))

    storage = open_storage(files)

    found = storage.recovered
    assert found.last_index < last_in_segment
    assert found.maybe_promised == last_in_segment
    # It stays until the log is there again, over any number of runs.
    storage.close()
    storage = open_storage(files)
    assert storage.recovered.maybe_promised == last_in_segment
    append(storage, storage.last_index + 1, last_in_segment - storage.last_index - 1)
    assert storage.hard_state.maybe_promised == last_in_segment
    append(storage, last_in_segment, 1)
    storage.close()
    assert open_storage(files).recovered.maybe_promised == 0


def test_a_prefix_of_a_write_promises_nothing() -> None:
    files = used(entries=60, cleanly=False)
    path = segments(files)[-1]
    size = len(files.files()[path])

    for cut in (size - 1, size - 30, size - 200):
        storage = open_storage(torn(files, hole=None, keep=cut))
        assert storage.recovered.maybe_promised == 0
        assert storage.recovered.last_index < 60
    storage = open_storage(torn(files, hole=(size - 150, size)))
    assert storage.recovered.maybe_promised == 0


NEWEST = "data/snapshots/00000000000000000200-1.snap"


def damages(content: bytes) -> list[bytes]:
    """One in each region of the file."""
    found = [content[: len(content) // 2], content + b"x", b"", content[:20], bytes(len(content))]
    for position in (0, 4, 6, 8, 16, 24, 32, 36, 45, 60, len(content) - 1, len(content) // 2):
        damaged = bytearray(content)
        damaged[position] ^= 0x01
        found.append(bytes(damaged))
    return found


def test_a_damaged_snapshot_is_put_aside_and_the_one_before_it_is_used() -> None:
    files = used(snapshots=(100, 200), compact=200)

    for damaged in damages(files.files()[NEWEST]):
        place = changed(files, NEWEST, damaged)
        storage = open_storage(place)

        found = storage.recovered
        assert found.snapshot is not None
        assert found.snapshot.index == 100
        assert found.first_index <= 101
        assert [repair.kind for repair in storage.repairs] == ["snapshot_damaged"]
        assert f"renamed to {NEWEST}.damaged" in storage.repairs[0].text
        with storage.open_snapshot(found.snapshot) as body:
            assert body.read() == body_of(100)
        assert place.files()[NEWEST + ".damaged"] == damaged
        assert NEWEST not in place.files()
        storage.close()
        assert open_storage(place).repairs == ()


def test_a_damaged_only_snapshot_of_a_compacted_log_is_refused() -> None:
    files = used(snapshots=(200,), compact=200)

    for damaged in damages(files.files()[NEWEST]):
        with pytest.raises(CommittedEntriesLost, match=r"no snapshot covers.*snap"):
            open_storage(changed(files, NEWEST, damaged))


def test_a_damaged_only_snapshot_of_a_whole_log_is_replayed_over() -> None:
    files = used(snapshots=(200,))

    storage = open_storage(changed(files, NEWEST, b"rubbish"))

    assert storage.recovered.snapshot is None
    assert read_all(storage) == expected(1, 300)


def test_a_hard_state_of_another_version_is_not_called_damaged() -> None:
    files = MemoryFileSystem(directories=["data"])
    open_storage(files).close()
    data = bytearray(files.files()["data/hard_state"])
    data[4:6] = (1).to_bytes(2, "little")
    data[-4:] = zlib.crc32(data[:-4]).to_bytes(4, "little")

    reads = f"written in format 1, this replog reads {hard_state.VERSION}; it is intact"
    with pytest.raises(FormatUnknown, match=reads):
        hard_state.decode(bytes(data), "data/hard_state")


def test_a_log_that_the_disk_cannot_read_has_a_way_back_too() -> None:
    files = used()
    failing = FaultyFileSystem(files, Fault(kind="pread", number=3, error=errno.EIO, sticky=True))

    with pytest.raises(StorageFailed, match="`replog reset "):
        open_storage(failing)


def test_a_copy_written_over_the_files_in_their_place_is_noticed_once_the_node_has_said_how_far_it_reached(
    tmp_path: Path,
) -> None:
    node = replace(NODE, data_dir=str(tmp_path / "data"))
    storage = DiskStorage.open_for(CLUSTER, node)
    append(storage, 1, 10)
    backup = {path: path.read_bytes() for path in (tmp_path / "data").rglob("*") if path.is_file()}
    append(storage, 11, 10)
    storage.persist(Notes(record_durable_index=True))
    storage.persist(LogWrite(hard_state=HardState(term=9)))
    storage.close()

    for path, content in backup.items():
        if path.name != "hard_state":
            path.write_bytes(content)

    with pytest.raises((CommittedEntriesLost, WalCorrupt)):
        DiskStorage.open_for(CLUSTER, node)


def used_node(tmp_path: Path, *, snapshot: int = 0) -> tuple[NodeConfig, list[Path]]:
    """A stopped node with 200 entries, and its segments."""
    node = replace(NODE, data_dir=str(tmp_path / "data"), segment_bytes_max=4096)
    storage = DiskStorage.open_for(CLUSTER, node)
    storage.persist(LogWrite(hard_state=HardState(term=1)))
    for first in range(1, 200, 10):
        append(storage, first, 10)
    if snapshot:
        storage.write_snapshot(SnapshotMeta(index=snapshot, term=1, membership=VOTERS), BodyWriter(b"state"))
    storage.close()
    return node, sorted((tmp_path / "data" / "wal").glob("*.wal"))


def rot(path: Path) -> None:
    content = bytearray(path.read_bytes())
    content[300] ^= 0xFF
    path.write_bytes(content)


def test_after_a_repair_that_lost_entries_a_node_does_not_start_as_if_nothing_was_missing(tmp_path: Path) -> None:
    node, segments = used_node(tmp_path)
    rot(segments[-2])
    with pytest.raises(WalCorrupt):
        DiskStorage.open_for(CLUSTER, node)

    assert run(["wal", "repair", str(segments[0].parent), "--yes"]) in (0, 1)

    with pytest.raises(CommittedEntriesLost):
        DiskStorage.open_for(CLUSTER, node)


@pytest.mark.parametrize("gone", [False, True])
def test_a_repair_of_damage_that_a_snapshot_covers_loses_no_entry_and_the_node_starts(
    tmp_path: Path, gone: bool
) -> None:
    node, segments = used_node(tmp_path, snapshot=190)
    covered = max(at for at, path in enumerate(segments) if int(path.stem) <= 191)
    assert covered >= 2
    rot(segments[covered - 1])
    if gone:  # as after a crash in the middle of such a repair
        segments[covered - 1].unlink()

    assert run(["wal", "repair", str(segments[0].parent), "--yes"]) == 0

    storage = DiskStorage.open_for(CLUSTER, node)
    assert (storage.first_index, storage.last_index) == (int(segments[covered].stem), 200)
    storage.close()


def test_a_repair_loses_what_no_snapshot_covers_but_keeps_what_one_makes_usable(tmp_path: Path) -> None:
    node, segments = used_node(tmp_path, snapshot=int(used_node(tmp_path / "like it")[1][2].stem))
    rot(segments[0])
    rot(segments[-1])

    assert run(["wal", "repair", str(segments[0].parent), "--yes"]) == 0

    left = sorted(segments[0].parent.glob("*.wal"))
    assert left == segments[1:]
    with pytest.raises(CommittedEntriesLost):
        DiskStorage.open_for(CLUSTER, node)
