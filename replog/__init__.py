"""replog: a Raft replicated log for Python.

You write a deterministic state machine, and replog replicates it durably across a cluster, which
stays available while a majority of its nodes is up::

    class Counter(replog.StateMachine):
        def __init__(self) -> None:
            self.value = 0

        def apply(self, entry: replog.Entry) -> bytes:
            self.value += int(entry.payload)
            return str(self.value).encode()

        def snapshot(self) -> replog.SnapshotWriter:
            return replog.BytesSnapshot(str(self.value).encode())

        def restore(self, source: BinaryIO) -> None:
            self.value = int(source.read())

    cluster = replog.ClusterConfig(initial_members={"n1": "127.0.0.1:7001"})
    config = replog.NodeConfig(node_id="n1", data_dir="data/n1", bind_address="127.0.0.1:7001")
    async with replog.Node(cluster, config, Counter()) as node:
        await node.propose(b"3")     # returns b"3", once it is durable on a majority
        await node.read_barrier()    # now the local state has every acknowledged write

The public API is what `__all__` lists here and in these packages. All other modules are internal.

==================  ==========================================================
`replog.service`    a state machine's routes, roles and background work
`replog.objects`    replicated objects, collections, queues, locks, elections
`replog.kv`         the key-value store, its client and its etcd API
`replog.events`     the event log: append, read, subscribe, named consumers
`replog.blocking`   the node and the client for programs with threads
`replog.client`     the asyncio client and the admin client
`replog.sqlite`     replicated SQLite
`replog.backup`     listing, verifying and reading backups
`replog.restore`    restoring a new cluster from a backup
`replog.tracing`    OpenTelemetry spans for requests
`replog.errors`     the exceptions
`replog.testing`    test clusters, state machine checks, linearizability
`replog.wal`        the write-ahead log, usable alone
`replog.raft`       the protocol without I/O, usable alone
==================  ==========================================================
"""

from typing import TYPE_CHECKING

from replog._exports import lazy
from replog.errors import (
    Busy,
    CommandFailed,
    ConfigError,
    DiskFull,
    HistoryCompacted,
    IdempotencyKeyReused,
    IndexUnknown,
    LeaseLost,
    LocalFailure,
    NodeStopped,
    NotLeader,
    OutcomeUnknown,
    RepairPending,
    ReplogError,
    StateCorrupt,
    Unavailable,
    UpgradePending,
)
from replog.version import __version__ as __version__

if TYPE_CHECKING:
    from replog import backup, blocking, client, errors, events, kv, objects, raft, restore, testing, tracing, wal
    from replog import service as service
    from replog import sqlite as sqlite
    from replog.blocking.threaded_node import ThreadedNode
    from replog.client.client import ReplogClient
    from replog.config import CertificateFiles, ClusterConfig, NodeConfig
    from replog.node.node import Node
    from replog.node.status import NodeStatus
    from replog.objects.binding import named
    from replog.objects.changes import Change
    from replog.objects.declarations import migration, removed, renamed_from
    from replog.objects.encoding.scalars import register_type
    from replog.objects.moments import now, uuid4
    from replog.objects.moments import random as random
    from replog.objects.replicated import Replicated, command, query
    from replog.raft.rules.membership import AddLearner, AddVoter, RemoveNode, UpdateMember
    from replog.service.query_deadline import interruptible
    from replog.statemachine import (
        AppliesInSteps,
        BytesSnapshot,
        Checkpoint,
        CommandError,
        DiskStateMachine,
        HasMetrics,
        HasStateFiles,
        LongPolling,
        ScreensCommands,
        SnapshotWriter,
        StateFile,
        StateMachine,
        UsesWallClock,
    )
    from replog.types import Entry, EntryId, EntryKind, Member, Membership, Role, SnapshotMeta
else:
    __getattr__, __dir__ = lazy(
        __name__,
        {
            "blocking.threaded_node": ["ThreadedNode"],
            "client.client": ["ReplogClient"],
            "config": ["CertificateFiles", "ClusterConfig", "NodeConfig"],
            "node.node": ["Node"],
            "node.status": ["NodeStatus"],
            "objects.binding": ["named"],
            "objects.changes": ["Change"],
            "objects.declarations": ["migration", "removed", "renamed_from"],
            "objects.moments": ["now", "random", "uuid4"],
            "objects.replicated": ["Replicated", "command", "query"],
            "objects.encoding.scalars": ["register_type"],
            "raft.rules.membership": ["AddLearner", "AddVoter", "RemoveNode", "UpdateMember"],
            "service.query_deadline": ["interruptible"],
            "statemachine": [
                "AppliesInSteps",
                "BytesSnapshot",
                "ScreensCommands",
                "Checkpoint",
                "CommandError",
                "DiskStateMachine",
                "HasMetrics",
                "HasStateFiles",
                "StateFile",
                "LongPolling",
                "SnapshotWriter",
                "StateMachine",
                "UsesWallClock",
            ],
            "types": ["Entry", "EntryId", "EntryKind", "Member", "Membership", "Role", "SnapshotMeta"],
        },
    )

_QUALIFIED_ONLY = ["random"]
"""`from replog import *` would replace the standard module of this name."""
__all__ = [
    "AddLearner",
    "AddVoter",
    "AppliesInSteps",
    "Busy",
    "BytesSnapshot",
    "CertificateFiles",
    "Change",
    "Checkpoint",
    "ClusterConfig",
    "CommandError",
    "CommandFailed",
    "ConfigError",
    "DiskFull",
    "DiskStateMachine",
    "Entry",
    "EntryId",
    "EntryKind",
    "HasMetrics",
    "HasStateFiles",
    "HistoryCompacted",
    "IdempotencyKeyReused",
    "IndexUnknown",
    "LeaseLost",
    "LocalFailure",
    "LongPolling",
    "Member",
    "Membership",
    "Node",
    "NodeConfig",
    "NodeStatus",
    "NodeStopped",
    "NotLeader",
    "OutcomeUnknown",
    "RemoveNode",
    "RepairPending",
    "Replicated",
    "ReplogClient",
    "ReplogError",
    "Role",
    "ScreensCommands",
    "SnapshotMeta",
    "SnapshotWriter",
    "StateCorrupt",
    "StateFile",
    "StateMachine",
    "ThreadedNode",
    "Unavailable",
    "UpdateMember",
    "UpgradePending",
    "UsesWallClock",
    "backup",
    "blocking",
    "client",
    "command",
    "errors",
    "events",
    "interruptible",
    "kv",
    "migration",
    "named",
    "now",
    "objects",
    "query",
    "raft",
    "register_type",
    "removed",
    "renamed_from",
    "restore",
    "testing",
    "tracing",
    "uuid4",
    "wal",
]
