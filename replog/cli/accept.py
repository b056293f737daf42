"""`replog accept`: choose one node's state for the whole cluster."""

from __future__ import annotations

import time
from contextlib import suppress
from typing import Annotated, Final

import typer

from replog import wal
from replog.cli import values
from replog.cli.exit_codes import NegativeAnswer
from replog.cli.groups import Commands
from replog.cli.options import Timeout
from replog.cli.output import JSON_OPTION, print_result
from replog.errors import ConfigError, DirectoryLocked, ReplogError
from replog.filesystem import OS_FILE_SYSTEM, join
from replog.storage import hard_state
from replog.storage.acceptance import FILE_NAME, AcceptanceFile
from replog.storage.entry_frames import DATA_BYTES_MAX, EntryFrameCodec, memberships_in
from replog.storage.opening import lock_directory
from replog.storage.snapshots.store import newest_usable
from replog.storage.staging import SNAPSHOT_DIRECTORY, WAL_DIRECTORY
from replog.system.ownership import keeping_owner
from replog.text.escaping import quote
from replog.types import Membership, NodeId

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
    waits; after the timeout it withdraws the request, and exits with 1, as it does for a learner.
    """
    if not hard_state.exists(OS_FILE_SYSTEM, directory):
        raise ConfigError(
            "DATA_DIR", directory, "the data directory of a node, with a file hard_state, such as data/n1/data"
        )
    if node := _learner_in(directory):
        raise NegativeAnswer(
            f"{directory}: {node} is a learner, and the cluster adopts only a voter's state. Nothing was changed. Run"
            f" this command for a voter. To keep the state of {node}, start it, run `replog member promote"
            f" {quote(node)}`, and repeat this command"
        )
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


def _learner_in(directory: str) -> NodeId:
    """The name of the directory's node if its newest membership makes it a learner, or else ''.

    The node may be running. If its files cannot be read, the node itself decides, and logs why.
    """
    with suppress(ReplogError, OSError):
        node, snapshots = hard_state.load(OS_FILE_SYSTEM, directory).node_id, join(directory, SNAPSHOT_DIRECTORY)
        meta = newest_usable(OS_FILE_SYSTEM, snapshots) if OS_FILE_SYSTEM.exists(snapshots) else None
        newest_index, membership = (meta.index, meta.membership) if meta is not None else (0, Membership())
        with wal.Reader(join(directory, WAL_DIRECTORY), entry_bytes_max=DATA_BYTES_MAX) as reader:
            while (batch := reader.read_batch()) is not None:
                codec = EntryFrameCodec(batch.codec.length_encoding, batch.codec.checksum_type)
                for index, each in memberships_in(codec.from_wal(batch)):
                    membership = each if index > newest_index else membership
        if node in membership.members and not membership.is_voter(node):
            return node
    return ""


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
