"""Finds the backups at a location, and selects a point to restore."""

from __future__ import annotations

import math
import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from itertools import pairwise
from operator import attrgetter
from typing import Final, NamedTuple

from replog.backup import encryption
from replog.backup.archive import MAGIC, SUFFIX, ArchiveReader
from replog.backup.interface import BackupStore, ReadableStore, join
from replog.backup.keys import IdentityArgument, load_identities
from replog.backup.layout import FILES, LOG, SNAPSHOTS, BackupPart, chain, list_log, list_snapshots, unless_pruned
from replog.backup.location import parse_location
from replog.backup.log_reader import read_log
from replog.backup.manifest import (
    DISORDER_MS_MAX,
    EPOCH,
    Manifest,
    Outline,
    Source,
    datetime_of,
    format_time,
    unix_ms_of,
)
from replog.backup.point import RestorePoint
from replog.backup.store import open_store, size_as_file
from replog.backup.verify import Verification, verify_files
from replog.errors import (
    BackupCorrupt,
    BackupKeyMismatch,
    BackupNotFound,
    BackupStoreFailed,
    ConfigError,
    FormatUnknown,
)
from replog.text.escaping import quote
from replog.types import Entry, EntryKind, Index

_SKEW_MS_MAX: Final = 60_000
"""A later leader whose clock is further behind cannot tell how long there was no leader."""
_NEAR_ENTRIES: Final = 16
_NEAR_MS: Final = 60_000
"""Within either distance, even a small step of the clock casts doubt on an entry's time."""


class RestoreRange(NamedTuple):
    """Consecutive indexes, each of which can be restored."""

    first_index: Index
    last_index: Index
    first_time: datetime
    last_time: datetime

    def __str__(self) -> str:
        times = f"{format_time(self.first_time)} to {format_time(self.last_time)}"
        return f"index {self.first_index} to {self.last_index} ({times})"


@dataclass(frozen=True, slots=True, kw_only=True)
class Backup:
    """A backup file, or the continuous backup of one cluster."""

    name: str
    """Its file or folder name."""
    path: str
    """Its full path or URL."""
    is_continuous: bool
    source: Source
    """The cluster that it comes from."""
    ranges: tuple[RestoreRange, ...]
    """What can be restored, oldest first. There is a gap between any two."""
    size_bytes: int
    _snapshots: Sequence[BackupPart] = field(repr=False)
    _log: Sequence[BackupPart] = field(repr=False)
    recipients: str = field(default="", compare=False)
    """Only from `create_backup`: the fingerprint of the file's keys, or empty for plaintext."""

    @classmethod
    def of_file(cls, store: BackupStore, name: str, size_bytes: int, manifest: Manifest | Outline) -> Backup:
        base, last = manifest.base_index, manifest.last_index
        snapshots = [BackupPart(base, base, manifest.snapshot_unix_ms, name, size_bytes)]
        log = [BackupPart(base, last, manifest.last_unix_ms, name, size_bytes)] if last > base else []
        return cls._of(store, name, manifest.source, snapshots, log, is_continuous=False)

    @classmethod
    def _of(
        cls,
        store: BackupStore,
        name: str,
        source: Source,
        snapshots: list[BackupPart],
        log: list[BackupPart],
        *,
        is_continuous: bool,
        shared_bytes: int = 0,
    ) -> Backup:
        ranges: list[RestoreRange] = []
        for snapshot in snapshots:
            if not ranges or snapshot.last_index > ranges[-1].last_index:
                end = chain(snapshot, log)[-1]
                times = datetime_of(snapshot.unix_ms), datetime_of(end.unix_ms)
                ranges.append(RestoreRange(snapshot.last_index, end.last_index, *times))
        return cls(
            name=os.path.basename(store.describe(name).rstrip("/")),
            path=store.locate(name),
            is_continuous=is_continuous,
            source=source,
            ranges=tuple(ranges),
            size_bytes=shared_bytes + sum({part.name: part.size_bytes for part in (*snapshots, *log)}.values()),
            _snapshots=snapshots,
            _log=log,
        )

    def _missing_after(self, end: Index, before: float = math.inf) -> BackupCorrupt | None:
        """The error for log files between a range's `end` and `before`, which nothing leads to."""
        later = next((part for part in self._log if end < part.base_index < before), None)
        return self._incomplete(end, later.base_index) if later is not None else None

    def _incomplete(self, end: Index, last_missing: Index) -> BackupCorrupt:
        return BackupCorrupt(
            f"{self.path}: the backup is incomplete: entries {end + 1} to {last_missing} are missing; "
            f"the last point before them is index {end}"
        )


