"""`replog backup restore --check`: tries whether the application's code can replay a backup.

A restored node stops if its code gives the backup's commands other outcomes, as after a bad
release. To find that out while the old cluster still runs, the trial restores a temporary single
node, and starts it in a child process, which is this module as a program.

Only the application's code can fail the trial. A trial that cannot finish for any other reason
proves nothing, and must not stand between an operator and a restore.
"""

from __future__ import annotations

import asyncio
import logging
import os
import shutil
import subprocess
import sys
import threading
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, BinaryIO, Final, cast

from replog.cli.installed_code import has_other_code
from replog.cli.output import print_warning
from replog.config import MIB, NodeConfig
from replog.errors import ApplicationOutdated, ConfigError, ReplogError, SnapshotCorrupt, StateMachineFailed
from replog.filesystem import free_bytes
from replog.node.driver.watchdog import OnlyLogged
from replog.restore import RestorePlan, restore_node
from replog.restore.sources import RestoreSource
from replog.server.config_file import Configuration, load
from replog.server.state_machine import EVENTS, KEY_VALUE, SQL, load_application
from replog.statemachine import StateMachine
from replog.storage import state_directory
from replog.types import EntryFrames

FREE_BYTES_MIN: Final = 256 * MIB
"""The space that the trial leaves to a running node, besides room for a copy of its state files."""
_SERVICE_CLASSES: Final = {KEY_VALUE: "KeyValueStore", SQL: "SQLService", EVENTS: "EventLogService"}
_POLL_SECONDS: Final = 0.05
_REPLAYED: Final = "replayed"
_REFUSED: Final = "refused"
"""The child writes its verdict to a file of this name. An exit code could be the application's."""
_BEFORE_REMEDY: Final = " Nothing was changed."
"""What follows this in a node's error is advice for a real node, and would mislead the operator."""


class TrialInconclusive(Exception):
    """The trial could not finish, for a reason that says nothing about the application's code."""


def try_replay(plan: RestorePlan, target: Configuration, config: str | None, environment: Mapping[str, str]) -> bool:
    """Replay `plan` with the code of `target`, which was loaded from `config` and `environment`.

    Returns False for a built-in service with the backup's code version, which needs no trial.
    Raises `ApplicationOutdated` if the code cannot serve the backup, or else `TrialInconclusive` if
    the trial cannot finish. The target's data is not touched, so its node may be running.
    """
    if target.process.app in _SERVICE_CLASSES:
        if plan.state_machine not in ("", _SERVICE_CLASSES[target.process.app]):
            raise TrialInconclusive(
                f"the setting app does not name the backup's state machine, {plan.state_machine}; set REPLOG_APP to"
                " what you pass to `replog serve`"
            )
        if _has_code_of(plan, target):
            return False
    data = Path(target.node.directory).absolute()
    # The system's temporary directory is often in memory. The name is fixed, so that the next trial
    # removes the files of one that was killed.
    parent = next(each for each in (data, *data.parents) if os.path.isdir(each))
    directory = parent / f"replog-trial-{target.node.node_id}.tmp"
    shutil.rmtree(directory, ignore_errors=True)
    try:
        space = _Space(parent, FREE_BYTES_MIN + _size_bytes(data / state_directory.NAME))
        space.check()
        directory.mkdir(mode=0o700)
        trial = _isolated(target, directory)
        restore_node(
            replace(plan, _replog_source=_GuardedSource(plan._replog_source, space)), trial.cluster, trial.node
        )
        _run_child([sys.executable, "-P", "-m", __name__, str(directory), config or ""], environment, space)
        if (directory / _REPLAYED).exists():
            return True
        if not (directory / _REFUSED).exists():
            raise TrialInconclusive("the temporary node has ended without a result")
        problem = (directory / _REFUSED).read_text(encoding="utf-8")
    except (ReplogError, OSError) as error:
        raise TrialInconclusive(str(error)) from error
    finally:
        shutil.rmtree(directory, ignore_errors=True)
    raise ApplicationOutdated(
        "this code cannot serve that point of the backup; nothing was changed. Install the code of that time, and "
        "repeat the command. To take this code's outcomes instead, pass --no-check, and then run `replog accept "
        f"DATA_DIR` on one node. A temporary node has reported: {problem}"
    )


def runs_other_code(
    plan: RestorePlan, target: Configuration, config: str | None, environment: Mapping[str, str]
) -> bool:
    """Whether `target` names code that may not be the backup's. Most restores need no trial."""
    app = target.process.app
    if not plan._replog_code_versions or plan.state_machine not in ("", _SERVICE_CLASSES.get(app, plan.state_machine)):
        return False  # the program that embeds or serves the node names its state machine
    return app in _SERVICE_CLASSES or has_other_code(plan._replog_code_versions, config, environment)


def _has_code_of(plan: RestorePlan, target: Configuration) -> bool:
    """Whether the built-in service of `target` has the code version of every replayed command."""
    from replog.node.code_version import identify_code

    code = identify_code(cast("StateMachine", load_application(target.process.app)), target.node.code_version)
    return all(map(code.matches, plan._replog_code_versions))


