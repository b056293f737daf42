"""The conformance tests for receiving a snapshot from another node."""

from __future__ import annotations

import zlib
from collections.abc import Callable, Sequence
from dataclasses import replace

from replog.errors import MalformedMessage
from replog.storage.interface import Write
from replog.testing.disks.storage_samples import (
    VOTERS,
    BodyWriter,
    StorageTests,
    append,
    expected,
    read_all,
    refused,
    send,
)
from replog.types import HardState, SnapshotMeta


class ReceivedSnapshotSuite(StorageTests):
    """A snapshot arrives in chunks, and then replaces the log before it."""

    def test_a_received_snapshot_replaces_a_log_that_is_behind(self) -> None:
        body = bytes(range(256)) * 3
        meta = SnapshotMeta(index=900, term=4, membership=VOTERS, size_bytes=len(body))
        for entries in (0, 120):
            place, storage = self.opened()
            append(storage, 1, entries)

            assert send(storage, meta, body) == (len(body), True)
            storage.persist(Write(hard_state=HardState(term=4), install=meta))

            for _ in range(2):
                assert (storage.first_index, storage.last_index, storage.newest_snapshot()) == (901, 900, meta)
                with storage.open_snapshot(meta) as source:
                    assert source.read() == body
                storage = self.again(place, storage, cleanly=False)
            append(storage, 901, 20, 4)
            assert read_all(self.again(place, storage)) == expected(901, 920, 4)

    def test_a_received_snapshot_replaces_a_log_that_conflicts(self) -> None:
        place, storage = self.opened()
        append(storage, 1, 200, 1)
        meta = SnapshotMeta(index=150, term=2, membership=VOTERS, size_bytes=5)
        send(storage, meta, b"state")

        storage.persist(Write(hard_state=HardState(term=2), install=meta))

        storage = self.again(place, storage)
        assert (storage.first_index, storage.last_index) == (151, 150)

    def test_a_received_snapshot_keeps_the_log_behind_it(self) -> None:
        place, storage = self.opened()
        append(storage, 1, 200)
        meta = SnapshotMeta(index=150, term=1, membership=VOTERS, size_bytes=5)
        send(storage, meta, b"state")

        storage.persist(Write(install=meta))

        for _ in range(2):
            assert storage.first_index <= 151
            assert storage.last_index == 200
            assert read_all(storage)[-50:] == expected(151, 200)
            assert storage.newest_snapshot() == meta
            storage = self.again(place, storage)

    def test_what_follows_a_received_snapshot_goes_if_it_is_discarded(self) -> None:
        place, storage = self.opened()
        append(storage, 1, 200)
        meta = SnapshotMeta(index=150, term=1, membership=VOTERS, size_bytes=5)
        send(storage, meta, b"state")

        storage.persist(Write(hard_state=HardState(term=2), install=meta, discard_from=151))
        append(storage, 151, 10, 2)

        assert read_all(self.again(place, storage))[-10:] == expected(151, 160, 2)

    def test_a_broken_transfer_is_resumed_where_it_stopped(self) -> None:
        _, storage = self.opened()
        body = bytes(range(250)) * 4
        meta = SnapshotMeta(index=50, term=1, membership=VOTERS, size_bytes=len(body))

        assert send(storage, meta, body, stop=320) == (320, False)
        assert send(storage, meta, body, start=640, stop=700) == (320, False)
        assert send(storage, meta, body, start=0, stop=64) == (320, False)
        assert send(storage, meta, body, start=320) == (len(body), True)
        assert send(storage, meta, body, start=960) == (len(body), True)

    def test_another_snapshot_begins_anew(self) -> None:
        _, storage = self.opened()
        body = bytes(1000)
        old = SnapshotMeta(index=50, term=1, membership=VOTERS, size_bytes=len(body))
        new = replace(old, index=60)
        send(storage, old, body, stop=320)

        assert send(storage, new, body, start=320, stop=330) == (0, False)
        assert send(storage, old, body, start=320, stop=330) == (384, False)
        assert send(storage, new, body) == (len(body), True)
        storage.persist(Write(install=new))
        assert storage.newest_snapshot() == new

    def test_chunks_that_break_a_rule_are_refused_and_change_nothing(self) -> None:
        _, storage = self.opened()
        append(storage, 1, 20)
        storage.write_snapshot(SnapshotMeta(index=20, term=1, membership=VOTERS), BodyWriter(b"own"))
        body = bytes(range(200))
        meta = SnapshotMeta(index=50, term=1, membership=VOTERS, size_bytes=200)
        send(storage, meta, body, stop=128)
        checksum = zlib.crc32(body)

        def chunk(of: SnapshotMeta, offset: int, data: bytes, *, done: bool, wrong: int = 0) -> Callable[[], object]:
            return lambda: storage.receive_chunk(
                of, offset, data, checksum=zlib.crc32(data) ^ wrong, body_checksum=checksum, done=done
            )

        bad: Sequence[tuple[str, Callable[[], object]]] = (
            ("checksum", chunk(meta, 128, body[128:192], done=False, wrong=1)),
            ("empty", chunk(meta, 128, b"", done=False)),
            ("behind the body's end", chunk(meta, 128, bytes(73), done=True)),
            ("last one", chunk(meta, 128, body[128:192], done=True)),
            ("last one", chunk(meta, 128, body[128:200], done=False)),
            ("outside", chunk(meta, 201, b"", done=False)),
            ("outside", chunk(meta, -1, b"x", done=False)),
            ("not newer", chunk(replace(meta, index=20), 0, body[:64], done=False)),
            ("not newer", chunk(replace(meta, index=3), 0, body[:64], done=False)),
            ("out of range", chunk(replace(meta, index=0), 0, body[:64], done=False)),
            ("out of range", chunk(replace(meta, index=2**64), 0, body[:64], done=False)),
            ("out of range", chunk(replace(meta, size_bytes=-5), 0, b"", done=False)),
            ("out of range", chunk(replace(meta, size_bytes=2**64), 0, body[:64], done=False)),
            (
                "out of range",
                lambda: storage.receive_chunk(
                    meta, 0, b"x", checksum=zlib.crc32(b"x"), body_checksum=2**32, done=False
                ),
            ),
        )
        for words, call in bad:
            assert words in str(refused(MalformedMessage, call)), words
        assert send(storage, meta, body, start=128) == (200, True)

    def test_a_body_that_does_not_match_its_checksum_is_refused_and_begins_anew(self) -> None:
        _, storage = self.opened()
        body, other = bytes(200), bytes(199) + b"x"
        meta = SnapshotMeta(index=50, term=1, membership=VOTERS, size_bytes=200)

        first = storage.receive_chunk(
            meta, 0, other, checksum=zlib.crc32(other), body_checksum=zlib.crc32(other), done=True
        )
        assert first == (200, True)
        assert send(storage, meta, body, stop=64) == (64, False)
        refused(
            MalformedMessage,
            storage.receive_chunk,
            meta,
            64,
            other[64:],
            checksum=zlib.crc32(other[64:]),
            body_checksum=zlib.crc32(body),
            done=True,
        )
        assert send(storage, meta, body) == (200, True)
