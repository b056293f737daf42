"""What the disk boundary promises, of the operating system's and of the one in memory alike."""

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
from replog.filesystem import FileSystem, LockHeld, OsFileSystem, file_number, join, raw_pwrite
from replog.testing.disks.memory_files import MemoryFileSystem


@pytest.fixture(params=["os", "memory"])
def disk(request: pytest.FixtureRequest, tmp_path: Path) -> tuple[FileSystem, str]:
    """A filesystem and a directory in it that is not there yet."""
    return (OsFileSystem(), str(tmp_path / "a" / "b")) if request.param == "os" else (MemoryFileSystem(), "a/b")


def test_a_file_is_written_read_cut_and_extended_by_offsets(disk: tuple[FileSystem, str]) -> None:
    fs, directory = disk
    fs.make_dirs(directory)
    fs.make_dirs(directory)
    file = fs.create(join(directory, "file"))

    assert file.pwrite(b"abc", 2) == 3
    assert file.pread(100, 0) == b"\0\0abc"
    assert file.pread(2, 3) == b"bc"
    assert file.pread(2, 99) == b""
    file.truncate(3)
    file.allocate(6)
    assert (file.size(), file.pread(100, 0)) == (6, b"\0\0a\0\0\0")
    file.allocate(2)
    assert file.size() == 6
    write, handle = raw_pwrite(file)
    assert write(handle, memoryview(b"xy"), 0) == 2
    file.sync()
    file.close()
    file.close()

    with pytest.raises(OSError):  # noqa: PT011 - any of them
        file.pread(1, 0)
    with pytest.raises(OSError):  # noqa: PT011
        file.pwrite(b"x", 0)
    assert fs.open(join(directory, "file")).pread(100, 0) == b"xya\0\0\0"
    assert fs.size(join(directory, "file")) == 6


def test_names_are_made_listed_renamed_and_removed(disk: tuple[FileSystem, str]) -> None:
    fs, directory = disk
    with pytest.raises(FileNotFoundError):
        fs.list(directory)
    fs.make_dirs(directory)
    for name in ("b", "a"):
        fs.create(join(directory, name)).pwrite(name.encode(), 0)

    with pytest.raises(FileExistsError):
        fs.create(join(directory, "a"))
    with pytest.raises(FileNotFoundError):
        fs.open(join(directory, "c"))
    assert fs.list(directory) == ["a", "b"]
    kept = fs.open(join(directory, "b"))
    fs.rename(join(directory, "a"), join(directory, "b"))
    fs.sync_dir(directory)
    assert (fs.list(directory), fs.open(join(directory, "b")).pread(9, 0), kept.pread(9, 0)) == (["b"], b"a", b"b")
    fs.remove(join(directory, "b"))
    assert not fs.exists(join(directory, "b"))
    assert fs.exists(directory)


@pytest.mark.parametrize("of", ["directory", "file"])
def test_a_lock_is_held_once_and_names_its_holder(of: str, disk: tuple[FileSystem, str]) -> None:
    fs, directory = disk
    fs.make_dirs(directory)
    path = directory if of == "directory" else join(directory, "lock")
    first = fs.lock(path)

    with pytest.raises(LockHeld) as caught:
        fs.lock(path)

    if isinstance(fs, OsFileSystem):
        assert caught.value.pid == os.getpid()
    assert caught.value.errno == errno.EWOULDBLOCK
    first.release()
    first.release()
    fs.lock(path).release()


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


def test_a_file_that_is_open_for_reading_only_is_not_written(disk: tuple[FileSystem, str]) -> None:
    fs, directory = disk
    fs.make_dirs(directory)
    fs.create(join(directory, "file")).close()

    with pytest.raises(OSError):  # noqa: PT011
        fs.open(join(directory, "file")).pwrite(b"x", 0)


def test_a_directory_below_a_file_is_not_made(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"")

    with pytest.raises(NotADirectoryError):
        OsFileSystem().make_dirs(str(tmp_path / "file" / "below"))


def test_paths_are_joined_with_one_stroke() -> None:
    assert [join("a", "b"), join("a/", "b"), join("/", "b"), join("", "b")] == ["a/b", "a/b", "/b", "b"]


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
