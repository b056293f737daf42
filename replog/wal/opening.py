"""Creating and opening a log. A log is fully verified before it accepts appends."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from typing import TYPE_CHECKING

from replog.errors import WalExists, WalExposed, WalLocked, WalMissing
from replog.filesystem import OS_FILE_SYSTEM, FileSystem, Lock, LockHeld, StrPath, anchored, join, path_text
from replog.wal.format import codec_of
from replog.wal.format.header import new_header
from replog.wal.log import Log, RolloverCallback, disk_error
from replog.wal.options import WalOptions
from replog.wal.recovery.apply import Recovery, apply
from replog.wal.recovery.inspect import check, inspect
from replog.wal.segment import Segment, make_segment, parse_reset_name, parse_segment_name
from replog.wal.sync import GroupedSync, SyncPolicy

if TYPE_CHECKING:
    from replog.wal.metrics import WalMetrics


def exists(directory: StrPath, *, fs: FileSystem = OS_FILE_SYSTEM) -> bool:
    """Whether `directory` exists and contains a log."""
    try:
        names = fs.list(path_text(directory))
    except FileNotFoundError:
        return False
    return any(parse_segment_name(name) is not None or parse_reset_name(name) is not None for name in names)


def create(directory: StrPath, options: WalOptions | None = None, *, fs: FileSystem = OS_FILE_SYSTEM) -> None:
    """Create an empty log, and its directory if needed.

    Atomic, and durable on return. Raises `WalExists`, `WalLocked`, `WalExposed`, `DiskFull` or
    `WalFailed`.
    """
    directory = path_text(directory)
    options = options or WalOptions()
    header = new_header(options, options.first_sequence)
    try:
        fs.make_dirs(directory)
        lock = lock_log(fs, directory)
        try:
            if exists(directory, fs=fs):
                raise WalExists(directory)
            make_segment(fs, directory, header, options.preallocation).close()
        finally:
            lock.release()
    except OSError as error:
        raise disk_error(error, f"{directory}: creating the log") from error


def open_log(
    directory: StrPath,
    options: WalOptions | None = None,
    *,
    sync: SyncPolicy | None = None,
    durable_sequence: int | None = None,
    on_rollover: RolloverCallback | None = None,
    on_shrink: Callable[[], None] | None = None,
    metrics: WalMetrics | None = None,
    fs: FileSystem = OS_FILE_SYSTEM,
) -> Log:
    """Lock the log, verify every entry, recover from any crash, and open it for appending.

    `sync` is the sync policy, by default `GroupedSync`. If the caller knows that all entries before
    `durable_sequence` were durable, a shorter log raises `WalEntriesLost`. `Log.recovery` reports
    what recovery did.

    `on_shrink` is called before the last segment is truncated, replaced, or sealed below
    `segment_bytes_max`, also by recovery. It must not use the log, and an `OSError` fails the log.

    Raises `WalMissing`, `WalLocked`, `WalExposed`, `DiskFull`, `WalFailed` on an I/O error, or
    `WalCorrupt` on corruption, in which case nothing was changed.
    """
    directory = path_text(directory)
    options = options or WalOptions()
    policy: SyncPolicy = sync if sync is not None else GroupedSync()
    try:
        if not exists(directory, fs=fs):
            raise WalMissing(directory)
        directory = anchored(fs, directory)
        with ExitStack() as on_failure:
            lock = lock_log(fs, directory)
            on_failure.callback(lock.release)
            segments, recovery = _recover(fs, directory, options, durable_sequence, on_shrink)
            active = segments[-1]
            codec = codec_of(
                options.length_encoding or active.codec.length_encoding,
                options.checksum_type or active.codec.checksum_type,
                options.entry_bytes_max,
            )
            file = on_failure.enter_context(closing(fs.open(active.path, writable=True)))
            # The previous process may have died before syncing, so what was just read may be only
            # in the page cache.
            file.sync()
            fs.sync_dir(directory)
            # Readahead has cached the preallocated zeros in large folios. Small writes into those
            # are slow, because the kernel walks all their blocks.
            file.drop_cache()
            log = Log(
                fs, directory, options, codec, segments, file, lock, recovery, policy, on_rollover, metrics, on_shrink
            )
            on_failure.pop_all()
            return log
    except OSError as error:
        raise disk_error(error, f"{directory}: opening the log") from error


def _recover(
    fs: FileSystem,
    directory: str,
    options: WalOptions,
    durable_sequence: int | None,
    on_shrink: Callable[[], None] | None,
) -> tuple[Sequence[Segment], Recovery]:
    _forget_lost_writes(fs, directory)
    inspection = inspect(fs, directory, options)
    check(inspection, durable_sequence)
    if on_shrink is not None and inspection.cut is not None:
        on_shrink()
    recovered = apply(fs, inspection, options)
    if recovered.reset_finished:
        inspection = inspect(fs, directory, options)
        check(inspection, durable_sequence)
    return inspection.segments, recovered


def _forget_lost_writes(fs: FileSystem, directory: str) -> None:
    """Evict the last segment from the page cache, so that recovery reads what is on disk.

    Otherwise acknowledged entries could be lost:

    1. An fsync fails. The kernel keeps serving the pages, but never writes them to disk.
    2. The log is reopened, trusts those entries, and appends after them.
    3. The next fsync succeeds, and the new entries are acknowledged.
    4. A power failure leaves a hole before them.
    """
    names = fs.list(directory)
    segments = [name for name in names if parse_segment_name(name) is not None]
    resets = [name for name in names if parse_reset_name(name) is not None]
    for name in [*segments[-1:], *resets]:
        with closing(fs.open(join(directory, name))) as file:
            file.drop_cache()


def lock_log(fs: FileSystem, directory: str) -> Lock:
    """Lock the directory exclusively. Raises `WalLocked` or `WalExposed`."""
    exposure = fs.exposure(directory)
    if exposure:
        raise WalExposed(directory, exposure)
    try:
        return fs.lock(directory)
    except LockHeld as held:
        raise WalLocked(directory, held.pid) from None
