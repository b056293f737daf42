"""The conformance tests for implementations of `replog.storage.interface.Storage`.

Subclass `StorageSuite`, define how a storage is opened, and let pytest collect the class::

    class TestMyStorage(StorageSuite):
        def place(self) -> StoragePlace:
            return MyPlace()

Segments are small, so that a few entries fill several.
"""

from __future__ import annotations

import zlib
from dataclasses import replace

from replog.codec import encode_membership
from replog.errors import DirectoryLocked, IdentityMismatch, SnapshotDamaged, StorageError
from replog.storage.interface import Write
from replog.testing.disks.received_snapshot_suite import ReceivedSnapshotSuite
from replog.testing.disks.storage_samples import (
    CLUSTER,
    CODEC,
    NODE,
    VOTERS,
    BodyWriter,
    append,
    expected,
    frames_of,
    payload_of,
    read_all,
    refused,
)
from replog.types import EntryKind, HardState, SnapshotMeta


class StorageSuite(ReceivedSnapshotSuite):
    """The conformance tests. Each one calls `place` for a fresh location."""

    # --- Process runs

    def test_a_new_storage_is_empty_and_has_an_incarnation(self) -> None:
        storage = self.place().open(CLUSTER, NODE)

        found = storage.recovered
        assert (found.hard_state, found.snapshot, found.first_index, found.last_index) == (HardState(), None, 1, 0)
        assert (found.terms, found.memberships, found.maybe_promised) == ((), (), 0)
        assert found.incarnation > 0
        assert (storage.first_index, storage.last_index, storage.newest_snapshot()) == (1, 0, None)

    def test_the_incarnation_stays_with_the_disk(self) -> None:
        place, storage = self.opened()

        assert self.again(place, storage).recovered.incarnation == storage.recovered.incarnation

    def test_the_highest_epoch_that_was_met_is_remembered(self) -> None:
        place, storage = self.opened()
        assert storage.recovered.epoch == 0
        storage.persist(Write(epoch=3))
        storage.persist(Write(epoch=2))

        storage = self.again(place, storage, cleanly=False)

        assert storage.recovered.epoch == 3
        assert self.again(place, storage).recovered.epoch == 3

    def test_two_process_runs_at_once_are_refused(self) -> None:
        place, _ = self.opened()

        refused(DirectoryLocked, place.open, CLUSTER, NODE)

    def test_another_nodes_disk_is_refused(self) -> None:
        place, storage = self.opened()
        storage.close()

        error = refused(IdentityMismatch, place.open, CLUSTER, replace(NODE, node_id="n2"))
        assert "'n1'" in str(error)
        assert "'n2'" in str(error)
        error = refused(IdentityMismatch, place.open, replace(CLUSTER, cluster_id="other"), NODE)
        assert "'suite'" in str(error)
        place.open(CLUSTER, NODE).close()

    def test_closing_twice_does_nothing(self) -> None:
        place, storage = self.opened()
        storage.close()
        storage.close()

        place.open(CLUSTER, NODE).close()
        storage.close()
        refused(StorageError, storage.persist, Write(hard_state=HardState(term=1)))

    # --- Persisting

    def test_what_was_persisted_is_there_in_the_next_process_run(self) -> None:
        for cleanly in (True, False):
            place, storage = self.opened()
            storage.persist(
                Write(hard_state=HardState(term=3, vote="n2"), frames=(frames_of(1, 5, 1), frames_of(6, 2, 3)))
            )

            storage = self.again(place, storage, cleanly=cleanly)

            found = storage.recovered
            assert found.hard_state == HardState(term=3, vote="n2")
            assert (found.first_index, found.last_index, found.terms) == (1, 7, ((1, 1), (6, 3)))
            assert found.log_bytes == storage.size_bytes > 0
            assert read_all(storage) == [*expected(1, 5, 1), *expected(6, 7, 3)]

    def test_a_vote_alone_is_durable(self) -> None:
        place, storage = self.opened()
        storage.persist(Write(hard_state=HardState(term=9, vote="n1")))
        storage.persist(Write(hard_state=HardState(term=10, vote=None)))

        assert self.again(place, storage, cleanly=False).recovered.hard_state == HardState(term=10, vote=None)

    def test_an_empty_write_changes_nothing(self) -> None:
        _, storage = self.opened()
        append(storage, 1, 3)

        storage.persist(Write())
        storage.persist(Write(frames=(CODEC.encode(4, 1, EntryKind.COMMAND, []),)))

        assert read_all(storage) == expected(1, 3)

    def test_entries_discarded_are_replaced(self) -> None:
        place, storage = self.opened()
        append(storage, 1, 300, 1)

        storage.persist(Write(hard_state=HardState(term=2), discard_from=101, frames=(frames_of(101, 4, 2),)))
        assert read_all(storage) == [*expected(1, 100), *expected(101, 104, 2)]

        storage = self.again(place, storage, cleanly=False)
        assert storage.recovered.terms == ((1, 1), (101, 2))
        storage.persist(Write(discard_from=1))
        assert (storage.first_index, storage.last_index) == (1, 0)
        storage.persist(Write(frames=(frames_of(1, 2, 2),)))
        assert read_all(self.again(place, storage)) == expected(1, 2, 2)

    def test_memberships_in_the_log_are_found(self) -> None:
        place, storage = self.opened()
        one, two = VOTERS, replace(VOTERS, epoch=4)
        storage.persist(
            Write(
                frames=(
                    frames_of(1, 3),
                    CODEC.encode(4, 1, EntryKind.MEMBERSHIP, [encode_membership(one)]),
                    frames_of(5, 400),
                    CODEC.encode(405, 1, EntryKind.MEMBERSHIP, [encode_membership(two)]),
                )
            )
        )

        assert self.again(place, storage).recovered.memberships == ((4, one), (405, two))

    # --- Reading

    def test_reads_are_bounded_and_give_at_least_one(self) -> None:
        _, storage = self.opened()
        append(storage, 1, 200)
        frame = frames_of(1, 1).size_bytes

        assert storage.read_frames(50, 200, 0).count == 1
        assert storage.read_frames(50, 200, 3 * frame + frame // 2).count <= 3
        assert storage.read_frames(7, 7, 10**6).payloads == [payload_of(7)]
        assert storage.read_frames(200, 200, 10**6).payloads == [payload_of(200)]
        for bytes_max in (1, 100, 1000, 10**6):
            assert read_all(storage, bytes_max) == expected(1, 200)

    # --- Compaction

    def test_compaction_keeps_what_is_behind_it(self) -> None:
        place, storage = self.opened()
        append(storage, 1, 500)
        storage.write_snapshot(SnapshotMeta(index=400, term=1, membership=VOTERS), BodyWriter(b"state at 400"))

        first = storage.compact(390)

        assert first == storage.first_index
        assert 1 < first <= 391
        assert read_all(storage) == expected(first, 500)
        storage = self.again(place, storage, cleanly=False)
        assert (storage.recovered.first_index, storage.recovered.last_index) == (first, 500)
        assert storage.recovered.snapshot == storage.newest_snapshot()
        append(storage, 501, 10)
        assert read_all(storage) == expected(first, 510)

    def test_the_older_snapshot_stays_a_way_back(self) -> None:
        _, storage = self.opened()
        append(storage, 1, 500)
        for index in (200, 400):
            storage.write_snapshot(SnapshotMeta(index=index, term=1, membership=VOTERS), BodyWriter(b"state"))

        assert storage.compact(400) <= 201

    # --- Snapshots

    def test_a_snapshot_is_written_and_read_back(self) -> None:
        place, storage = self.opened()
        append(storage, 1, 10)
        body = bytes(range(256)) * 50

        meta = storage.write_snapshot(SnapshotMeta(index=10, term=1, membership=VOTERS), BodyWriter(body))

        assert (
            meta == SnapshotMeta(index=10, term=1, membership=VOTERS, size_bytes=len(body)) == storage.newest_snapshot()
        )
        assert storage.snapshot_checksum(meta) == zlib.crc32(body)
        storage = self.again(place, storage, cleanly=False)
        assert storage.recovered.snapshot == meta
        with storage.open_snapshot(meta) as source:
            assert source.read(7) == body[:7]
            source.seek(100)
            assert source.read() == body[100:]

    def test_an_empty_state_is_a_snapshot_too(self) -> None:
        _, storage = self.opened()
        append(storage, 1, 3)

        meta = storage.write_snapshot(SnapshotMeta(index=3, term=1, membership=VOTERS), BodyWriter(b""))

        assert meta.size_bytes == 0
        with storage.open_snapshot(meta) as source:
            assert source.read() == b""

    def test_the_newest_snapshots_are_retained_and_an_open_one_stays_readable(self) -> None:
        place, storage = self.opened()
        append(storage, 1, 40)
        metas = [storage.write_snapshot(SnapshotMeta(index=10, term=1, membership=VOTERS), BodyWriter(b"at 10"))]
        source = storage.open_snapshot(metas[0])
        metas += [
            storage.write_snapshot(SnapshotMeta(index=index, term=1, membership=VOTERS), BodyWriter(b"at %d" % index))
            for index in (20, 30, 40)
        ]

        assert source.read() == b"at 10"
        source.close()
        refused(SnapshotDamaged, storage.open_snapshot, metas[0])
        refused(SnapshotDamaged, storage.open_snapshot, metas[1])
        storage = self.again(place, storage)
        assert storage.newest_snapshot() == metas[3]
        for meta in metas[2:]:
            with storage.open_snapshot(meta) as kept:
                assert kept.read() == b"at %d" % meta.index
