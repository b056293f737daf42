"""A cut destroys what was not synced, and only that."""

import os
import subprocess
from random import Random

import pytest

from tests.power_loss.disk import PAGE_BYTES, Disk, Survivors
from tests.power_loss.namespace import private_mount_namespace

pytestmark = pytest.mark.long

PAGES = 32
OLD, NEW = b"o" * PAGE_BYTES, b"n" * PAGE_BYTES


@pytest.fixture
def disk(tmp_path):
    with private_mount_namespace() as namespace, Disk(namespace, tmp_path / "disk") as disk:
        yield disk


def overwrite_without_a_sync(path):
    with path.open("wb", buffering=0) as file:
        file.write(OLD * PAGES)
        os.fsync(file.fileno())
        os.pwrite(file.fileno(), NEW * PAGES, 0)


def read_pages(path):
    content = path.read_bytes()
    return [content[offset : offset + PAGE_BYTES] for offset in range(0, len(content), PAGE_BYTES)]


@pytest.mark.parametrize(("survivors", "name"), [(Survivors.NOTHING, "file"), (Survivors.METADATA, "renamed")])
def test_unsynced_pages_vanish_and_synced_ones_stay(disk, survivors, name):
    overwrite_without_a_sync(disk.root / "file")
    (disk.root / "file").rename(disk.root / "renamed")

    vanished = disk.lose_power(survivors, Random(1))

    assert read_pages(disk.root / name) == [OLD] * PAGES
    assert [page.data for page in vanished] == [NEW] * PAGES


@pytest.mark.parametrize(("survivors", "has_holes"), [(Survivors.FIRST_PAGES, False), (Survivors.RANDOM_PAGES, True)])
def test_a_torn_write_keeps_some_pages_for_good(disk, survivors, has_holes):
    overwrite_without_a_sync(disk.root / "file")

    vanished = disk.lose_power(survivors, Random(1))

    pages = read_pages(disk.root / "file")
    assert 0 < len(vanished) == pages.count(OLD) == PAGES - pages.count(NEW) < PAGES
    assert (NEW in pages[pages.index(OLD) :]) == has_holes
    assert disk.lose_power(Survivors.NOTHING, Random(1)) == []


def test_the_mount_is_private_and_its_loop_device_is_freed(tmp_path):
    def loop_devices():
        listing = subprocess.run(["losetup", "--list"], capture_output=True, text=True, check=True).stdout
        return listing.count(f"{tmp_path}/")

    with private_mount_namespace() as namespace, Disk(namespace, tmp_path / "disk") as disk:
        disk.lose_power(Survivors.NOTHING, Random(1))
        assert loop_devices() == 1
        assert not (tmp_path / "disk").is_mount()

    assert loop_devices() == 0
