"""A filesystem in an image file, which can lose its power."""

from __future__ import annotations

import fcntl
import os
import struct
import subprocess
from enum import Enum, auto
from pathlib import Path
from random import Random
from typing import NamedTuple, Self

from tests.power_loss.namespace import MountNamespace

PAGE_BYTES = 4096
_IMAGE_BYTES = 1 << 30
"""The image is sparse."""
_MOUNT_OPTIONS = "loop,noatime,commit=600,noauto_da_alloc,noinit_itable"
"""ext4 then neither commits its journal every five seconds, nor flushes a file that is renamed."""
_EXT4_IOC_SHUTDOWN = 0x8004587D
_FLUSH_ONLY_THE_JOURNAL, _FLUSH_NOTHING = 1, 2


class Survivors(Enum):
    """The unsynced changes that reach the disk all the same."""

    NOTHING = auto()
    METADATA = auto()
    """Files are created, renamed and deleted, but none of their unsynced pages is written."""
    FIRST_PAGES = auto()
    """Besides the metadata, each file keeps a prefix of its unsynced pages: a torn write."""
    RANDOM_PAGES = auto()
    """Besides the metadata, each page survives or not: a torn write that the disk has reordered."""


class Page(NamedTuple):
    file: Path
    """The path below the mount point."""
    offset: int
    data: bytes


class Disk:
    """An ext4 filesystem that is mounted at `mount_point` while the context is entered."""

    def __init__(self, namespace: MountNamespace, mount_point: Path) -> None:
        self._namespace, self._mount_point = namespace, mount_point
        self.image = mount_point.with_suffix(".img")
        self.root = namespace.from_outside(mount_point)
        """The path at which the test sees the files."""

    def __enter__(self) -> Self:
        self._mount_point.mkdir()
        with self.image.open("xb") as image:
            image.truncate(_IMAGE_BYTES)
        subprocess.run(["mkfs.ext4", "-q", "-b", str(PAGE_BYTES), self.image], check=True, timeout=120)
        self._mount()
        self.root.chmod(0o700)
        return self

    def __exit__(self, *_: object) -> None:
        self._unmount()
        self.image.unlink()

    def lose_power(self, survivors: Survivors, random: Random) -> list[Page]:
        """Cut the power and restore it, and return the pages that have vanished.

        No process may have a file open. The pages are found by comparing the files before and after
        the cut, so they prove that the kernel has really discarded them.
        """
        before = self._read_files()
        self._shut_down(_FLUSH_NOTHING if survivors is Survivors.NOTHING else _FLUSH_ONLY_THE_JOURNAL)
        self._unmount()
        self._mount()
        after, vanished = self._read_files(), []
        for file, content in before.items():
            unsynced = _differing_pages(file, content, after.get(file, b""))
            surviving = _choose_surviving(unsynced, survivors, random) if file in after else []
            self._write_back(surviving)
            vanished += [page for page in unsynced if page not in surviving]
        return vanished

    def _mount(self) -> None:
        self._namespace.run("mount", "-t", "ext4", "-o", _MOUNT_OPTIONS, self.image, self._mount_point)

    def _unmount(self) -> None:
        """This also frees the loop device."""
        self._namespace.run("umount", self._mount_point)

    def _read_files(self) -> dict[Path, bytes]:
        return {
            path.relative_to(self.root): path.read_bytes() for path in sorted(self.root.rglob("*")) if path.is_file()
        }

    def _shut_down(self, flush: int) -> None:
        descriptor = os.open(self.root, os.O_RDONLY | os.O_DIRECTORY)
        try:
            # If the image were not mounted, the call would stop one of the machine's filesystems.
            if not self._is_on_the_image(descriptor):
                raise RuntimeError(f"{self._mount_point} is not the mounted image {self.image}")
            fcntl.ioctl(descriptor, _EXT4_IOC_SHUTDOWN, struct.pack("I", flush))
        finally:
            os.close(descriptor)

    def _is_on_the_image(self, descriptor: int) -> bool:
        device = os.fstat(descriptor).st_dev
        backing_file = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/loop/backing_file")
        return backing_file.exists() and backing_file.read_text().strip() == str(self.image)

    def _write_back(self, pages: list[Page]) -> None:
        """Make pages of one file durable, as if the disk had written them before the cut."""
        if pages:
            with (self.root / pages[0].file).open("r+b", buffering=0) as file:
                for page in pages:
                    os.pwrite(file.fileno(), page.data, page.offset)
                os.fsync(file.fileno())


def _differing_pages(file: Path, before: bytes, after: bytes) -> list[Page]:
    """Zeros beyond the end of `after` do not count, since they are only preallocated space."""
    after = after.ljust(len(before), b"\0")
    pages = (Page(file, offset, before[offset : offset + PAGE_BYTES]) for offset in range(0, len(before), PAGE_BYTES))
    return [page for page in pages if not after.startswith(page.data, page.offset)]


def _choose_surviving(pages: list[Page], survivors: Survivors, random: Random) -> list[Page]:
    if survivors is Survivors.FIRST_PAGES:
        return pages[: random.randint(0, len(pages))]
    if survivors is Survivors.RANDOM_PAGES:
        return [page for page in pages if random.random() < 0.5]
    return []
