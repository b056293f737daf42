"""The rule `files`: the contract of `HasStateFiles`, on which transfers and repairs rely."""

from __future__ import annotations

import io
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from hashlib import sha256
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

from replog.cluster_version import NEWEST_VERSION
from replog.replica.application.state_files import StateFiles
from replog.statemachine import DiskStateMachine, HasStateFiles, StateFile
from replog.testing.machines import hooks
from replog.testing.machines.checks import Checks
from replog.testing.machines.hooks import StateMachineFault
from replog.testing.machines.loading import scratch_scope
from replog.testing.machines.storage import StorageDriver
from replog.types import Index

__tracebackhide__ = True  # as in `suite`

_RULE: Final = "files"
_Contents = dict[StateFile, bytes]


class FileChecks:
    """Checks one kind of `DiskStateMachine` with `HasStateFiles`."""

    def __init__(self, checks: Checks) -> None:
        # Old cluster versions do not use the files, and may have other results: measure them again.
        checks = Checks(
            checks.make,
            checks.commands,
            checks.queries,
            compare_snapshots=checks.compare_snapshots,
            cluster_version=NEWEST_VERSION,
        )
        self._checks, self._driver = checks, StorageDriver(checks, _RULE)
        self._seen: dict[str, bytes] = {}
        """The longest contents that each name has had."""

    @scratch_scope()
    def check(self) -> int:
        """Return the number of files that were transferred. Raises `StateMachineFault`."""
        driver, transferred, following = self._driver, 0, dict(self._driver.spans)
        leader = driver.machine_at(0)
        contents = _listed(leader, "in a new machine")
        for before, index in driver.spans:
            driver.apply(leader, before, index)
            flush = driver.freeze(leader, index)
            _verified([*contents, *_files_of(leader).listed()], f"before the flush of checkpoint {index}")
            with _never_overwritten(contents, index):
                driver.flush(flush, index)
            contents = _listed(leader, f"after checkpoint {index}")
            self._check_immutable(contents, index)
            self._check_peer(contents, index)
            transferred += self._check_transfer(before, index, following.get(index, index))
        return transferred

    def _check_immutable(self, contents: _Contents, index: Index) -> None:
        for file, data in contents.items():
            shorter, self._seen[file.name] = sorted((data, self._seen.get(file.name, b"")), key=len)
            if not self._seen[file.name].startswith(shorter):
                text = f"{file.name!r} has other contents than before. A changed file needs a new name"
                raise StateMachineFault(_RULE, f"after checkpoint {index}, {text}")

    @scratch_scope()
    def _check_peer(self, contents: _Contents, index: Index) -> None:
        """A peer with other checkpoints must be able to repair the files, also after a restart."""
        where = f"after checkpoint {index} and a restart"
        peer = self._driver.machine_at(index)
        stored = _listed(peer, f"after checkpoint {index}")
        peer, _ = self._driver.reopen(peer, (index,), where)
        if difference := stored.keys() ^ _listed(peer, where).keys():
            names = sorted({each.name for each in difference})
            raise StateMachineFault(_RULE, f"{where}, state_files differs in {names}. `open` must load the list")
        _check_supplies(peer, contents, f"at index {index}, a node that took its checkpoints at other times")

    @scratch_scope()
    def _check_transfer(self, before: Index, index: Index, after: Index) -> int:
        """Send the state at `index` to an empty follower, and to one that is at `before`."""
        driver, body = self._driver, io.BytesIO()
        leader = driver.machine_at(before, index)
        if _files_of(leader).for_snapshot() is None:
            return 0
        flush = driver.freeze(leader, index)
        with hooks.must_not_raise(
            _RULE, f"at checkpoint {index}, snapshot_without_files failed:", but=(StateMachineFault,)
        ):
            write = _files_of(leader).machine.snapshot_without_files().write
            try:
                driver.apply(leader, index, after)
                driver.flush(flush, index)
            finally:
                hooks.in_worker(partial(write, body)).result()
        if _files_of(leader).for_snapshot() is None:
            return 0
        contents = _listed(leader, f"after checkpoint {index}, whose flush followed later commands")
        for held in sorted({0, before}):
            where = f"after restore_with_files of checkpoint {index} at a node with {held} commands"
            follower = _restored(driver.machine_at(held), body.getvalue(), contents)
            driver.store(follower, index)
            _listed(follower, where)
            _check_supplies(follower, contents, f"{where}, that node")
            self._checks.check_continues(follower, index, _RULE, where)
            driver.check_restart(follower, (index,), f"{where}, a checkpoint and a restart")
        crashed = _restored(driver.machine_at(before), body.getvalue(), contents)
        driver.check_restart(crashed, (0, before), "after a crash between restore_with_files and the next checkpoint")
        return len(contents)


