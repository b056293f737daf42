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

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import chain, pairwise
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


class _DiskState(NamedTuple):
    """The inode of each path, and the content of each inode."""

    names: dict[str, int]
    contents: dict[int, bytes]

    def after(self, operations: Iterable[Recorded]) -> _DiskState:
        names, changed = dict(self.names), dict[int, Inode]()
        for operation in operations:
            if isinstance(operation, ContentOperation):
                if (number := operation.inode) not in changed:
                    changed[number] = Inode(number, self.contents.get(number, b""))
                changed[number].apply(operation)
            elif isinstance(operation, NameOperation):
                apply_to_names(names, operation, 0 if isinstance(operation, Removed) else operation.inode)
        return _DiskState(names, self.contents | {number: bytes(inode.content) for number, inode in changed.items()})

    def files(self) -> dict[str, bytes]:
        return {path: self.contents.get(number, b"") for path, number in sorted(self.names.items())}


class RecordingFileSystem(MemoryFileSystem):
    """Records every operation. A crash is a prefix of `record`, applied to the files `base`."""

    def __init__(self, files: Mapping[str, bytes] | None = None, directories: Sequence[str] = ()) -> None:
        super().__init__(files, directories)
        self.record: list[Recorded] = []
        names = {path: inode.number for path, inode in self.inodes.items()}
        self.base: Final = _DiskState(names, {names[path]: content for path, content in self.files().items()})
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


class _Variant(NamedTuple):
    label: str
    remains: Mapping[int, Sequence[FileWritten]]
    """By position in the record: what reaches the disk in place of a lost or torn operation."""
    possible: bool = True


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
    record, directories = tuple(recording.record), frozenset(recording.directories)
    seen: dict[int, bool] = {}
    settled, settled_at = recording.base, 0
    for at in range(first, len(record) + 1):
        marks = sum(isinstance(operation, Marked) for operation in record[:at])
        pending = {position: record[position] for position in pending_operations(record, at)}
        # What comes before the first pending operation is on the disk in every image of this
        # prefix, and of all later ones. So it is applied only once.
        horizon = min(pending, default=at)
        settled, settled_at = settled.after(record[settled_at:horizon]), horizon
        variants: list[Iterable[_Variant]] = [_losses(pending)]
        for position, operation in pending.items():
            if isinstance(operation, FileWritten):
                before = settled.after(record[horizon:position]).contents.get(operation.inode, b"")
                variants.append(_tears(position, operation, before[operation.offset :]))
        if pending and chance is not None:
            variants.append(_random_variant(pending, chance, number) for number in range(random_per_prefix))
        for label, remains, possible in chain(*variants):
            reached = (each for position in range(horizon, at) for each in remains.get(position, [record[position]]))
            files = settled.after(reached).files()
            key = hash((marks, *files.items()))
            if possible > seen.get(key, -1):
                seen[key] = possible
                yield Image(at, label, files, possible, directories)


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


def _losses(pending: Mapping[int, Recorded]) -> Iterator[_Variant]:
    contents = {position for position, operation in pending.items() if isinstance(operation, ContentOperation)}
    yield _Variant("all reached the disk", {})
    yield _Variant("no pending write reached the disk", dict.fromkeys(pending, ()))
    yield _Variant("only pending directory entries reached the disk", dict.fromkeys(contents, ()))
    yield _Variant("only pending file contents reached the disk", dict.fromkeys(pending.keys() - contents, ()))
    for position, operation in pending.items():
        what = f"operation {position} ({describe(operation)})"
        yield _Variant(f"without {what}", {position: ()})
        yield _Variant(f"of the pending only {what}", dict.fromkeys(pending.keys() - {position}, ()))


def thirds_of(write: FileWritten) -> list[tuple[int, int]]:
    """Three parts of a write that do not end where sectors end.

    No disk tears a write like this, but a filesystem in between may.
    """
    length = len(write.data)
    cuts = sorted({0, length // 3, 2 * length // 3, length})
    return list(pairwise(cuts))


def _torn(write: FileWritten, *pieces: tuple[int, bytes]) -> list[FileWritten]:
    """The writes of `pieces`, by their offset in `write`. The rest reads as before."""
    return [FileWritten(write.path, write.inode, write.offset + start, data) for start, data in pieces if data]


def _tears(position: int, write: FileWritten, overwritten: bytes) -> Iterator[_Variant]:
    what, data = f"operation {position}", write.data
    for start, stop in write.pieces():
        yield _Variant(f"{what} only before its byte {start}", {position: _torn(write, (0, data[:start]))})
        yield _Variant(f"{what} only from its byte {stop} on", {position: _torn(write, (stop, data[stop:]))})
    for unit, pieces in (("sector", write.pieces()), ("block", write.pieces(BLOCK_BYTES)), ("third", thirds_of(write))):
        for start, stop in pieces:
            size = stop - start
            for fate, filler, possible in (
                ("missing", b"", True),
                ("zero", bytes(size), not any(overwritten[start:stop])),
                ("garbage", (_GARBAGE * size)[:size], False),
            ):
                label = f"{what}, {unit} at its bytes {start} to {stop} {fate}"
                remains = _torn(write, (0, data[:start]), (start, filler), (stop, data[stop:]))
                yield _Variant(label, {position: remains}, possible and unit != "third")


def _random_variant(pending: Mapping[int, Recorded], chance: Random, number: int) -> _Variant:
    lost, torn = [], {}
    for position, operation in pending.items():
        choice = chance.random()
        if choice < 0.3:
            lost.append(position)
        elif isinstance(operation, FileWritten) and choice < 0.7:
            kept = [(start, operation.data[start:stop]) for start, stop in operation.pieces() if chance.random() < 0.5]
            torn[position] = _torn(operation, *kept)
    return _Variant(f"random subset {number}: without {lost}, torn {list(torn)}", dict.fromkeys(lost, ()) | torn)
