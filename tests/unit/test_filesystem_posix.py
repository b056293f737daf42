"""Locks, links, modes and file numbers of POSIX filesystems."""

from __future__ import annotations

import errno
import fcntl
import grp
import os
import pwd
import stat
from contextlib import closing
from pathlib import Path

import pytest

from replog import wal
from replog.filesystem import LockHeld, OsFileSystem, file_number


def test_where_a_directory_cannot_be_locked_a_file_in_it_is(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    flock = fcntl.flock

    def only_files(descriptor: int, operation: int) -> None:
        if stat.S_ISDIR(os.fstat(descriptor).st_mode):
            raise OSError(errno.ENOTSUP, "as some network file systems answer")
        flock(descriptor, operation)

    monkeypatch.setattr(fcntl, "flock", only_files)
    first = OsFileSystem().lock(str(tmp_path))

    with pytest.raises(LockHeld) as caught:
        OsFileSystem().lock(str(tmp_path))

    assert caught.value.pid == os.getpid()
    first.release()
    OsFileSystem().lock(str(tmp_path)).release()


@pytest.mark.parametrize("call", ["lock", "open"])
def test_a_symbolic_link_in_a_files_place_is_not_followed(call: str, tmp_path: Path) -> None:
    victim = tmp_path / "victim"
    victim.write_text("precious")
    (tmp_path / "lock").symlink_to(victim)

    with pytest.raises(OSError, match=f"a symbolic link to {victim}, which is not followed") as refused:
        getattr(OsFileSystem(), call)(str(tmp_path / "lock"))

    assert refused.value.errno == errno.ELOOP
    assert victim.read_text() == "precious"


def test_a_log_that_others_may_write_in_is_refused(tmp_path: Path) -> None:
    wal.create(str(tmp_path))
    tmp_path.chmod(0o777)

    for call in (wal.open, wal.create):
        with pytest.raises(wal.WalExposed, match=r"it is world-writable \(mode 0777\).*chmod"):
            call(str(tmp_path))


@pytest.mark.parametrize(
    ("mode", "members", "found"),
    [
        (0o770, ["mallory"], "it is writable by mallory through group 4711 (mode 0770)"),
        (0o750, ["mallory"], ""),
        (0o770, [], ""),
        (0o770, ["root"], ""),
    ],
)
def test_a_group_may_write_where_nobody_else_belongs_to_it(
    mode: int, members: list[str], found: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """So it is with the groups that many systems give to each user."""
    monkeypatch.setattr("grp.getgrgid", lambda _: grp.struct_group(("staff", "x", 4711, members)))
    monkeypatch.setattr("pwd.getpwall", lambda: [pwd.struct_passwd(("root", "x", os.geteuid(), 0, "", "/", ""))])
    tmp_path.chmod(mode)

    assert OsFileSystem().exposure(str(tmp_path)).replace(f"group {tmp_path.stat().st_gid}", "group 4711") == found


def test_what_is_no_regular_file_is_refused_and_nobody_hangs(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe")

    with pytest.raises(OSError, match="not a regular file"):
        OsFileSystem().open(str(tmp_path / "pipe"))


@pytest.mark.platform
def test_a_copy_of_a_file_has_another_number_and_a_renamed_one_has_not(tmp_path: Path) -> None:
    fs = OsFileSystem()
    file = fs.create(str(tmp_path / "first"))
    file.pwrite(b"same", 0)
    number = file_number(file)
    file.close()
    if not number:
        pytest.skip("this filesystem counts no generations")
    fs.rename(str(tmp_path / "first"), str(tmp_path / "renamed"))
    (tmp_path / "copy").write_bytes((tmp_path / "renamed").read_bytes())

    with closing(fs.open(str(tmp_path / "renamed"))) as renamed, closing(fs.open(str(tmp_path / "copy"))) as copy:
        assert file_number(renamed) == number
        assert file_number(copy) not in (0, number)


def test_a_child_neither_keeps_a_lock_that_was_released_nor_releases_one(tmp_path: Path) -> None:
    lock = OsFileSystem().lock(str(tmp_path))
    asked, asks = os.pipe()
    child = os.fork()
    if child == 0:
        lock.release()
        os.write(asks, b"!")
        os._exit(0)
    os.read(asked, 1)
    with pytest.raises(LockHeld):
        OsFileSystem().lock(str(tmp_path))
    os.waitpid(child, 0)

    other = os.fork()
    if other == 0:
        os.read(asked, 1)  # it holds its copy until it is told
        os._exit(0)
    lock.release()
    OsFileSystem().lock(str(tmp_path)).release()
    os.write(asks, b"!")
    os.waitpid(other, 0)
    os.close(asked)
    os.close(asks)