def _files_of(machine: DiskStateMachine) -> StateFiles:
    """The machine as a node sees it, except that a failing method is a fault."""

    def guard(method: str, call: Callable[[], Any], _default: object) -> Any:
        with hooks.must_not_raise(_RULE, f"{method} failed:"):
            return call()

    assert isinstance(machine, HasStateFiles)
    return StateFiles(machine, "", guard)  # only the pool needs the directory, and it is not used


def _listed(machine: DiskStateMachine, where: str) -> _Contents:
    files = _files_of(machine)
    contents = _verified(hooks.in_worker(files.listed).result(), where)
    if suspects := files.suspects():
        raise StateMachineFault(_RULE, f"{where}, corrupt_files reports {suspects[0]}, but all files are intact")
    return contents


def _verified(files: Sequence[StateFile], where: str) -> _Contents:
    contents = {}
    for file in files:
        what = f"{where}, the listed file {file.name!r}"
        advice = ". Keep a file until a flush no longer lists it"
        with hooks.must_not_raise(_RULE, f"{what} cannot be read:", advice), Path(file.path).open("rb") as opened:
            data = contents[file] = opened.read(file.size_bytes)
        if len(data) != file.size_bytes:
            raise StateMachineFault(_RULE, f"{what} has {len(data)} bytes, but size_bytes is {file.size_bytes}")
        if file.sha256 and sha256(data).digest() != file.sha256:
            raise StateMachineFault(_RULE, f"{what} does not match its sha256")
    return contents


@contextmanager
def _never_overwritten(contents: _Contents, index: Index) -> Iterator[None]:
    """A node's snapshots keep hard links to the files, even once these are no longer listed."""
    with TemporaryDirectory(prefix="replog-check-") as pool:
        links = {file: Path(pool, str(number)) for number, file in enumerate(contents)}
        with suppress(OSError):  # the filesystem has no hard links
            for file, link in links.items():
                link.hardlink_to(file.path)
        yield
        for file, link in links.items():
            if file.sha256 and link.exists() and not link.read_bytes().startswith(contents[file]):
                text = f"has overwritten {file.name!r}. Write other contents to a new file"
                raise StateMachineFault(_RULE, f"the flush of checkpoint {index} {text}")


def _check_supplies(machine: DiskStateMachine, contents: _Contents, who: str) -> None:
    read = _files_of(machine).read_own
    for file, data in contents.items():
        half = len(data) // 2
        parts = (partial(read, file, 0, half), partial(read, file, half, len(data) - half))
        if file.sha256 and b"".join(hooks.in_worker(part).result() for part in parts) != data:
            raise StateMachineFault(
                _RULE,
                f"{who} cannot supply the file {file.name!r} for a repair. The same commands must give the same"
                " files on every node, or read_state_file must produce them",
            )


def _restored(machine: DiskStateMachine, body: bytes, contents: _Contents) -> DiskStateMachine:
    """As on a node, the files arrive under other names, and those that are not moved disappear."""
    with TemporaryDirectory(prefix="replog-check-") as incoming:
        files = [replace(file, path=str(Path(incoming, f"incoming-{number}"))) for number, file in enumerate(contents)]
        for file, data in zip(files, contents.values(), strict=True):
            Path(file.path).write_bytes(data)
        with hooks.must_not_raise(_RULE, "restore_with_files raised"):
            hooks.in_worker(partial(_files_of(machine).machine.restore_with_files, io.BytesIO(body), files)).result()
    return machine