class Catalog:
    """The backups in a file, a folder or an S3 prefix. All calls block.

    Opening reads only names and manifests. It raises `ConfigError` for an invalid location,
    `BackupNotFound` if it has no backup, and `BackupStoreFailed`.

    `identities` are the private keys of an encrypted backup: paths of files from `age-keygen`, or
    their contents. With them, a file that is not encrypted is refused unless `allow_unencrypted`.
    """

    def __init__(
        self, location: str | os.PathLike[str], *, identities: IdentityArgument = (), allow_unencrypted: bool = False
    ) -> None:
        self._identities = load_identities(identities, allow_unencrypted=allow_unencrypted)
        parsed = parse_location("SOURCE", location)
        self._location = os.fspath(location)
        self._store = store = open_store(parsed)
        self.backups: list[Backup] = []
        """Ordered by the time of their last entry."""
        self.unreadable: dict[str, BackupCorrupt | BackupKeyMismatch | FormatUnknown] = {}
        """The errors of the backups that could not be listed, by name."""
        size = None if parsed.is_folder else size_as_file(store)
        if size is not None:
            self._add("", size)
        else:
            self._add_children()
        self.backups.sort(key=lambda backup: (backup.ranges[-1].last_time, backup.ranges[-1].last_index))
        if not self.backups and not self.unreadable:
            raise BackupNotFound(f"{store.describe()}: no backup found")

    def _add_children(self) -> None:
        files, folders = self._store.children()
        encrypted = []
        for name, size in sorted(files.items()):
            if name.startswith("."):  # as from macOS, or a transfer in progress
                continue
            length = 0 if name.endswith(SUFFIX) else min(size, len(encryption.MAGIC))
            start = self._store.read(name, 0, length) if length else b""
            if name.endswith(SUFFIX) or start.startswith(MAGIC):
                self._add(name, size)
            elif start == encryption.MAGIC:
                encrypted.append(name)
        for folder in ["", *sorted(folders)] if {SNAPSHOTS, LOG} & set(folders) else sorted(folders):
            self._add(folder, None)
        if self._identities.keys or not self.backups:  # beside plain backups, they may be anything
            for name in encrypted:
                self._add(name, files[name])

    def _add(self, name: str, size: int | None) -> None:
        try:
            backup = self._folder(name) if size is None else self._file(name, size)
        except (BackupCorrupt, BackupKeyMismatch, FormatUnknown) as error:
            self.unreadable[os.path.basename(self._store.describe(name).rstrip("/"))] = error
        else:
            if backup is not None:
                self.backups.append(backup)

    def _file(self, name: str, size: int) -> Backup:
        reader = ArchiveReader(self._store, name, size, self._identities)
        if reader.manifest.snapshot is None:
            raise BackupCorrupt(f"{reader.path}: the backup is incomplete: this is a log file; name the whole folder")
        if reader.manifest.shared_files is not None:
            raise BackupCorrupt(
                f"{reader.path}: the backup is incomplete: this snapshot shares files; name the whole folder"
            )
        return Backup.of_file(self._store, name, size, reader.manifest)

    def _folder(self, folder: str) -> Backup | None:
        store = self._store
        if folder == "lost+found":  # at the root of a volume, and not readable
            return None
        snapshots, log = list_snapshots(store, folder), list_log(store, folder)
        if len(snapshots) > 1:  # one that has expired meanwhile would seem to have lost its log
            snapshots = sorted({*snapshots} & {*list_snapshots(store, folder)})
        if not snapshots:
            if log:
                raise BackupCorrupt(f"{store.describe(folder)}: the backup is incomplete: it has no snapshot")
            return None
        # A file that is unreadable, or of a newer release, must not hide the points before it.
        for part in [*log[-1:], *reversed(snapshots[1:])]:
            try:
                source = part.open(store, self._identities).manifest.source
                break
            except (BackupCorrupt, BackupKeyMismatch, BackupStoreFailed, FormatUnknown):
                continue
        else:
            source = snapshots[0].open(store, self._identities).manifest.source
        shared_bytes = sum(store.files(join(folder, FILES)).values())
        return Backup._of(store, folder, source, snapshots, log, is_continuous=True, shared_bytes=shared_bytes)

    def select(self, *, index: Index | None = None, time: datetime | None = None, backup: str = "") -> RestorePoint:
        """The point at `index`, the last one at or before `time`, or by default the latest.

        `time` needs a time zone. `backup` names one of `backups`, which is necessary if the point
        could be in several clusters. A time after the backup's end selects its last point, although
        later writes may be missing; compare `RestorePoint.time`.

        Raises `BackupCorrupt`, `BackupKeyMismatch`, `FormatUnknown` or `BackupNotFound`, which
        includes a time that a wrong wall clock has made ambiguous.
        """
        if index is not None and time is not None:
            raise ConfigError("index", index, "an index or a time, but not both")
        if time is not None and time.tzinfo is None:
            raise ConfigError("time", time.isoformat(), "a time with a time zone")
        candidates = self._named(backup)
        if index is not None:
            covering = [b for b in candidates if any(r.first_index <= index <= r.last_index for r in b.ranges)]
            if not covering:
                raise self._not_covered(f"index {index}", candidates)
            self._check_unambiguous(_clusters(covering))
            return self._point(covering[-1], index)
        begun = [b for b in candidates if time is None or b.ranges[0].first_time <= time]
        if not begun:
            assert time is not None
            raise self._not_covered(format_time(time), candidates)
        clusters = _clusters(begun)
        newest = clusters[-1]
        self._check_unambiguous([each for each in clusters if not _precedes(each, newest)])
        if time is not None and time < newest[-1].ranges[-1].last_time:
            return self._point_at(newest, time)
        latest = max(reversed(newest), key=lambda each: each.ranges[-1].last_index)
        self._check_not_rolled_back(latest, newest[-1])
        if (incomplete := latest._missing_after(latest.ranges[-1].last_index)) is not None:
            raise incomplete
        if time is not None:
            self._check_clock(latest, latest.ranges[-1].last_index, time)
        return self._point(latest, latest.ranges[-1].last_index)

    def newest(self, backup: str = "") -> Backup:
        """The backup with this name, or by default the one with the latest entry."""
        return self._named(backup)[-1]

    def entries(
        self, backup: Backup, since: datetime | None = None, until: datetime | None = None
    ) -> Iterator[tuple[Entry, datetime]]:
        """All log entries in `backup`, with the times at which they were appended.

        Files that end before `since`, or begin after `until`, are skipped.
        """
        done, log = 0, backup._log
        if until is not None:  # a wrong clock may have dated an earlier file after it
            log = log[: 2 + max((at for at, part in enumerate(log) if part.unix_ms <= _unix_ms(until)), default=-1)]
        log = [part for part in log if since is None or datetime_of(part.unix_ms) >= since]

        def read(part: BackupPart, file: ReadableStore) -> Iterator[tuple[Entry, datetime]]:
            nonlocal done
            if part.last_index > done:
                with unless_pruned(self._store, part, backup._snapshots):
                    for entry, unix_ms in _timed_entries(part.open(file, self._identities)):
                        if entry.index > done:
                            done = entry.index
                            yield entry, datetime_of(unix_ms)

        return read_log(self._store, log, read)

    def _entries_of(self, part: BackupPart) -> Iterator[tuple[Entry, int]]:
        """The entries of a listed log file, even if it was merged since, with their Unix times."""
        done = part.base_index
        for entry, unix_ms in read_log(
            self._store, [part], lambda each, file: _timed_entries(each.open(file, self._identities))
        ):
            if done < entry.index <= part.last_index:
                done = entry.index
                yield entry, unix_ms

    def verify(self, advance: Callable[[int], None] | None = None) -> Verification:
        """Read every file, and check its checksums and that none is missing.

        `advance` receives the size of each file that was read.
        """
        defects, gaps = list(map(str, self.unreadable.values())), []
        for backup in self.backups:
            parts = [*backup._snapshots, *backup._log]
            found, after_gaps = verify_files(self._store, self._identities, parts, advance)
            defects += found
            for before, after in pairwise(backup.ranges):
                missing = backup._missing_after(before.last_index, after.first_index)
                if missing is None and after.first_index in after_gaps:
                    times = f"{format_time(before.last_time)} and {format_time(after.first_time)}"
                    gaps.append(f"{backup.path}: an outage left no restore points between {times}")
                else:
                    defects.append(str(missing or backup._incomplete(before.last_index, after.first_index)))
            if (missing := backup._missing_after(backup.ranges[-1].last_index)) is not None:
                defects.append(str(missing))
        return Verification(defects=tuple(defects), gaps=tuple(gaps))

    def _named(self, name: str) -> list[Backup]:
        name = name.rstrip("/")
        for unreadable, error in self.unreadable.items():
            if name in ("", unreadable):  # it may be the one that the caller wants
                if name or not self.backups or isinstance(error, FormatUnknown):
                    raise error
                raise type(error)(f"{error}; to use another backup, name it, such as {self.backups[-1].path}")
        found = [backup for backup in self.backups if name in ("", backup.name)]
        if not found:
            names = ", ".join(backup.name for backup in self.backups[-5:])
            raise BackupNotFound(f"{self._store.describe()}: no backup is named {name!r}; the newest are {names}")
        return found

    def _check_unambiguous(self, clusters: Sequence[Sequence[Backup]]) -> None:
        if len(clusters) > 1:
            paths = ", ".join(cluster[-1].path for cluster in clusters)
            raise BackupNotFound(f"{self._store.describe()} has backups of several clusters; name one of {paths}")

    def _check_not_rolled_back(self, longest: Backup, newest: Backup) -> None:
        later_ms = _unix_ms(newest.ranges[-1].last_time) - _unix_ms(longest.ranges[-1].last_time)
        if longest.is_continuous and newest.is_continuous and later_ms > DISORDER_MS_MAX:
            raise BackupNotFound(
                f"the latest point is ambiguous, as after disks were rolled back or a clock was wrong: {newest.path} "
                f"has the latest time, and {longest.path} the highest index; name one of them"
            )

    def _not_covered(self, point: str, backups: Sequence[Backup]) -> BackupNotFound:
        ranges = [str(each) for backup in backups for each in backup.ranges]
        shown = ranges if len(ranges) <= 5 else [ranges[0], "...", *ranges[-3:]]
        return BackupNotFound(f"{self._store.describe()}: no backup covers {point}; available: {', '.join(shown)}")

    def _point(self, backup: Backup, index: Index) -> RestorePoint:
        snapshot = next(part for part in reversed(backup._snapshots) if part.last_index <= index)
        parts = chain(snapshot, backup._log)
        count = next(count for count, part in enumerate(parts, 1) if part.last_index >= index)
        has_fallback = any(each.first_index < snapshot.last_index <= each.last_index for each in backup.ranges)
        return RestorePoint(
            self._store, backup.name, parts[:count], index, self._identities, _has_fallback=has_fallback
        )

    def _point_at(self, cluster: Sequence[Backup], time: datetime) -> RestorePoint:
        """The last point of one cluster at or before `time`, which its newest backup is beyond."""
        unix_ms = _unix_ms(time)
        covering = [b for b in cluster if any(r.first_time <= time <= r.last_time for r in b.ranges)]
        if not covering:
            raise self._not_covered(format_time(time), cluster)
        backup = max(covering, key=lambda each: each.is_continuous)  # its times are more precise
        index = next(r.first_index for r in backup.ranges if r.first_time <= time <= r.last_time)
        # Only the log dates the entries: a snapshot may have been uploaded, and dated, much later.
        snapshot = next(part for part in backup._snapshots if part.last_index == index)
        for part in chain(snapshot, backup._log)[1:]:
            if part.unix_ms > unix_ms:
                later = (entry.index - 1 for entry, appended in self._entries_of(part) if appended > unix_ms)
                index = max(index, next(later, part.last_index))
                break
            index = part.last_index
        self._check_clock(backup, index, time)
        return self._point(backup, index)

    def _entries_near(self, backup: Backup, index: Index, parts: Sequence[BackupPart]) -> Iterator[tuple[Entry, int]]:
        """The entries of `parts` whose times can cast doubt on that of entry `index`.

        A merged file may span days, and a step of the clock confuses only the times that are no
        further from it than its size.
        """

        def readable(files: Sequence[BackupPart]) -> Iterator[tuple[Entry, int]]:
            done = 0
            for part in files:
                # A file that cannot be read must not hide the points that do not need it.
                with suppress(BackupCorrupt, BackupKeyMismatch, FormatUnknown):
                    for entry, appended in self._entries_of(part):
                        if entry.index > done:
                            done = entry.index
                            yield entry, appended

        onwards = readable([part for part in parts if part.last_index >= index and backup.is_continuous])
        pivot, pivot_ms = next((each for each in onwards if each[0].index >= index), (None, 0))
        for entry, appended in readable(parts):
            if pivot is not None and abs(entry.index - index) > _NEAR_ENTRIES:
                distance_ms = entry.time - pivot.time
                if abs(distance_ms) > _NEAR_MS + abs(appended - pivot_ms - distance_ms):
                    continue
            yield entry, appended

    def _check_clock(self, backup: Backup, index: Index, time: datetime) -> None:
        """Raise `BackupNotFound` unless the whole backup agrees that `time` follows entry `index`.

        With a right wall clock the times of the files ascend, and its offset from cluster time
        never falls. If either does not hold, nothing says which of two readings was wrong.
        """
        before = [part for part in backup._log if part.last_index <= index]
        after = [part for part in backup._log if part.last_index > index]
        unix_ms = _unix_ms(time)
        # Entry `index` as it is dated, and the latest that it may be; the reverse for the next one.
        last, latest = -math.inf, max((part.unix_ms for part in before), default=-math.inf)
        following, earliest = math.inf, min((part.unix_ms for part in after), default=math.inf)
        offset_max, offset_term, following_time = -math.inf, 0, math.inf
        is_undated = False
        # The neighbours show a short fault, and the files with the extreme times a longer one.
        by_time = attrgetter("unix_ms")
        extremes = (*sorted(before, key=by_time)[-1:], *sorted(after, key=by_time)[:1])
        for entry, appended in self._entries_near(backup, index, sorted({*before[-2:], *after[:2], *extremes})):
            if entry.index <= index:
                offset_max, offset_term = max((offset_max, offset_term), (appended - entry.time, entry.term))
                is_undated = entry.term > offset_term and appended < entry.time + offset_max - _SKEW_MS_MAX
                last, latest = appended, max(latest, entry.time + offset_max)
            else:
                if entry.time < following_time:
                    following, following_time = appended, entry.time
                earliest = min(earliest, following_time + appended - entry.time)
        may_be_later = is_undated or latest > max(unix_ms, last + DISORDER_MS_MAX)
        if may_be_later or earliest <= min(unix_ms, following - DISORDER_MS_MAX):
            source = quote(self._location) + (f" --backup {quote(backup.name)}" if backup.name else "")
            raise BackupNotFound(
                f"{backup.path}: {format_time(time)} is ambiguous: the backup's times are out of order, as after a "
                f"step of the wall clock; find the point with `replog backup log {source} --limit 0`, near index "
                f"{index}, and restore it with --to-index"
            )


