"""A large value is not copied on its way to the file."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from replog.config import ClusterConfig, NodeConfig
from replog.filesystem import Bytes
from replog.storage.changes import LogWrite
from replog.storage.data_directory import DiskStorage
from replog.storage.entry_frames import EntryFrameCodec
from replog.testing.disks.memory_files import MemoryFile, MemoryFileSystem
from replog.types import EntryFrames, EntryKind, HardState

CLUSTER = ClusterConfig()
CONFIG = NodeConfig(node_id="n1", data_dir="data", preallocate=False)


@pytest.fixture
def written(monkeypatch: pytest.MonkeyPatch) -> list[Bytes]:
    """What is written to files, as the objects that are handed over."""
    seen: list[Bytes] = []
    pwrite = MemoryFile.pwrite

    def noted(self: MemoryFile, data: Bytes, offset: int, /) -> int:
        seen.append(data)
        return pwrite(self, data, offset)

    monkeypatch.setattr(MemoryFile, "pwrite", noted)
    return seen


def batches(*sizes: int) -> list[EntryFrames]:
    codec = EntryFrameCodec.of(CLUSTER)
    return [codec.encode(index, 1, EntryKind.COMMAND, [b"v" * size]) for index, size in enumerate(sizes, 1)]


def test_large_batches_are_written_as_they_are_and_small_ones_joined(written: list[Bytes]) -> None:
    frames = batches(10, 20, 1_000_000, 2_000_000, 30, 40, 50)
    storage = DiskStorage.open_for(CLUSTER, CONFIG, filesystem=MemoryFileSystem())
    written.clear()

    storage.persist(LogWrite(frames=frames))

    assert [len(data) for data in written] == [
        sum(one.size_bytes for one in part) for part in (frames[:2], frames[2:3], frames[3:4], frames[4:])
    ]
    assert written[1] is frames[2].buffer
    assert written[2] is frames[3].buffer
    found = [payload for index in range(1, 8) for payload in storage.read_frames(index, index, 1 << 22).payloads]
    assert found == [payload for batch in frames for payload in batch.payloads]
    storage.close()


@pytest.mark.parametrize("preallocate", [True, False])
def test_zeros_go_ahead_of_medium_batches_once_and_only_into_reserved_blocks(
    written: list[Bytes], preallocate: bool
) -> None:
    files, frames = MemoryFileSystem(), batches(*[5_000] * 100)
    config = NodeConfig(node_id="n1", data_dir="data", preallocate=preallocate, segment_bytes_max=300_000)
    storage = DiskStorage.open_for(CLUSTER, config, filesystem=files)
    written.clear()

    for batch in frames:
        storage.persist(LogWrite(hard_state=HardState(term=1), frames=[batch]))
    storage.close()

    zeros = sum(len(data) for data in written if not any(data))
    assert 400_000 < zeros < 600_000 if preallocate else zeros == 0
    storage = DiskStorage.open_for(CLUSTER, config, filesystem=files)
    assert [storage.read_frames(index, index, 0).buffer for index in range(1, 101)] == [one.buffer for one in frames]
    assert not storage.repairs
    storage.close()


@pytest.mark.skipif(not hasattr(os, "posix_fadvise"), reason="this system takes no such hint")
@pytest.mark.parametrize(("will_be_read", "expected"), [(False, [1 << 20, 2 << 20]), (True, [])])
def test_the_system_gets_the_memory_of_each_mib_back_unless_it_will_be_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, will_be_read: bool, expected: list[int]
) -> None:
    storage = DiskStorage.open_for(CLUSTER, NodeConfig(node_id="n1", data_dir=str(tmp_path / "n1"), preallocate=False))
    released: list[int] = []
    monkeypatch.setattr(os, "posix_fadvise", lambda _file, _offset, length, _advice: released.append(length))
    for frames in batches(*[600_000] * 4):
        storage.persist(LogWrite(frames=[frames], will_be_read=will_be_read))
    storage.close()
    assert released == expected
