"""`replog reset`: empty the data directory of a stopped node in place."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from replog.cli.cluster.offline import Directory
from replog.cli.output import JSON_OPTION, Form, emit_one, say
from replog.errors import ConfigError
from replog.filesystem import LOCK_NAME, OS_FILE_SYSTEM
from replog.server.reset import parts_of, reset_directory
from replog.storage.files import storage_error
from replog.storage.opening import lock_directory
from replog.system.ownership import keeping_owner


def reset(
    directory: Directory,
    yes: Annotated[bool, typer.Option("--yes", help="Confirm. Without it, nothing is changed.")] = False,
    delete: Annotated[bool, typer.Option("--delete", help="Delete the old files instead of keeping them.")] = False,
    as_json: bool = JSON_OPTION,
) -> None:
    """Empty a stopped node's data directory in place.

    At its next start the node rejoins as a learner, and gets the data from the leader. Do this only
    while a majority of the other voters has the data. The old files move to DIR/discarded-N, so
    this also works on a mount point.
    """
    has_data = _has_data(directory)
    kept = None
    if has_data:
        with keeping_owner(directory):
            lock = lock_directory(OS_FILE_SYSTEM, directory)
            try:
                kept = reset_directory(directory, keep=not delete) if yes else None
            finally:
                lock.release()
    if not has_data:
        message = f"{directory}: already empty; nothing was changed"
    elif not yes:
        message = (
            f"{directory}: a reset {'deletes' if delete else 'sets aside'} this node's log, snapshots and vote, so a "
            "majority of the other voters must have the data; nothing was changed, pass --yes to reset it"
        )
    else:
        old = f"the old files are in {kept}" if kept else "the old files were deleted"
        message = f"{directory}: reset; {old}. Start the node, and it rejoins as a learner"
    if as_json:
        emit_one(Form.JSON, {"executed": has_data and yes, "kept_in": kept})
    else:
        say(message)


def _has_data(directory: str) -> bool:
    """Whether there is anything to reset. Raises `ConfigError` for any other kind of directory."""
    allowed = "the data directory of a node (it has a file hard_state, or segments in wal)"
    path = Path(directory)
    if not path.is_dir():
        raise ConfigError("DIR", directory, allowed)
    try:
        if (path / "hard_state").exists() or any(path.glob("wal/*.wal")) or any(path.glob("snapshots/*.snap")):
            return True
        is_ours = (path / LOCK_NAME).is_file() or all(each.name == "lost+found" for each in path.iterdir())
        if not is_ours:
            raise ConfigError("DIR", directory, allowed)
        return bool(parts_of(directory))
    except OSError as error:
        raise storage_error(error, f"{directory}: reading the data directory") from error
