"""Crash a program at every operation on its disk, in every way, and check that it comes back.

::

    def run(files: FileSystem, mark: Mark) -> None:
        ...  # the program. It calls `mark` with what it begins and with what is acknowledged.

    def check(image: Image, marks: Sequence[object]) -> bool:
        ...  # opens what the crash left. Raises AssertionError if a promise is broken.

    print(enumerate_crashes(run, check))

The program runs once, over a filesystem that records its operations. An operation is *pending*
until a sync makes it durable. For every prefix of the record, these directories are built and
checked:

- All pending operations reached the disk; none did; only those on contents did; only those on names
  did.
- Each pending operation is missing alone, and each one is there alone.
- Each pending write is split into sectors (512 bytes), blocks (4,096) and thirds. Each piece is
  missing, zeros or garbage. The write also ends before, or begins after, each sector.
- On request: random subsets of the pending operations, and of the sectors of pending writes.

Equal directories with equal marks are checked once. A disk that does what `replog.filesystem`
assumes leaves no garbage, no zeros over data, and no torn sectors. Images with these have `possible
= False`: the program may refuse them with a named error. It must open all others.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from random import Random
from typing import Any, Final, NamedTuple

from replog.errors import ReplogError
from replog.filesystem import FileSystem
from replog.testing.disks.memory_files import (
    Allocated,
    ContentOperation,
    Created,
    DirectorySynced,
    FileOperation,
    FileWritten,
    Inode,
    MemoryFileSystem,
    NameOperation,
    Removed,
    Renamed,
    Synced,
    Truncated,
    apply_to_names,
    directory_of,
)

Tear = Sequence[tuple[int, bytes]]
"""What reaches the disk of a torn write, by offset in that write. The rest reads as before."""
Mark = Callable[[object], None]
Run = Callable[[FileSystem, Mark], None]

BLOCK_BYTES: Final = 4096
"""The unit in which operating systems write their cache back."""
_GARBAGE: Final = b"\xa7\x5c\x01\xee"
_DESCRIPTION_CHARS_MAX: Final = 140


@dataclass(frozen=True, slots=True)
class Marked:
    """A note of the program in the record: that something begins, or is acknowledged."""

    value: object


Recorded = FileOperation | Marked


class RecordingFileSystem(MemoryFileSystem):
    """Records every operation. A crash is a prefix of `record`, applied to the files `base`."""

    def __init__(self, files: Mapping[str, bytes] | None = None, directories: Sequence[str] = ()) -> None:
        super().__init__(files, directories)
        self.record: list[Recorded] = []
        self.base: Final = {path: Inode(inode.number, inode.content) for path, inode in self.inodes.items()}
        self.observe = lambda operation, _: self.record.append(operation)

    def mark(self, value: object) -> None:
        self.record.append(Marked(value))


def pending_operations(record: Sequence[Recorded], at: int) -> list[int]:
    """The positions in ``record[:at]`` of the operations that are still pending, ascending."""
    pending: list[int] = []
    synced_inodes: set[int] = set()
    synced_directories: set[str] = set()
    for position in range(at - 1, -1, -1):
        match record[position]:
            case Synced(inode=inode):
                synced_inodes.add(inode)
            case DirectorySynced(path=path):
                synced_directories.add(path)
            case FileWritten(inode=inode) | Truncated(inode=inode) | Allocated(inode=inode):
                if inode not in synced_inodes:
                    pending.append(position)
            case Created(path=path) | Removed(path=path):
                if directory_of(path) not in synced_directories:
                    pending.append(position)
            case Renamed(source=source, target=target):
                if not {directory_of(source), directory_of(target)} <= synced_directories:
                    pending.append(position)
    pending.reverse()
    return pending


class _DiskState:
    """The names and contents of a disk while a record is applied to them."""

    __slots__ = ("inodes", "names")

    def __init__(self, base: Mapping[str, Inode]) -> None:
        self.names = {path: inode.number for path, inode in base.items()}
        self.inodes = {inode.number: Inode(inode.number, inode.content) for inode in base.values()}

    def copy(self) -> _DiskState:
        other = _DiskState({})
        other.names = dict(self.names)
        other.inodes = {number: Inode(number, inode.content) for number, inode in self.inodes.items()}
        return other

    def apply(self, operation: Recorded, tear: Tear | None = None) -> None:
        if tear is not None and isinstance(operation, FileWritten):
            for start, data in tear:
                if data:
                    self.inode(operation.inode).write(data, operation.offset + start)
        elif isinstance(operation, ContentOperation):
            self.inode(operation.inode).apply(operation)
        elif isinstance(operation, NameOperation):
            apply_to_names(self.names, operation, 0 if isinstance(operation, Removed) else operation.inode)

    def inode(self, number: int) -> Inode:
        return self.inodes.setdefault(number, Inode(number))

    def files(self) -> dict[str, bytes]:
        return {path: bytes(self.inode(number).content) for path, number in sorted(self.names.items())}


@dataclass(frozen=True, slots=True)
class Image:
    """A directory as a crash may leave it."""

    at: int
    """The crash came after this many operations of the record."""
    label: str
    files: dict[str, bytes]
    possible: bool
    """Whether a disk that does what `replog.filesystem` assumes can leave it."""
    directories: frozenset[str] = frozenset()

    def open(self) -> MemoryFileSystem:
        """A new filesystem with this directory in it."""
        return MemoryFileSystem(self.files, self.directories)


Check = Callable[[Image, Sequence[object]], bool]
"""Opens an image. Its second argument is the marks before the crash.

