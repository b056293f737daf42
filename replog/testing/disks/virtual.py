"""The disk of a virtual machine. It loses unsynced data, tears writes, fills up and fails.

It does exactly what `replog.filesystem` assumes of a disk. Reads see the page cache; a power cut
leaves what was synced, and a random part of what is pending::

    pwrite ──> page cache ───────────── reads
       └─────> pending ── sync ──> durable
                  └── power cut: some pending sectors, sizes and names become durable

A failed sync makes some pending operations durable and forgets them all. The lost data stays
readable until the next power cut, but a later sync does not save it. Linux behaves like this
(fsyncgate).

All randomness comes from the given `random`, so the same seed loses the same data.
"""

from __future__ import annotations

import errno
from contextlib import closing
from random import Random
from weakref import WeakKeyDictionary

from replog.filesystem import Bytes, File
from replog.replica.replica import ReplicaConfig
from replog.storage.data_directory import DiskStorage
from replog.storage.interface import Storage
from replog.testing.disks.memory_files import (
    Allocated,
    ContentOperation,
    Created,
    DirectorySynced,
    FileOperation,
    FileWritten,
    Inode,
    MemoryFile,
    MemoryFileSystem,
    NameOperation,
    Removed,
    Renamed,
    Synced,
    Truncated,
    apply_to_names,
    directory_of,
)


class PowerCut(BaseException):
    """The machine lost power. It is no `Exception`, so that production code does not catch it."""


class _Durable(Inode):
    """What the device holds of a file, and the operations that are pending on it."""

    __slots__ = ("pending",)

    def __init__(self) -> None:
        super().__init__(0)
        self.pending: list[ContentOperation] = []

    def settle(self) -> None:
        for operation in self.pending:
            self.apply(operation)
        self.pending.clear()

    def tear(self, random: Random, keep: float) -> int:
        """Keep each pending sector and size with probability `keep`. Returns how many are lost."""
        lost = 0
        for operation in self.pending:
            for start, stop in operation.pieces() if isinstance(operation, FileWritten) else [(0, 0)]:
                if random.random() >= keep:
                    lost += 1
                elif isinstance(operation, FileWritten):
                    self.write(operation.data[start:stop], operation.offset + start)
                else:
                    self.apply(operation)
        self.pending.clear()
        return lost


class _VirtualFile(MemoryFile):
    """It is unusable once its process has ended."""

    __slots__ = ("_boot", "_disk")

    def __init__(self, disk: VirtualDisk, path: str, inode: Inode, *, writable: bool) -> None:
        super().__init__(disk, path, inode, writable=writable)
        self._disk, self._boot = disk, disk.boots

    def pwrite(self, data: Bytes, offset: int, /) -> int:
        free_bytes = self._disk.free_bytes
        if free_bytes is not None and (fitting := len(self.inode.content) + max(0, free_bytes) - offset) > 0:
            data = data[:fitting]  # a short write; only the next one fails
        return super().pwrite(data, offset)

    def drop_cache(self) -> None:
        """Read from the device again, without what a failed sync has lost."""
        self._check()
        durable = self._disk._durable[self.inode]
        self.inode.content = bytearray(durable.content)
        for operation in durable.pending:
            self.inode.apply(operation)

    def _check(self, *, writing: bool = False) -> None:
        if self._boot != self._disk.boots:
            raise PowerCut
        super()._check(writing=writing)


