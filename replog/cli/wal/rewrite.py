"""`replog wal rewrite`: copy a log, with another encoding, checksum or segment size.

The entries and their sequence numbers stay the same. The new log is written under another name,
read back, and compared entry by entry. Only then does it get its name. The source is not changed.
It is locked meanwhile, so that the copy misses no append.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import chain, zip_longest
from pathlib import Path

from replog import wal
from replog.cli.wal.entries import Walk
from replog.errors import CallerError
from replog.filesystem import LOCK_NAME, FileSystem, join
from replog.text.escaping import quote
from replog.wal.opening import lock_log
from replog.wal.options import WalOptions
from replog.wal.recovery import inspect
from replog.wal.recovery.decisions import Action, Symptom


class RewriteRefused(CallerError):
    """The source cannot be rewritten as it is, or the target is taken.

    Nothing was changed. The message has the remedy.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class Rewritten:
    source: str
    target: str
    entries: int
    first_sequence: int
    next_sequence: int
    segments_before: int
    segments_after: int
    size_bytes_before: int
    size_bytes_after: int


def check_target(fs: FileSystem, target: str) -> None:
    """Raise RewriteRefused unless nothing, or an empty directory, is at the target."""
    try:
        names = fs.list(target)
    except FileNotFoundError:
        return
    except NotADirectoryError:
        raise RewriteRefused(f"{target}: is a file; name a directory that does not exist") from None
    if names:
        raise RewriteRefused(
            f"{target}: not empty ({len(names)} files); name a directory that does not exist, or an empty one"
        )


def rewrite(
    fs: FileSystem,
    source: str,
    target: str,
    options: WalOptions,
    read_limit: int,
    on_bytes: Callable[[int], None] | None = None,
) -> Rewritten:
    """Write `source` again as `target`.

    Raises RewriteRefused, WalCorrupt, WalLocked, WalEntryTooLarge, StorageError, OSError; the
    target is then as before.
    """
    source_real, target_real = os.path.realpath(source), os.path.realpath(target)
    if Path(target_real).is_relative_to(source_real) or Path(source_real).is_relative_to(target_real):
        raise RewriteRefused(f"{target}: overlaps the source; a log is never rewritten in place")
    check_target(fs, target)
    lock = lock_log(fs, source)
    try:
        inspection = inspect.inspect(fs, source, WalOptions(entry_bytes_max=read_limit))
        inspect.check(inspection, None)
        for finding in inspection.findings:
            if finding.row.action is not Action.OPEN and finding.row.found is not Symptom.TEMPORARY:
                can_repair = finding.row.found is not Symptom.RESET
                repair = f", or run `replog wal repair {quote(source)} --yes`" if can_repair else ""
                raise RewriteRefused(
                    f"{finding.path}: left by a crash ({finding.row.meaning}); "
                    f"open the log once{repair}, then try again"
                )
        walk = Walk(fs, source, read_limit)
        parent, name = os.path.split(target_real)
        temporary = join(parent, f".{name}.{os.getpid()}.tmp")
        fs.make_dirs(parent)
        _remove_log(fs, temporary)
        try:
            _write(fs, walk, temporary, options, on_bytes)
            _compare(Walk(fs, source, read_limit), Walk(fs, temporary, read_limit), on_bytes)
            fs.rename(temporary, target_real)
        except BaseException:
            _remove_log(fs, temporary)
            raise
        fs.sync_dir(parent)
    finally:
        lock.release()
    after = [fs.size(join(target_real, item)) for item in fs.list(target_real) if item != LOCK_NAME]
    return Rewritten(
        source=source,
        target=target,
        entries=walk.next_sequence - walk.firsts[0],
        first_sequence=walk.firsts[0],
        next_sequence=walk.next_sequence,
        segments_before=len(inspection.scans),
        segments_after=len(after),
        size_bytes_before=sum(scan.size_bytes for scan in inspection.scans),
        size_bytes_after=sum(after),
    )


def _write(
    fs: FileSystem, walk: Walk, directory: str, options: WalOptions, on_bytes: Callable[[int], None] | None
) -> None:
    wal.create(directory, options, fs=fs)
    with wal.open(directory, options, sync=wal.NoSync(), fs=fs) as log:
        for datas in _read(walk, on_bytes):
            log.append_many(datas)


def _read(walk: Walk, on_bytes: Callable[[int], None] | None = None) -> Iterator[list[bytes]]:
    for batch in walk.batches():
        yield (datas := [data for _, _, _, data in batch])
        if on_bytes is not None:
            on_bytes(sum(map(len, datas)))
    if not walk.is_whole:
        raise RewriteRefused(f"{walk.directory}: could not be read back completely; nothing was changed")


def _compare(source: Walk, copy: Walk, on_bytes: Callable[[int], None] | None) -> None:
    pairs = zip_longest(chain.from_iterable(_read(source)), chain.from_iterable(_read(copy, on_bytes)))
    if source.firsts[0] != copy.firsts[0] or any(original != copied for original, copied in pairs):
        raise RewriteRefused(f"{source.directory}: the copy does not match the source; nothing was changed")


def _remove_log(fs: FileSystem, directory: str) -> None:
    """Remove an unfinished copy."""
    if fs.exists(directory):
        for name in fs.list(directory):
            fs.remove(join(directory, name))
        os.rmdir(directory)