True: it opened, and every promise holds. False: it was refused with a named error, which is right
only if the image is not possible. Raises AssertionError for a broken promise.
"""


class CrashFault(AssertionError):
    """A crash that breaks a promise. The message has the image and the operations before it."""

    def __init__(self, image: Image, record: Sequence[Recorded], reason: str) -> None:
        self.image = image
        last = [f"  {each:4d}  {describe(record[each])}" for each in range(max(0, image.at - 30), image.at)]
        super().__init__("\n".join([f"crash after operation {image.at}, {image.label}: {reason}", *last]))


@dataclass(slots=True)
class CrashCoverage:
    checked: int = 0
    opened: int = 0
    refused: int = 0
    kinds: Counter[str] = field(default_factory=Counter)
    """How many operations of each kind the record has."""

    def add(self, other: CrashCoverage) -> None:
        self.checked += other.checked
        self.opened += other.opened
        self.refused += other.refused
        self.kinds += other.kinds


class Variant(NamedTuple):
    """How to build one image: which pending operations are missing, and how writes are torn."""

    at: int
    label: str
    left_out: frozenset[int] = frozenset()
    tears: dict[int, Tear] = {}  # noqa: RUF012  # never changed
    possible: bool = True
    zeros: tuple[int, int, int] | None = None
    """(position, start, stop): this piece of a write becomes zeros.

    That is possible only where nothing but zeros was before.
    """


def describe(operation: Recorded) -> str:
    if isinstance(operation, FileWritten):
        return f"write {len(operation.data)} bytes at {operation.offset} of {operation.path}, inode {operation.inode}"
    text = repr(operation)
    return text if len(text) <= _DESCRIPTION_CHARS_MAX else text[: _DESCRIPTION_CHARS_MAX - 3] + "..."


def record_run(run: Run, base: MemoryFileSystem | None = None) -> RecordingFileSystem:
    """Run the program once over a recording filesystem, which begins with the files of `base`."""
    recording = RecordingFileSystem(base.files() if base else {}, sorted(base.directories) if base else ())
    run(recording, recording.mark)
    return recording


def enumerate_crashes(run: Run, check: Check, *, base: MemoryFileSystem | None = None, **options: Any) -> CrashCoverage:
    """Record `run`, and call `check_record` with the `options`."""
    return check_record(record_run(run, base), check, **options)


def check_record(
    recording: RecordingFileSystem,
    check: Check,
    *,
    images_max: int | None = None,
    random_per_prefix: int = 0,
    seed: int = 0,
    first: int = 0,
) -> CrashCoverage:
    """Check every image of every prefix with at least `first` operations.

    With `images_max`, only that many are checked, sampled by `seed` from the whole record. Raises
    `CrashFault` for the first that breaks a promise.
    """
    record = tuple(recording.record)
    coverage = CrashCoverage(kinds=Counter(type(operation).__name__ for operation in record))
    chance = Random(seed)
    images: Iterable[Image] = crash_images(recording, random_per_prefix=random_per_prefix, chance=chance, first=first)
    if images_max is not None:
        every = list(images)
        images = every if len(every) <= images_max else chance.sample(every, images_max)
    for image in images:
        _check_image(image, record, check, coverage)
    return coverage


def crash_images(
    recording: RecordingFileSystem, *, random_per_prefix: int = 0, chance: Random | None = None, first: int = 0
) -> Iterator[Image]:
    """The distinct images of a record, prefix by prefix."""
    record = tuple(recording.record)
    directories = frozenset(recording.directories)
    seen: dict[tuple[int, bytes], bool] = {}
    settled, settled_at, marks = _DiskState(recording.base), 0, 0
    for at in range(len(record) + 1):
        if at and isinstance(record[at - 1], Marked):
            marks += 1
        if at < first:
            continue
        pending = pending_operations(record, at)
        horizon = pending[0] if pending else at
        # What comes before the first pending operation is on the disk in every image of this
        # prefix, and of all later ones. So it is applied only once.
        for operation in record[settled_at:horizon]:
            settled.apply(operation)
        settled_at = max(settled_at, horizon)
        for variant in _variants(record, at, pending, random_per_prefix, chance):
            image = _build(settled, settled_at, record, variant, directories)
            key = (marks, _digest(image))
            if image.possible > seen.get(key, -1):
                seen[key] = image.possible
                yield image


def _check_image(image: Image, record: Sequence[Recorded], check: Check, coverage: CrashCoverage) -> None:
    marks = [operation.value for operation in record[: image.at] if isinstance(operation, Marked)]
    coverage.checked += 1
    try:
        opened = check(image, marks)
    except AssertionError as error:
        raise CrashFault(image, record, str(error)) from error
    except (ReplogError, OSError) as error:
        raise CrashFault(image, record, f"{type(error).__name__}: {error}") from error
    if opened:
        coverage.opened += 1
    elif image.possible:
        raise CrashFault(image, record, "recovery refused a state that a crash can leave")
    else:
        coverage.refused += 1


def _digest(image: Image) -> bytes:
    digest = hashlib.blake2b(digest_size=16)
    for path, content in image.files.items():
        digest.update(f"{len(path)}:{path}:{len(content)}:".encode())
        digest.update(content)
    return digest.digest()


def _build(
    settled: _DiskState, settled_at: int, record: Sequence[Recorded], variant: Variant, directories: frozenset[str]
) -> Image:
    state = settled.copy()
    possible = variant.possible
    for position in range(settled_at, variant.at):
        if position in variant.left_out:
            continue
        operation = record[position]
        if variant.zeros is not None and variant.zeros[0] == position and isinstance(operation, FileWritten):
            _, start, stop = variant.zeros
            possible = possible and not any(
                state.inode(operation.inode).content[operation.offset + start : operation.offset + stop]
            )
        state.apply(operation, variant.tears.get(position))
    return Image(variant.at, variant.label, state.files(), possible, directories)


def _variants(
    record: Sequence[Recorded], at: int, pending: Sequence[int], random_count: int, chance: Random | None
) -> Iterator[Variant]:
    yield Variant(at, "all reached the disk")
    if not pending:
        return
    everything = frozenset(pending)
    contents = frozenset(position for position in pending if isinstance(record[position], ContentOperation))
    names = frozenset(position for position in pending if isinstance(record[position], NameOperation))
    yield Variant(at, "no pending write reached the disk", everything)
    if contents and names:
        yield Variant(at, "only pending directory entries reached the disk", contents)
        yield Variant(at, "only pending file contents reached the disk", names)
    for position in pending:
        what = f"operation {position} ({describe(record[position])})"
        yield Variant(at, f"without {what}", frozenset((position,)))
        yield Variant(at, f"of the pending only {what}", everything - {position})
    for position in pending:
        operation = record[position]
        if isinstance(operation, FileWritten):
            yield from _splits(at, position, operation)
    if chance is not None:
        for number in range(random_count):
            yield _random_variant(record, at, pending, chance, number)


def thirds_of(write: FileWritten) -> list[tuple[int, int]]:
    """Three parts of a write that do not end where sectors end.

    No disk tears a write like this, but a filesystem in between may.
    """
    length = len(write.data)
    cuts = sorted({0, length // 3, 2 * length // 3, length})
    return list(pairwise(cuts))


def _splits(at: int, position: int, write: FileWritten) -> Iterator[Variant]:
    what, data = f"operation {position}", write.data
    for start, stop in write.pieces():
        yield Variant(at, f"{what} only before its byte {start}", tears={position: [(0, data[:start])]})
        yield Variant(at, f"{what} only from its byte {stop} on", tears={position: [(stop, data[stop:])]})
    for unit, pieces in (("sector", write.pieces()), ("block", write.pieces(BLOCK_BYTES)), ("third", thirds_of(write))):
        for start, stop in pieces:
            size = stop - start
            for fate, filler in (("missing", b""), ("zero", bytes(size)), ("garbage", (_GARBAGE * size)[:size])):
                yield Variant(
                    at,
                    f"{what}, {unit} at its bytes {start} to {stop} {fate}",
                    tears={position: [(0, data[:start]), (start, filler), (stop, data[stop:])]},
                    possible=unit != "third" and fate != "garbage",
                    zeros=(position, start, stop) if fate == "zero" else None,
                )


def _random_variant(
    record: Sequence[Recorded], at: int, pending: Sequence[int], chance: Random, number: int
) -> Variant:
    left_out: set[int] = set()
    tears: dict[int, Tear] = {}
    for position in pending:
        operation = record[position]
        choice = chance.random()
        if choice < 0.3:
            left_out.add(position)
        elif isinstance(operation, FileWritten) and choice < 0.7:
            kept = [piece for piece in operation.pieces() if chance.random() < 0.5]
            tears[position] = [(start, operation.data[start:stop]) for start, stop in kept]
    return Variant(
        at, f"random subset {number}: without {sorted(left_out)}, torn {sorted(tears)}", frozenset(left_out), tears
    )