class VirtualDisk(MemoryFileSystem):
    """One machine's disk. Inject a fault by assigning to a public attribute."""

    free_bytes: int | None = None
    """None: unlimited."""
    bytes_flipped = 0

    def __init__(self, random: Random) -> None:
        super().__init__()
        self.observe = self._observe
        self.random = random
        self.run_keys: Random | None = None
        """Generates the key of each process run. None: all keys are 0."""
        self.boots = 0
        """Power cuts and process exits so far."""
        self.fail_syncs = 0
        """How many of the next syncs fail. Each loses some pending operations."""
        self.fail_writes = 0
        """How many of the next writes and creates fail with EIO, without effect."""
        self.fail_opens = 0
        """How many of the next opens fail with EMFILE."""
        self.fuse: int | None = None
        """Operations until `PowerCut` is raised. 0: the next one raises it."""
        self.syncs = self.sync_errors = self.write_errors = 0
        self.sectors_lost = self.names_lost = 0
        self._durable: WeakKeyDictionary[Inode, _Durable] = WeakKeyDictionary()
        self._durable_names: dict[str, Inode] = {}
        self._pending_names: list[tuple[str, NameOperation, Inode]] = []
        """Each with the directory whose sync makes it durable."""

    def __getstate__(self) -> dict[str, object]:
        """A deep copy of a weak dictionary would keep the original's inodes as its keys."""
        return {**super().__getstate__(), "_durable": dict(self._durable)}

    def __setstate__(self, state: dict[str, object]) -> None:
        super().__setstate__(state)
        self._durable = WeakKeyDictionary(self._durable)

    def open(self, path: str, *, writable: bool = False) -> File:
        if self.fail_opens > 0:
            self.fail_opens -= 1
            raise OSError(errno.EMFILE, "too many open files", path)
        return super().open(path, writable=writable)

    def space(self, _path: str) -> tuple[int, int] | None:
        """See `replog.filesystem.disk_space`."""
        if self.free_bytes is None:
            return None
        free_bytes = max(0, self.free_bytes)
        return free_bytes, free_bytes + sum(len(inode.content) for inode in self.inodes.values())

    def paths(self) -> list[str]:
        """The paths of all files, sorted."""
        return sorted(self.inodes)

    def power_cut(self, keep: float | None = None) -> int:
        """Cut the power. Returns how many pending sectors, sizes and names were lost.

        Each survives with probability `keep`. None: a random probability, which may be 0 or 1.
        """
        if keep is None:
            keep = self.random.choice((0.0, 0.2, 0.5, 0.8, 1.0))
        before = self.names_lost + self.sectors_lost
        for _, operation, inode in self._pending_names:
            if self.random.random() < keep:
                apply_to_names(self._durable_names, operation, inode)
            else:
                self.names_lost += 1
        self._pending_names.clear()
        for inode in dict.fromkeys((*self.inodes.values(), *self._durable_names.values())):
            self.sectors_lost += self._durable[inode].tear(self.random, keep)
            inode.content = bytearray(self._durable[inode].content)
        self.inodes = dict(self._durable_names)
        self.fail_syncs = self.fail_writes = self.fail_opens = 0
        self.process_exit()
        return self.names_lost + self.sectors_lost - before

    def process_exit(self) -> None:
        """End the process: its files and locks are released, and no data is lost."""
        self.boots += 1
        self.locks = set()
        self.fuse = None

    def flip_bits(self, path: str, offset: int, flip: int) -> None:
        """Flip the bits `flip` of one byte, on the device and in the page cache."""
        inode = self._inode(path)
        self.bytes_flipped += 1
        for content in (inode.content, self._durable[inode].content):
            if offset < len(content):
                content[offset] ^= flip

    def tamper(self, path: str, content: bytes | None) -> None:
        """Durably replace the content of a file. None removes it."""
        fuse, self.fuse = self.fuse, None
        if content is None:
            self.remove(path)
            self.sync_dir(directory_of(path))
        else:
            with closing(self.open(path, writable=True)) as file:
                file.truncate(len(content))
                file.pwrite(content, 0)
                file.sync()
        self.fuse = fuse

    def wipe(self) -> None:
        """Replace the disk with an empty one."""
        self.inodes, self._durable_names, self._pending_names, self.directories = {}, {}, [], {""}
        self.bytes_flipped = 0
        self.heal()
        self.process_exit()

    def heal(self) -> None:
        """End all injected faults. Lost and corrupt data stay so."""
        self.free_bytes = self.fuse = None
        self.fail_syncs = self.fail_writes = self.fail_opens = 0

    def _file(self, path: str, inode: Inode, *, writable: bool) -> File:
        return _VirtualFile(self, path, inode, writable=writable)

    def _observe(self, operation: FileOperation, inode: Inode) -> None:
        if self.fuse is not None:
            if self.fuse <= 0:
                self.fuse = None
                raise PowerCut
            self.fuse -= 1
        if self.fail_writes > 0 and isinstance(operation, (FileWritten, Created, Allocated)):
            self.fail_writes -= 1
            self.write_errors += 1
            raise OSError(errno.EIO, "the virtual disk failed this operation", operation.path)
        if self.free_bytes is not None:
            self.free_bytes = self._free_after(operation, inode, self.free_bytes)
        if isinstance(operation, ContentOperation):
            self._durable[inode].pending.append(operation)
        elif isinstance(operation, Synced):
            self._sync(self._durable[inode], operation.path)
        elif isinstance(operation, DirectorySynced):
            for directory, change, named in self._pending_names:
                if directory == operation.path:
                    apply_to_names(self._durable_names, change, named)
            self._pending_names = [each for each in self._pending_names if each[0] != operation.path]
        else:
            self._durable.setdefault(inode, _Durable())
            path = operation.target if isinstance(operation, Renamed) else operation.path
            self._pending_names.append((directory_of(path), operation, inode))

    def _sync(self, durable: _Durable, path: str) -> None:
        self.syncs += 1
        if self.fail_syncs > 0:
            self.fail_syncs -= 1
            self.sync_errors += 1
            durable.tear(self.random, 0.5)
            raise OSError(errno.EIO, "the virtual disk failed this sync", path)
        durable.settle()

    def _free_after(self, operation: FileOperation, inode: Inode, free_bytes: int) -> int:
        size = len(inode.content)
        match operation:
            case Removed():
                return free_bytes + size
            case Renamed(target=target) if target in self.inodes:
                return free_bytes + len(self.inodes[target].content)
            case Truncated():
                return free_bytes + size - operation.size
            case FileWritten():
                growth = operation.offset + len(operation.data) - size
            case Allocated():
                growth = operation.size - size
            case Created() if free_bytes <= 0:
                growth = 1
            case _:
                return free_bytes
        if growth > max(0, free_bytes):
            raise OSError(errno.ENOSPC, "no space left on the virtual disk", operation.path)
        return free_bytes - max(0, growth)


def open_virtual_storage(disk: VirtualDisk, config: ReplicaConfig) -> Storage:
    """Open the storage as a node does, but deterministically: no threads, and seeded ids."""
    return DiskStorage.open(
        config.node.directory,
        config.cluster,
        config.node,
        disk,
        draw_incarnation=lambda: disk.random.randint(1, 2**63 - 1),
        draw_run_key=lambda: disk.run_keys.getrandbits(32) if disk.run_keys is not None else 0,
        prepare_segments=False,
        repair=True,
    )
