"""`replog accept`: choose one node's state for the whole cluster."""

from __future__ import annotations

import time
from typing import Annotated, Final

import typer

from replog.cli import values
from replog.cli.exit_codes import NegativeAnswer
from replog.cli.groups import Commands
from replog.cli.options import Timeout
from replog.cli.output import JSON_OPTION, print_result
from replog.errors import ConfigError, DirectoryLocked
from replog.filesystem import OS_FILE_SYSTEM, join
from replog.storage import hard_state
from replog.storage.acceptance import FILE_NAME, AcceptanceFile
from replog.storage.opening import lock_directory
from replog.system.ownership import keeping_owner

_POLL_SECONDS: Final = 0.05

app = Commands()


@app.command(short_help="Make one node's state that of the cluster.")
def accept(
    directory: Annotated[
        str,
        typer.Argument(metavar="DATA_DIR", parser=values.path, help="Data directory of a voter, running or stopped."),
    ],
    timeout: Timeout = 60.0,
    as_json: bool = JSON_OPTION,
) -> None:
    """Make one node's state that of the cluster, to end a dispute or a blocked rollout.

    Run it for one node only. Nodes with another state replace theirs, so results that they have
    acknowledged may change. A stopped node acts when it starts. For a running node the command
    waits; after the timeout it withdraws the request, and exits with 1.
    """
    if not hard_state.exists(OS_FILE_SYSTEM, directory):
        raise ConfigError("DATA_DIR", directory, "the data directory of a node, with a file hard_state")
    marker = AcceptanceFile(OS_FILE_SYSTEM, directory)
    with keeping_owner(directory):
        try:
            lock = lock_directory(OS_FILE_SYSTEM, directory)
        except DirectoryLocked:
            lock = None
        if lock is None:
            _ask_running_node(marker, directory, timeout)
            text = "the node has accepted its state; `replog status` shows whether the others have it yet"
        else:
            try:
                marker.create()
            finally:
                lock.release()
            text = (
                "start this node and any other that is stopped, and the cluster adopts this node's state. To cancel"
                f" before that, delete {join(directory, FILE_NAME)}"
            )
    print_result(as_json, {"directory": directory, "pending": lock is not None}, f"{directory}: {text}")


def _ask_running_node(marker: AcceptanceFile, directory: str, timeout: float) -> None:
    deadline = time.monotonic() + timeout
    try:
        marker.create()
        while marker.exists():
            if time.monotonic() > deadline:
                raise NegativeAnswer(
                    f"{directory}: the cluster has not adopted this node's state within {timeout:g} s, so the request"
                    " is withdrawn; an adoption that has begun may still complete. Check with `replog status` that"
                    " a majority is running this release, and try again, with a longer --timeout for a large state"
                )
            time.sleep(_POLL_SECONDS)
    finally:
        marker.remove()  # also after Ctrl-C, or it could replace the others' states much later
