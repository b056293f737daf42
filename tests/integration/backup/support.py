"""What the backup tests share."""

import asyncio
import io
import json
from pathlib import Path

from replog import ClusterConfig, Node, NodeConfig
from replog.backup import Catalog
from replog.client.cluster_report import report_of
from replog.config import KIB
from replog.replica.application import Application
from replog.types import EntryKind
from tests.integration.cluster_of_nodes import until
from tests.unit.replica.harness import Register

COMPACTING = {"segment_bytes_max": 4 * KIB, "trailing_entries": 0, "trailing_bytes": 0, "snapshots_retained": 1}
"""A snapshot discards the log before it."""
NEVER = {"backup_interval_seconds": 3600}
KEY_FILE = Path(__file__).parents[2] / "data" / "compat" / "backup-1-age" / "key.txt"
PUBLIC, PRIVATE = KEY_FILE.read_text().split()[-2:]


def commands_at(location, identities=(), **point):
    """The commands that a `Register` has at a point of a backup."""
    found = Catalog(location, identities=identities).select(**point)
    machine = Register()
    with found.open_snapshot() as stream:
        body = io.BytesIO(stream.read())
    Application.quiet(machine).loader.restore(
        found.snapshot.index, body, cluster_version=found.snapshot.cluster_version
    )
    commands = machine.commands
    for frames in found.entries():
        commands += [
            data for kind, data in zip(frames.kinds, frames.payloads, strict=True) if kind == EntryKind.COMMAND
        ]
    return commands


class Writer:
    """Proposes numbered commands, and remembers them."""

    def __init__(self):
        self.commands = []

    async def write(self, node, count=1, padding=b""):
        batch = [b"c%d" % number + padding for number in range(len(self.commands), len(self.commands) + count)]
        await node.propose_many(batch)
        self.commands += batch
        return list(self.commands)


async def shipped(node):
    """Wait until the store has all that the leader `node` has applied.

    With `NEVER`, no round of uploads is running or requested afterwards, so later writes stay out
    of the store until the test asks for them.
    """
    await node.read_barrier()
    index = node.applied_index
    is_on_request = node.config.backup_interval_seconds == NEVER["backup_interval_seconds"]

    def is_uploaded():
        tenure = node._shipper._tenure
        if is_on_request and (tenure is None or not _is_between_rounds(tenure)):
            return False
        if node.status().backup.index >= index:
            return True
        if is_on_request:
            tenure._is_due.set()
        return False

    await until(is_uploaded)


def _is_between_rounds(tenure):
    """The uploading task waits for this event only while it sleeps."""
    return bool(tenure._is_due._waiters) and not tenure._is_due.is_set()


def notes_of(cluster):
    """The notes of `replog status` about backups."""
    report = report_of({node.bound_address: json.loads(node.status().to_json()) for node in cluster.nodes.values()})
    return tuple(note for note in report.notes if "backup" in note)


async def a_moment():
    """Longer than the error of the mapping from cluster time to wall-clock time."""
    await asyncio.sleep(0.05)


def pass_time(node, seconds):
    """Advance the cluster time of a leader."""
    node._group.started().replica.log.clock._now_ms += round(1000 * seconds)


def real_node(directory, machine=Register, **settings):
    """A single node with a data directory."""
    cluster = ClusterConfig(initial_members={"n1": "127.0.0.1:0"})
    return Node(
        cluster, NodeConfig(node_id="n1", data_dir=directory, preallocate=False, insecure=True, **settings), machine()
    )


def corrupt_snapshot(directory):
    path = max(directory.glob("snapshots/*.snap"))
    with path.open("r+b") as file:
        file.seek(-1, io.SEEK_END)
        file.write(b"?")
