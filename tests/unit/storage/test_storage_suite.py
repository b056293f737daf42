"""One suite for every storage."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from replog.config import ClusterConfig, NodeConfig
from replog.filesystem import OS_FILE_SYSTEM
from replog.storage.changes import LogWrite
from replog.storage.codec import encode_cluster_version
from replog.storage.data_directory import DiskStorage
from replog.storage.interface import Storage
from replog.storage.opening import claim_copy
from replog.testing.disks.memory_files import MemoryFileSystem
from replog.testing.disks.memory_storage import MemoryDisk, MemoryStorage
from replog.types import EntryKind, HardState
from tests.machinery.disks.storage_samples import CLUSTER, CODEC, NODE, StoragePlace
from tests.machinery.disks.storage_suite import StorageSuite


class DiskPlace:
    """A directory on the real disk."""

    def __init__(self, directory: str) -> None:
        self.directory = directory

    def open(self, cluster: ClusterConfig, node: NodeConfig) -> Storage:
        return DiskStorage.open(self.directory, cluster, node)

    def abandon(self, storage: Storage) -> None:
        """The same bytes elsewhere, as a new process finds them; what is open stays open."""
        copy = self.directory + "+"
        shutil.copytree(self.directory, copy)
        claim_copy(OS_FILE_SYSTEM, copy)
        self.directory = copy


class TestDiskStorage(StorageSuite):
    @pytest.fixture(autouse=True)
    def _directory(self, tmp_path: Path) -> None:
        self.directory = tmp_path
        self.places = 0

    def place(self) -> StoragePlace:
        self.places += 1
        return DiskPlace(str(self.directory / f"data{self.places}"))


class MemoryFilesPlace:
    """A directory on a filesystem in memory."""

    def __init__(self) -> None:
        self.files = MemoryFileSystem()

    def open(self, cluster: ClusterConfig, node: NodeConfig) -> Storage:
        return DiskStorage.open("data", cluster, node, self.files, prepare_segments=False)

    def abandon(self, storage: Storage) -> None:
        self.files = MemoryFileSystem(self.files.files(), self.files.directories)


class TestDiskStorageOverMemoryFiles(StorageSuite):
    def place(self) -> StoragePlace:
        return MemoryFilesPlace()


class MemoryPlace:
    def __init__(self) -> None:
        self.disk = MemoryDisk(incarnation=99)

    def open(self, cluster: ClusterConfig, node: NodeConfig) -> Storage:
        return MemoryStorage.open(self.disk, cluster, node)

    def abandon(self, storage: Storage) -> None:
        self.disk.is_open = False


class TestMemoryStorage(StorageSuite):
    def place(self) -> StoragePlace:
        return MemoryPlace()


@pytest.mark.parametrize("make_place", [MemoryFilesPlace, MemoryPlace])
def test_a_logged_cluster_version_is_reported_before_it_is_applied(make_place):
    """It tells a leader that the id of the history may be final, so that it must not mint one."""
    place = make_place()
    storage = place.open(CLUSTER, NODE)
    entry = CODEC.encode(1, 1, EntryKind.SYSTEM, [encode_cluster_version(5)])

    storage.persist(LogWrite(hard_state=HardState(term=1), frames=(entry,)))

    assert storage.recovered.cluster_version == 5
    storage.close()
    assert place.open(CLUSTER, NODE).recovered.cluster_version == 5