def _unix_ms(time: datetime) -> int:
    return (time - EPOCH) // timedelta(milliseconds=1)


def _precedes(cluster: Sequence[Backup], successor: Sequence[Backup]) -> bool:
    """Whether `successor` was restored or recovered from the same line, after `cluster` ended.

    A backup from before cluster version 5 has no ancestry, so only its cluster id shows the line.
    """
    last, source = cluster[-1], successor[-1].source
    began = min(backup.ranges[0].first_time for backup in successor)
    is_related = last.source.cluster_id == source.cluster_id and (
        not last.source.ancestry or not set(last.source.ancestry).isdisjoint(source.ancestry)
    )
    is_ancestor = source.history_id in last.source.ancestry  # only a wrong clock dates it later
    return is_related and not is_ancestor and source.history > 0 and last.ranges[-1].last_time < began


def _clusters(backups: Sequence[Backup]) -> list[list[Backup]]:
    """Group the ordered `backups` by their cluster. The group with the last one comes last."""
    clusters: list[list[Backup]] = []
    for backup in backups:
        same = next((each for each in clusters if each[-1].source.is_same_cluster(backup.source)), [])
        clusters = [*(each for each in clusters if each is not same), [*same, backup]]
    return clusters


def _timed_entries(reader: ArchiveReader) -> Iterator[tuple[Entry, int]]:
    for frames in reader.entries():
        terms, times = dict(frames.terms), {origin.first_index: origin.time for origin in frames.origins}
        term = time = 0
        for index, (kind, payload) in enumerate(zip(frames.kinds, frames.payloads, strict=True), frames.first_index):
            term, time = terms.get(index, term), times.get(index, time)
            yield Entry(index, term, EntryKind(kind), payload, time), unix_ms_of(reader.manifest.anchors, term, time)