def _isolated(target: Configuration, directory: Path) -> Configuration:
    """The temporary node's settings. It has no peers and no backup location."""
    node = NodeConfig(
        node_id=target.node.node_id,
        data_dir=str(directory / "data"),
        code_version=target.node.code_version,
        discard=target.node.discard,
        cluster_version_max=target.node.cluster_version_max,
        app_settings=target.node.app_settings,
        _replog_app_sources=target.node._replog_app_sources,
        preallocate=False,
        disk_reserve_for_state=False,
    )
    # A sole member never dials its own address.
    return replace(target, cluster=replace(target.cluster, initial_members={node.node_id: "127.0.0.1:1"}), node=node)


def _run_child(command: list[str], environment: Mapping[str, str], space: _Space) -> None:
    with subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL) as child:  # noqa: S603
        try:
            while child.poll() is None:
                space.check()
                with suppress(subprocess.TimeoutExpired):
                    child.wait(_POLL_SECONDS)
        finally:
            child.kill()


# -- disk space --


def _size_bytes(directory: Path) -> int:
    total = 0
    for parent, _, names in os.walk(directory):
        for name in names:
            with suppress(OSError):  # a running node removes files
                total += Path(parent, name).stat().st_size
    return total


class _Space:
    """Ends the trial before the filesystem at `path` has less than `kept_bytes` free."""

    def __init__(self, path: Path, kept_bytes: int) -> None:
        self._path, self._kept_bytes = str(path), kept_bytes

    def check(self, needed_bytes: int = 0) -> None:
        if free_bytes(self._path) - needed_bytes < self._kept_bytes:
            raise TrialInconclusive(f"it would leave less than {self._kept_bytes // MIB} MiB free in {self._path}")


class _GuardedSink:
    def __init__(self, sink: BinaryIO, space: _Space) -> None:
        self._sink, self._space = sink, space

    def write(self, data: bytes) -> int:
        self._space.check(len(data))
        return self._sink.write(data)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._sink, name)


class _GuardedSource(RestoreSource):
    """Checks the space before each piece, since a compressed backup does not show its full size."""

    def __init__(self, source: RestoreSource, space: _Space) -> None:
        self._source, self._space, self.snapshot = source, space, source.snapshot

    def write(self, sink: BinaryIO) -> None:
        self._source.write(cast("BinaryIO", _GuardedSink(sink, self._space)))

    def entries(self) -> Iterator[EntryFrames]:
        for frames in self._source.entries():
            self._space.check(frames.size_bytes)
            yield frames


# -- the child process --


def _end_with_parent(directory: Path) -> None:
    """Remove the trial's files and end this process when the parent has ended, in whatever way.

    A command that never returns would otherwise occupy a core beside a running node. The parent
    holds the other end of standard input, and the application gets an empty input instead.
    """
    pipe = os.dup(0)
    with open(os.devnull, "rb") as empty:
        os.dup2(empty.fileno(), 0)

    def wait() -> None:
        os.read(pipe, 1)
        shutil.rmtree(directory, ignore_errors=True)
        os._exit(1)

    threading.Thread(target=wait, name="replog-parent", daemon=True).start()


async def _replay(directory: Path, config: str | None) -> None:
    """Write the verdict and end the process. A clean stop would write a snapshot for nothing."""
    from replog.node.driver.watchdog import Watchdog
    from replog.node.internals import group_of
    from replog.security.authority import Authority
    from replog.server.process import make_node

    trial = _isolated(load(config, os.environ), directory)
    # The node has a CA of its own, so that other users of this machine cannot read the data.
    certificates = str(directory / "certificates")
    Authority.create(str(directory / "authority")).certify_node(certificates, trial.node.node_id)
    trial = replace(trial, node=replace(trial.node, certificates=certificates))
    try:
        node = make_node(trial)
    except ConfigError as error:  # the application cannot be loaded
        (directory / _REFUSED).write_text(str(error), encoding="utf-8")
        return
    group_of(node).services.omit_resources()
    # The node's own watchdog is silent, because logging is disabled.
    Watchdog(
        "the trial",
        lambda: node.applied_index,
        OnlyLogged(),
        node.state_machine,
        lambda text, *values: print_warning(text % values),
    ).start()
    failure: BaseException | None
    try:
        await node.start()
        while (failure := node.failure) is None and node.not_ready_reason():  # noqa: ASYNC110
            await asyncio.sleep(_POLL_SECONDS)
    except ReplogError as error:
        failure = error
    if failure is None:
        (directory / _REPLAYED).touch()
    elif _is_fault_of_code(failure):
        problem = str(failure).partition(_BEFORE_REMEDY)[0]
        (directory / _REFUSED).write_text(problem, encoding="utf-8")
    else:
        sys.stderr.write(f"{failure}\n")
    os._exit(0)


def _is_fault_of_code(failure: BaseException) -> bool:
    """The source has been verified, so `SnapshotCorrupt` means that this code cannot read it."""
    cause = failure.__cause__
    while cause is not None and not isinstance(cause, OSError | MemoryError):
        cause = cause.__cause__
    return cause is None and isinstance(failure, ApplicationOutdated | StateMachineFailed | SnapshotCorrupt)


if __name__ == "__main__":
    _end_with_parent(Path(sys.argv[1]))
    logging.disable()  # the temporary node has the name of the real one, which may still be serving
    asyncio.run(_replay(Path(sys.argv[1]), sys.argv[2] or None))
