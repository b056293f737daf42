"""Carries backup files between the operator's machine and a container on a host.

The hosts share no directory, and a backup beside a node would be lost with it. `/backups` therefore
stands for a directory on the operator's machine, as it does for a cluster on one host.
"""

from __future__ import annotations

import os
import secrets
import shutil
import tarfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path, PurePosixPath
from typing import Final

from replog.deploy.engine import Stream
from replog.deploy.host import Failure
from replog.deploy.hosts.inventory import Inventory
from replog.deploy.hosts.station import Station
from replog.filesystem import OS_FILE_SYSTEM, private

MOUNTED: Final = "/backups"
_FLAGS: Final = ("--allow-unencrypted", "--check", "--dry-run", "--force", "--json")
"""The options of `replog backup` that take no value, and so may precede the location."""


def location_in(inventory: Inventory, arguments: Sequence[str]) -> tuple[int, Path] | None:
    """Return the position of the backup's location and its path here; None if it is a URL."""
    for position, word in enumerate(arguments):
        before = arguments[position - 1] if position else ""
        if word.startswith("-") or (before.startswith("-") and "=" not in before and before not in _FLAGS):
            continue
        if "://" in word:
            return None
        if PurePosixPath(word).is_relative_to(MOUNTED):
            (directory := inventory.kept / "backups").mkdir(parents=True, exist_ok=True)
            return position, directory / PurePosixPath(word).relative_to(MOUNTED)
        return position, Path(word)
    return None


@contextmanager
def scratch_volume(station: Station) -> Iterator[str]:
    """Yield the mount of a new volume, for the container that reads or writes the backup."""
    name = f"{station.project}-transfer-{secrets.token_hex(4)}"
    try:
        with station.shell_stream(f"chown 10001:10001 {MOUNTED}", mount := f"{name}:{MOUNTED}").writing():
            pass
        yield mount
    finally:
        station.engine.attempt("volume", "rm", name)


def upload(station: Station, mount: str, path: Path) -> str:
    """Copy a file or a folder into the volume, and return its path in the container."""
    name = path.resolve().name
    script = f"tar x -C {MOUNTED}; chown -R 10001:10001 {MOUNTED}"
    with (
        station.shell_stream(script, mount).writing() as stream,
        tarfile.open(fileobj=stream, mode="w|", dereference=True) as archive,
    ):
        archive.add(path, arcname=name)
    return f"{MOUNTED}/{name}"


def download(station: Station, mount: str, target: Path) -> Path:
    """Copy the volume's only file to `target`, or into it if that is a folder. Returns its path."""
    written, partial = None, (target if target.is_dir() else target.parent) / f".{secrets.token_hex(4)}.partial"
    try:
        with (
            station.shell_stream(f"tar c -C {MOUNTED} .", mount).reading() as stream,
            tarfile.open(fileobj=stream, mode="r|") as archive,
        ):
            for member in archive:
                if member.isfile() and (source := archive.extractfile(member)) is not None:
                    written = target / PurePosixPath(member.name).name if target.is_dir() else target
                    with open(partial, "xb", opener=private) as file:
                        shutil.copyfileobj(source, file)
                        file.flush()
                        os.fsync(file.fileno())
        if written is None or written.exists():
            raise Failure(f"{written} exists, so the backup was not saved" if written else "no backup was written")
        partial.rename(written)
    except tarfile.TarError as error:
        raise Failure(f"{station.name}: the transfer of the backup was cut off ({error})") from None
    finally:
        partial.unlink(missing_ok=True)
    OS_FILE_SYSTEM.sync_dir(str(written.parent))
    return written


def unpack_missing(packing: Stream, directory: Path) -> int:
    """Write the files of a tar archive that `directory` lacks, and return their number."""
    count = 0
    try:
        with packing.reading() as stream, tarfile.open(fileobj=stream, mode="r|") as archive:
            for member in archive:
                path = directory.joinpath(*(part for part in member.name.split("/") if part != ".."))
                if member.isfile() and not path.exists() and (source := archive.extractfile(member)) is not None:
                    path.parent.mkdir(parents=True, exist_ok=True)
                    with open(partial := path.with_name(f".{path.name}.partial"), "wb", opener=private) as file:
                        shutil.copyfileobj(source, file)
                        file.flush()
                        os.fsync(file.fileno())
                    partial.rename(path)
                    count += 1
    except tarfile.TarError as error:
        raise Failure(f"the transfer was cut off ({error})") from None
    return count
