"""Writing a restored data directory: what it holds, and what a crash leaves."""

from __future__ import annotations

from dataclasses import replace

import pytest

from replog.errors import BackupCorrupt, ConfigError, DirectoryLocked, StorageError
from replog.storage.changes import LogWrite
from replog.storage.codec import encode_membership
from replog.storage.data_directory import DiskStorage
from replog.storage.outcomes import Mark, OutcomesFile
from replog.storage.restore import LastEntry, new_membership, restore_directory
from replog.testing.disks.memory_files import MemoryFileSystem
from replog.types import EntryKind, HardState, Numbers, SnapshotMeta
from tests.machinery.disks.enumerator import enumerate_crashes
from tests.machinery.disks.storage_samples import CLUSTER, CODEC, NODE, VOTERS, BodyWriter, append, frames_of

NEW = replace(CLUSTER, initial_members={"n1": "new1:1", "x": "new2:1"})
TARGET = replace(NODE, data_dir="data")
SNAPSHOT = SnapshotMeta(index=100, term=1, membership=VOTERS)
LAST = LastEntry(index=108, term=2, time=50, membership=VOTERS)
ENTRIES = [
    CODEC.decode(
        frames_of(101, 3).buffer
        + CODEC.encode(104, 2, EntryKind.MEMBERSHIP, [encode_membership(VOTERS)]).buffer
        + CODEC.encode(105, 2, EntryKind.COMMAND, [b"a", b"bb"], 50, Numbers(2**63, 7)).buffer
        + CODEC.encode(107, 2, EntryKind.COMMAND, [b"c", b"d"], 50, Numbers(2**63 + 1, 1000)).buffer,
        101,
    )
]
MARKS = [Mark(106, 2, 50, b"tally", 1, {1: 2}), Mark(108, 2, 50, b"tally")]


def restore(files, cluster=NEW, entries=ENTRIES, **options):
    restore_directory(cluster, TARGET, LAST, SNAPSHOT, BodyWriter(b"state"), entries, fs=files, **options)


def opened(files, cluster=NEW):
    return DiskStorage.open("data", cluster, TARGET, files, prepare_segments=False)


def used_directory():
    files = MemoryFileSystem({"data/audit.log": b"kept"}, ["data"])
    storage = opened(files)
    storage.persist(LogWrite(hard_state=HardState(term=1)))
    append(storage, 1, 120, batch=60)
    storage.write_snapshot(SNAPSHOT, BodyWriter(b"old"))
    storage.close()
    return files


def state_of(files):
    storage = opened(files)
    with storage.open_snapshot(storage.newest_snapshot()) as body:
        found = body.read(), storage.first_index, storage.last_index
    storage.close()
    return found


OLD, RESTORED = (b"old", 1, 120), (b"state", 101, 112)


def test_the_entries_keep_their_sessions_in_another_encoding_and_name_only_new_members():
    files, cluster = MemoryFileSystem(), replace(NEW, length_encoding="uvarint", checksum_type="crc64")

    restore(files, cluster)

    storage = opened(files, cluster)
    found = storage.read_frames(101, 108, 1 << 20)
    assert (found.terms, found.origins, found.kinds) == (ENTRIES[0].terms, ENTRIES[0].origins, ENTRIES[0].kinds)
    assert found.payloads[4:] == [b"a", b"bb", b"c", b"d"]
    assert storage.recovered.cluster_version == 4
    assert not any(b"h1:1" in content or b"h2:1" in content for content in files.files().values())


def test_the_origin_depends_on_the_old_cluster_the_point_and_the_new_members():
    others = [
        replace(LAST, index=107),
        replace(LAST, membership=replace(VOTERS, members={})),
        replace(LAST, digest="x"),
    ]
    origins = [new_membership(NEW, last).origin for last in (LAST, *others)]
    origins.append(new_membership(replace(NEW, initial_members={"n1": "new1:1"}), LAST).origin)

    assert len(set(origins)) == 5


def test_existing_data_is_replaced_only_by_force_and_never_under_a_running_node():
    files = used_directory()
    before = files.files()

    with pytest.raises(ConfigError, match="--force"):
        restore(files)
    assert files.files() == before
    running = opened(files)
    with pytest.raises(DirectoryLocked):
        restore(files, force=True)
    running.close()

    for name in ("applied", "addresses", "suspects"):
        files.create(f"data/{name}").close()
    restore(files, force=True)
    assert not {"data/applied", "data/addresses", "data/suspects"} & files.files().keys()
    assert state_of(files) == RESTORED
    assert files.files()["data/audit.log"] == b"kept"


def test_of_more_marks_than_fit_the_last_one_and_the_last_digest_are_kept():
    files = MemoryFileSystem()
    marks = [Mark(index, 2, 50, b"tally", 0, {1: index} if index < 300 else {}) for index in range(1, 1000)]

    restore(files, outcomes=marks)

    kept = OutcomesFile(files, "data").load()
    assert marks[298] in kept
    assert marks[-1] in kept


def test_a_source_that_fails_midway_changes_nothing():
    def entries():
        yield from ENTRIES
        raise BackupCorrupt("checksum mismatch")

    files = used_directory()
    before = files.files()

    with pytest.raises(BackupCorrupt):
        restore(files, entries=entries(), force=True)

    assert files.files() == before


@pytest.mark.long
@pytest.mark.parametrize("has_data", [False, True])
def test_a_crash_leaves_the_old_data_or_the_new_and_never_an_empty_node(has_data):
    outcomes = set()

    def run(files, mark):
        restore(files, force=True, outcomes=MARKS)
        mark("done")

    def check(image, marks):
        files = image.open()
        if not has_data and not any(path.startswith(("data/restore", "data/hard_state")) for path in image.files):
            assert not marks
            return True  # it had not begun
        try:
            outcome = state_of(files)
        except StorageError as error:
            outcome = "interrupted" if "run it again" in str(error) else None
        if not image.possible and outcome is None:
            return False
        assert outcome in ([RESTORED] if marks else [RESTORED, OLD if has_data else "interrupted"])
        assert not any(".restoring" in path for path in files.files())
        if outcome == RESTORED and image.possible:
            assert OutcomesFile(files, "data").load() == MARKS
        outcomes.add(outcome)
        if outcome == "interrupted" and image.at % 8 == 0:
            restore(files)
            assert state_of(files) == RESTORED
        return True

    enumerate_crashes(run, check, base=used_directory() if has_data else MemoryFileSystem(directories=["data"]))

    assert len(outcomes) == 2
