"""The bytes behind the core's ranges: cut once for all followers."""

from __future__ import annotations

import pytest

from replog.config import ClusterConfig, NodeConfig
from replog.raft.messages import AppendEntries, EntryRange
from replog.raft.ready import EntriesToWrite, Ready
from replog.replica.log.entries import Entries
from replog.replica.messages import Message
from replog.storage.data_directory import DiskStorage
from replog.testing.disks.memory_files import MemoryFileSystem
from replog.testing.disks.memory_storage import MemoryDisk, MemoryStorage
from replog.types import EntryKind
from tests.support.bad_memory import flip_bit

CLUSTER = ClusterConfig()
CONFIG = NodeConfig(node_id="n1", data_dir="memory", append_bytes_max=3000)


def append(target: str, entries: EntryRange) -> AppendEntries:
    return AppendEntries(
        source="n1",
        target=target,
        term=1,
        prev_index=entries.first_index - 1,
        prev_term=0,
        committed_index=0,
        entries=entries,
    )


def frames_of(messages: list[Message]) -> list[object]:
    found = []
    for message in messages:
        assert isinstance(message, AppendEntries)
        found.append(message.frames)
    return found


def test_followers_in_step_get_the_same_pieces_of_a_batch_that_was_cut() -> None:
    entries = Entries(CLUSTER, CONFIG, MemoryStorage.open(MemoryDisk(), CLUSTER, CONFIG), 0, is_corrupt=lambda _: False)
    frames = entries.encode(1, 1, EntryKind.COMMAND, [b"v" * 1000] * 10)
    written = EntriesToWrite(first_index=1, last_index=10, terms=((1, 1),), frames=frames)
    assert entries.prepare_write(Ready(entries=(written,)), encode_own=pytest.fail) is not None
    front = EntryRange(first_index=1, last_index=2, terms=((1, 1),), size_bytes=2000)
    other = EntryRange(first_index=2, last_index=3, terms=((2, 1),), size_bytes=2000)

    one, two, three = frames_of(entries.attach([append("n2", front), append("n3", front), append("n4", other)]))

    assert one is two
    assert three is not one


def test_a_range_that_the_core_took_for_small_is_cut_where_it_is_large() -> None:
    """The core knows the size of a batch, and takes its entries for equal.

    Followers refuse more than the limit.
    """
    entries = Entries(CLUSTER, CONFIG, MemoryStorage.open(MemoryDisk(), CLUSTER, CONFIG), 0, is_corrupt=lambda _: False)
    frames = entries.encode(1, 1, EntryKind.COMMAND, [bytes(2500)] * 3 + [b"x" * 10] * 400 + [bytes(9000)])
    written = EntriesToWrite(first_index=1, last_index=404, terms=((1, 1),), frames=frames)
    assert entries.prepare_write(Ready(entries=(written,)), encode_own=pytest.fail) is not None
    whole = EntryRange(first_index=1, last_index=404, terms=((1, 1),), size_bytes=frames.size_bytes)

    sent = [message for message in entries.attach([append("n2", whole)]) if isinstance(message, AppendEntries)]

    assert b"".join(message.frames.buffer for message in sent) == frames.buffer
    assert [message.frames.first_index for message in sent] == [message.prev_index + 1 for message in sent]
    assert all(message.frames.size_bytes <= 3000 or message.frames.count == 1 for message in sent)


def test_when_a_state_is_replaced_its_log_comes_from_the_disk_and_not_from_memory_that_it_shared() -> None:
    config = NodeConfig(node_id="n1", data_dir="data", preallocate=False)
    storage = DiskStorage.open_for(CLUSTER, config, filesystem=MemoryFileSystem())
    entries = Entries(CLUSTER, config, storage, 0, is_corrupt=lambda _: False)
    for first in (1, 3):
        frames = entries.encode(first, 1, EntryKind.COMMAND, [b"%d" % index * 40 for index in (first, first + 1)])
        written = EntriesToWrite(first_index=first, last_index=first + 1, terms=((1, 1),), frames=frames)
        write = entries.prepare_write(Ready(entries=(written,)), encode_own=pytest.fail)
        assert write is not None
        if first == 1:
            storage.persist(write)
    (held,) = entries.fetch(1, 2, 3000)
    flip_bit(held.payloads[0], -1)

    entries.read_again()

    found = [payload for frames in entries.fetch(1, 4, 3000) for payload in frames.payloads]
    assert found == [b"%d" % index * 40 for index in (1, 2, 3, 4)], "and what is not written yet is still there"
