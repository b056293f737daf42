"""Settings: `ClusterConfig` is shared by all nodes, and `NodeConfig` is per node.

Both are immutable and validated on construction. An invalid value raises `ConfigError`.
"""

from __future__ import annotations

import math
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, fields
from datetime import date
from functools import wraps
from ipaddress import ip_address
from pathlib import PurePath
from typing import Any, Final, NamedTuple, TypeVar

from replog.cluster_version import NEWEST_VERSION, OLDEST_SERVED_VERSION
from replog.errors import ConfigError
from replog.filesystem import StrPath, expand_home, path_text
from replog.types import NodeId

KIB: Final = 1024
MIB: Final = 1024 * KIB
CALLER_BYTES_DEFAULT: Final = 3712 * MIB

_NAME = re.compile(r"[A-Za-z0-9._-]{1,64}")
_HOST = re.compile(r"[A-Za-z0-9._-]{1,253}|\[[0-9A-Fa-f:.]+(%[A-Za-z0-9._-]+)?\]")
_NAME_ALLOWED = "1 to 64 characters of A-Z a-z 0-9 . _ -"
_LENGTH_ENCODINGS = ("uint16", "uint32", "uint64", "uvarint")
_CHECKSUM_TYPES = ("crc32", "crc64")
_SYNC_MODES = ("adaptive", "inline", "thread")
VOTERS_MAX: Final = 7
SEEDS_MAX: Final = 64
_LEASE_MS_MAX: Final = 10_000
"""Bounds leases, and so the wait after a restart that shortens the election timeout."""


def check_name(field_name: str, value: object) -> None:
    """Raise `ConfigError` unless `value` is a valid node id or cluster id."""
    if not isinstance(value, str) or not _NAME.fullmatch(value):
        raise ConfigError(field_name, value, _NAME_ALLOWED)


def check_address(field_name: str, value: object) -> None:
    """Raise `ConfigError` unless `value` is `host:port` or `[IPv6]:port`. Port 0 is allowed."""
    host, separator, port = value.rpartition(":") if isinstance(value, str) else ("", "", "")
    if not separator or not _HOST.fullmatch(host) or not re.fullmatch("[0-9]{1,5}", port) or int(port) > 65535:
        raise ConfigError(field_name, value, "host:port with a port from 0 to 65535")


def is_loopback(address: str) -> bool:
    """Whether the host of `host:port` is a loopback address."""
    host = address.rpartition(":")[0].strip("[]")
    try:
        return host.lower() == "localhost" or ip_address(host).is_loopback
    except ValueError:
        return False


def check_range(field_name: str, value: object, low: float, high: float) -> None:
    """Raise `ConfigError` unless `value` is a number from `low` to `high`."""
    if isinstance(value, bool) or not isinstance(value, (int, float)) or not low <= value <= high:
        raise ConfigError(field_name, value, f"a number from {low} to {high}")


def check_whole(field_name: str, value: object, low: int, high: int) -> None:
    """Raise `ConfigError` unless `value` is an integer from `low` to `high`."""
    if type(value) is not int or not low <= value <= high:
        raise ConfigError(field_name, value, f"a whole number from {low} to {high}")


def check_flag(field_name: str, value: object) -> None:
    if not isinstance(value, bool):
        raise ConfigError(field_name, value, "True or False")


def check_choice(field_name: str, value: str, choices: tuple[str, ...]) -> None:
    if value not in choices:
        raise ConfigError(field_name, value, "one of " + ", ".join(choices))


def _set_path(settings: object, name: str, path: StrPath) -> None:
    """Set a field of frozen `settings`. A path object is stored as a string."""
    object.__setattr__(settings, name, path_text(path))


AUTHORITY_FILE: Final = "ca.crt"
REVOKED_FILE: Final = "revoked.txt"


@dataclass(frozen=True, slots=True, kw_only=True, init=False)
class CertificateFiles:
    """Paths of the PEM files for mutual TLS (mTLS)."""

    certificate: str
    """The certificate to present, followed by any intermediate certificates."""
    key: str
    """The certificate's private key."""
    authority: str
    """The trusted certificate authority (CA) certificates, one or more."""

    def __init__(self, *, certificate: StrPath, key: StrPath, authority: StrPath) -> None:
        _set_path(self, "certificate", certificate)
        _set_path(self, "key", key)
        _set_path(self, "authority", authority)

    @classmethod
    def in_directory(cls, directory: StrPath) -> CertificateFiles:
        """The files `tls.crt`, `tls.key` and `ca.crt` in `directory`.

        `replog cert` and Kubernetes TLS secrets use these names.
        """
        inside = PurePath(directory)
        return cls(
            certificate=str(inside / "tls.crt"), key=str(inside / "tls.key"), authority=str(inside / AUTHORITY_FILE)
        )

    @property
    def revoked(self) -> str:
        """Path of the optional revocation list, `revoked.txt` next to the CA file."""
        return str(PurePath(self.authority).with_name(REVOKED_FILE))


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterConfig:
    """Settings that all nodes share. Peers compare them in every handshake.

    The timers, `lease_drift_percent`, `state_digest_entries` and `entry_bytes_max` (below 16 MiB)
    can be changed by restarting one node at a time. Peers refuse a node that differs in any other.
    """

    cluster_id: str = "replog"
    """Name of the cluster. Nodes and clients that name another cluster are refused."""
    initial_members: Mapping[NodeId, str] = field(default_factory=dict)
    """The voters that bootstrap the cluster, as a mapping from node id to `host:port`.

    A new cluster starts only once all of them are up. The setting must be the same on all of them,
    and empty on a node that joins later. At most 7 voters.
    `join` and `expected_size` are an alternative that needs no list of node ids.
    """
    length_encoding: str = "uint32"
    """Encoding of an entry's length in the log: `uint16`, `uint32`, `uint64` or `uvarint`."""
    checksum_type: str = "crc32"
    """Checksum of log entries: `crc32` (IEEE) or `crc64` (GO-ISO)."""
    entry_bytes_max: int = 8 * MIB
    """Maximum size of one command, in bytes. Later requests wait behind a large command.

    At most 64 MiB, or 32 KiB with the `uint16` length encoding.
    """
    tick_ms: int = 20
    """Duration of a tick in milliseconds. Heartbeat interval and election timeout count ticks."""
    heartbeat_ticks: int = 5
    """Heartbeat interval in ticks (100 ms by default). Keep it well below the election timeout."""
    election_timeout_ticks_min: int = 50
    """Minimum election timeout in ticks (1 s by default), at least twice `heartbeat_ticks`.

    A follower also refuses to vote for this long after it last heard from its leader (leader
    stickiness).
    """
    election_timeout_ticks_max: int = 100
    """Maximum election timeout in ticks (2 s by default).

    The followers of a silent leader first campaign in a fixed order, from the minimum on. For other
    attempts, each picks a random timeout between the minimum and the maximum (Raft paper, 5.2).
    """
    lease_drift_percent: int = 10
    """Maximum clock drift between nodes, in percent. Leader leases are shortened accordingly."""

    state_digest_entries: int = 4096
    """The most entries between two comparisons of the nodes' results and states.

    They also compare by time, and repair a node that differs from the majority. 0 disables that,
    and the check of a replay against the recorded outcomes.
    """

    def __post_init__(self) -> None:
        check_name("cluster_id", self.cluster_id)
        if not isinstance(self.initial_members, Mapping):
            raise ConfigError("initial_members", self.initial_members, "addresses by node, as {'n1': 'host:port'}")
        object.__setattr__(self, "initial_members", dict(self.initial_members))  # defensive copy
        for node, address in self.initial_members.items():
            check_name("initial_members", node)
            check_address(f"initial_members.{node}", address)
        if len(self.initial_members) > VOTERS_MAX:
            raise ConfigError("initial_members", len(self.initial_members), f"at most {VOTERS_MAX} voters")
        if len(set(self.initial_members.values())) != len(self.initial_members):
            raise ConfigError("initial_members", dict(self.initial_members), "a different address for each node")
        check_choice("length_encoding", self.length_encoding, _LENGTH_ENCODINGS)
        check_choice("checksum_type", self.checksum_type, _CHECKSUM_TYPES)
        entry_limit = 32 * KIB if self.length_encoding == "uint16" else 64 * MIB
        check_whole("entry_bytes_max", self.entry_bytes_max, 1, entry_limit)
        check_whole("tick_ms", self.tick_ms, 1, 10_000)
        check_whole("heartbeat_ticks", self.heartbeat_ticks, 1, 1_000)
        check_whole("election_timeout_ticks_min", self.election_timeout_ticks_min, 2 * self.heartbeat_ticks, 100_000)
        check_whole(
            "election_timeout_ticks_max", self.election_timeout_ticks_max, self.election_timeout_ticks_min + 1, 200_000
        )
        check_whole("lease_drift_percent", self.lease_drift_percent, 0, 90)
        check_whole("state_digest_entries", self.state_digest_entries, 0, 2**31)

    def fingerprint(self) -> str:
        """The settings that peers compare, except `initial_members`, as `name=value` pairs."""
        return " ".join(f"{name}={getattr(self, name)}" for name in _AGREED)

    @classmethod
    def from_fingerprint(cls, fingerprint: str) -> ClusterConfig | None:
        """The settings that have this fingerprint; None if it is invalid or has unknown ones."""
        pairs = dict(pair.partition("=")[::2] for pair in fingerprint.split(" "))
        if tuple(pairs) != _AGREED:
            return None
        try:
            values: dict[str, Any] = {name: int(text) if text.isdecimal() else text for name, text in pairs.items()}
            return cls(**values)
        except (ConfigError, ValueError):
            return None

    @property
    def lease_promise_ms(self) -> int:
        """For how long after a heartbeat a leader may rely on this node not to vote."""
        return min(self.election_timeout_ticks_min * self.tick_ms, _LEASE_MS_MAX)

    def members_fingerprint(self) -> str:
        """`initial_members` as `name=value` pairs. Peers must agree on it unless one has none."""
        return " ".join(f"initial_members.{node}={address}" for node, address in sorted(self.initial_members.items()))


# A field that is added later may appear in the fingerprint only when it differs from its default.
# Otherwise old nodes would refuse new ones, and a rolling upgrade would be impossible.
_AGREED: Final = (
    "length_encoding",
    "checksum_type",
    "entry_bytes_max",
    "tick_ms",
    "heartbeat_ticks",
    "election_timeout_ticks_min",
    "election_timeout_ticks_max",
    "lease_drift_percent",
    "state_digest_entries",
)


def first_difference(field_name: str, found: str, expected: str) -> tuple[str, str, str]:
    """The first setting in which two fingerprints differ, and its two values."""
    theirs, ours = (dict(pair.partition("=")[::2] for pair in text.split(" ")) for text in (found, expected))
    for name in {**ours, **theirs}:
        if theirs.get(name) != ours.get(name) and "=" in expected:
            return name, theirs.get(name, "(nothing)"), ours.get(name, "(nothing)")
    return field_name, found, expected


_POSITIVE: Final = (1, 2**40)
_NON_NEGATIVE: Final = (0, 2**53)
_RANGES: Final = {
    "expected_size": (0, VOTERS_MAX),
    "segment_bytes_max": (4 * KIB, 16 * 1024 * MIB),
    "cluster_version_max": (OLDEST_SERVED_VERSION, NEWEST_VERSION),
    "leader_priority": (0, 100),
    "snapshots_retained": (1, 100),
    "thrifty_after_requests": _NON_NEGATIVE,
    "snapshot_entries": _NON_NEGATIVE,
    "snapshot_bytes": _NON_NEGATIVE,
    "trailing_entries": _NON_NEGATIVE,
    "trailing_bytes": _NON_NEGATIVE,
    "disk_reserve_bytes": _NON_NEGATIVE,
    "memory_limit_bytes": _NON_NEGATIVE,
    "promote_lag_entries": _NON_NEGATIVE,
    "snapshot_bytes_per_second": _NON_NEGATIVE,
    "scrub_bytes_per_second": _NON_NEGATIVE,
    "corrupt_bytes_max": _NON_NEGATIVE,
}
"""The valid values of a node's integer settings. All others must be `_POSITIVE`."""


REMOVED_SETTINGS: Final = {
    "direct_port": "peers use bind_address, or peer_bind_address for a separate port",
    "http_address": "use bind_address, which also serves /metrics, /livez and /readyz",
    "log_tail_entries": "use trailing_entries",
    "quickest_majority_after": "use thrifty_after_requests",
    "snapshot_from_follower": "the leader sends snapshots, and snapshot_bytes_per_second limits that load",
    "tls_authority": "use tls_ca",
}
"""The replacement for each setting of a node that no longer exists."""
_Class = TypeVar("_Class", bound=type[Any])


def refuse_removed(name: str, source: str, value: object) -> None:
    """Raise `ConfigError` if `name` is a removed setting. `source` says where it was given."""
    if name in REMOVED_SETTINGS:
        raise ConfigError(source, value, f"nothing, as this setting was removed; {REMOVED_SETTINGS[name]}")


def _refusing_removed_settings(cls: _Class) -> _Class:
    """Name the replacement of a removed argument, which Python's own `TypeError` does not."""
    init = cls.__init__

    @wraps(init)
    def checked(self: object, /, *args: object, **settings: object) -> None:
        for name, value in settings.items():
            refuse_removed(name, name, value)
        init(self, *args, **settings)

    cls.__init__ = checked
    return cls


class AppSources(NamedTuple):
    """What `replog serve` knows about an application's settings besides the values in its file."""

    path: str | None
    variables: Mapping[str, str]
    """The environment variables that begin with ``REPLOG_APP_``."""


@_refusing_removed_settings
@dataclass(frozen=True, slots=True, kw_only=True)
class NodeConfig:
    """Settings of one node. They may differ between the nodes of a cluster."""

    node_id: NodeId
    """Name of this node, unique in the cluster: 1 to 64 letters, digits, `.`, `_` or `-`."""
    data_dir: StrPath
    """The node's data directory, created if missing. It cannot be shared with another node."""
    bind_address: str = "127.0.0.1:0"
    """The `host:port` to listen on, for clients, peers and HTTP. Port 0 picks a free port.

    It is not derived from `initial_members`. A node warns if it does not listen at its member
    address.
    """
    advertise_address: str = ""
    """The `host:port` at which others reach this node. If empty, the bind address is used."""
    peer_bind_address: str = ""
    """A separate `host:port` to listen on for peer traffic. If empty, peers use `bind_address`.

    If set, peers are not served at `bind_address`, and `advertise_address` refers to this listener.
    """
    service_bind_address: str = ""
    """The `host:port` at which a service with a port of its own (`HasPort`) listens.

    If empty, it is the service's `default_port` on the host of `bind_address`, or any free port if
    that has port 0. It has no effect without such a service.
    """
    join: Sequence[str] = ()
    """Seed addresses (`host:port`) at which a node with an empty directory finds its cluster.

    The leader adds it as a learner. A name may resolve to several addresses, including this node's.
    A member asks them only while it has no leader. They cannot be combined with `initial_members`.
    """
    expected_size: int = 0
    """Found a new cluster once this many empty nodes, at most 7, have met through `join`.

    They must also be a majority of the seed addresses, and know of no existing cluster. With 0 this
    node never initiates that. Once the cluster has this many voters, `auto_replace` keeps them, and
    this node joins as a standby, which votes only when it takes another node's place.
    """
    accept_joins: bool = True
    """Whether this node, as leader, adds nodes that ask to `join`. Set it on all nodes."""
    auto_replace: bool = True
    """Whether this node, as leader, replaces absent members of a cluster that nodes `join`.

    A new node then takes the place of a voter that stops or does not answer, and may reuse its id
    or its address. Dead members are removed, but never below the intended size. If false, all of
    that needs an operator. Set it on all nodes.
    """
    dead_member_seconds: float = 600.0
    """How long a member is silent before `auto_replace` removes it; `inf` disables removals.

    It is at least five maximum election timeouts. A removed member that returns joins again.
    """
    certificates: StrPath = ""
    """Directory with `tls.crt`, `tls.key` and `ca.crt`, as created by `replog cert node`.

    If set, the node accepts only TLS, and reloads the files when they change. Without certificates
    it uses plaintext, and listens only on a loopback address.
    """
    tls_certificate: StrPath = ""
    """PEM file with the node's certificate, as an alternative to `certificates`.

    Requires `tls_key` and `tls_ca`.
    """
    tls_key: StrPath = ""
    """PEM file with the private key of `tls_certificate`."""
    tls_ca: StrPath = ""
    """PEM file with the certificate authorities (CAs) trusted to sign node and client
    certificates.
    """
    insecure: bool = field(default=False, repr=False)
    """Serve peers and clients without certificates, on a loopback address.

    Any process on the machine can then read and change all data. Without this choice, a node that
    has no certificates serves only the program that embeds it. In a configuration file, the setting
    belongs under `[process]`.
    """
    insecure_anywhere: bool = False
    """Allow plaintext on any address.

    Anyone who can connect can then read and change all data, without authentication.
    """
    segment_bytes_max: int = 64 * MIB
    """Size in bytes at which the log rolls over to a new segment."""
    preallocate: bool = True
    """Preallocate log segments, which speeds up fsync and reveals a full disk early."""
    disk_reserve_bytes: int = 16 * MIB
    """Size in bytes of the file `reserve`, at most a sixteenth of the filesystem.

    When the disk is full, the node spends it on votes, deletions and compaction.
    """
    disk_reserve_for_state: bool = True
    """Refuse writes unless there is space to copy the files of a state on disk.

    Without that space, backups and snapshots for peers fail, and a full disk may stop the node.
    """
    memory_limit_bytes: int = 0
    """Refuse writes before the process uses this many bytes of memory; 0 for no limit.

    Deletions still work, as on a full disk. It has an effect only on Linux.
    """
    memory_limit_from_cgroup: bool = False
    """Also observe the memory limits of the process's cgroups, such as that of its container.

    `replog serve` turns this on unless it is set. An application that embeds a node may use most of
    its limit for other things, so it must opt in.
    """
    sync_mode: str = "adaptive"
    """Where fsync runs: `inline` on the event loop, in a `thread`, or `adaptive`.

    `adaptive` switches between the two according to fsync latency and load. It also uses the
    thread while a `DiskStateMachine` competes for the disk.
    """
    thrifty_after_requests: int = 6
    """Number of consecutive small requests in a tick after which thrifty replication starts.

    The leader then sends only to the fastest majority, and the other voters catch up at the next
    tick. 0 disables thrifty replication.
    """
    snapshot_entries: int = 1_000_000
    """Take a snapshot after this many entries since the last one; 0 disables this trigger."""
    snapshot_bytes: int = 256 * MIB
    """Take a snapshot after this many bytes of log since the last one; 0 disables this trigger."""
    snapshot_replay_seconds: float = 4.0
    """Take a snapshot once the commands since the last one have taken this long to apply.

    This bounds the replay after a crash. It waits longer if snapshots are slow, and keeps as much
    log as the two thresholds above would. 0 disables it and the snapshot at a clean stop, and so
    does disabling both of those thresholds.
    """
    snapshots_retained: int = 2
    """Number of snapshots to keep. An older one is the fallback if the newest is corrupt."""
    trailing_entries: int = 100_000
    """Number of entries that log compaction keeps, so that slow followers need no snapshot.

    For a member that is absent or further behind, a node whose state has 4 MiB or more keeps log of
    up to half that size, while its disk allows. 0 here or in `trailing_bytes` turns that off too.
    """
    trailing_bytes: int = 64 * MIB
    """Limit in bytes on the entries kept by `trailing_entries`. Only whole segments are removed."""
    caller_bytes_max: int = CALLER_BYTES_DEFAULT
    """Memory budget in bytes for the requests and responses of all network clients.

    Each kind of buffer gets a fixed share. Requests that exceed it fail with `Busy`.
    """
    cache_bytes: int = 64 * MIB
    """Size in bytes of the cache of recent entries. Other entries are read from disk."""
    append_bytes_max: int = MIB
    """Maximum bytes of entries per AppendEntries message. Flow control may lower it."""
    append_entries_max: int = 32_768
    """Maximum number of entries per AppendEntries message."""
    in_flight_messages_max: int = 64
    """Maximum number of unacknowledged AppendEntries messages per follower (pipelining depth)."""
    in_flight_bytes_max: int = 32 * MIB
    """Maximum unacknowledged bytes per follower. Flow control may lower it."""
    uncommitted_bytes_max: int = 64 * MIB
    """Maximum bytes of uncommitted entries. Further proposals raise `Busy`."""
    unapplied_entries_max: int = 1_000_000
    """Maximum number of committed but unapplied entries. Further proposals raise `Busy`."""
    inbox_proposals_max: int = 65_536
    """Maximum number of queued proposals. Further callers wait (backpressure)."""
    turn_bytes_max: int = 8 * MIB
    """Maximum bytes of proposals per write batch (group commit). Lowered on slow disks."""
    reads_waiting_max: int = 65_536
    """Maximum number of reads waiting for a read index. Further reads raise `Busy`."""
    outbox_bytes_max: int = 64 * MIB
    """Maximum bytes queued per peer. Above it, the oldest append is dropped and resent later."""
    snapshot_chunk_bytes: int = 512 * KIB
    """Size in bytes of the chunks in which snapshots are sent."""
    snapshot_chunks_in_flight: int = 8
    """Maximum number of unacknowledged snapshot chunks per receiver."""
    snapshot_bytes_per_second: int = 0
    """Rate limit for sending snapshots, in bytes per second; 0 means unlimited."""
    scrub_interval_seconds: float = 600.0
    """Pause between background scrubs, which verify the data directory; 0 disables them."""
    scrub_bytes_per_second: int = 8 * MIB
    """Rate limit for the reads of a background scrub, in bytes per second; 0 means unlimited."""
    corrupt_bytes_max: int = 256 * MIB
    """Limit on the corrupt log bytes and snapshots that are kept for inspection after a repair."""
    backup_to: StrPath = ""
    """Where the leader continuously uploads backups: a folder, or `s3://BUCKET/PREFIX`.

    Set the same location on every node. Empty disables continuous backup.
    """
    backup_interval_seconds: float = 3.0
    """Time between uploads of the log. A disaster loses about this much, plus one upload."""
    backup_retention_seconds: float = 7 * 86_400.0
    """How far back a continuous backup can be restored (7 days by default); `inf` keeps it all."""
    backup_recipients: Sequence[str] = ()
    """Public age keys (`age1...`) to which this node encrypts backups.

    Set the same keys on every node. They need the `age` extra. Empty disables encryption.
    """
    backup_verify_seconds: float = 6 * 3600.0
    """How often the leader downloads and verifies the newest backup; `inf` disables that."""
    promote_lag_entries: int = 1_000
    """Maximum lag, in entries, at which a learner counts as caught up.

    Whatever this limit is, the learner must also hold everything that was committed one maximum
    election timeout ago.
    """
    auto_promote: bool = True
    """Whether this node, as leader, promotes learners to voters once they have caught up.

    Read replicas are never promoted. If false, learners wait for an explicit `promote`.
    """
    auto_readmit: bool = True
    """Whether a member that has lost its data directory or its hard state rejoins automatically.

    As leader, this node readmits such a member as a learner. It also replaces a lost hard state of
    its own, helps a majority to replace theirs, and follows members to new addresses. If false, all
    of that needs an operator. Set it on all nodes.
    """
    leader_priority: int = 0
    """Preference for this node as the leader, from 0 to 100.

    A handover or a failover prefers the healthy voter with the highest priority. If another one
    leads, leadership moves there after ten seconds by default.
    """
    cluster_version_max: int = NEWEST_VERSION
    """Upper limit on the cluster version while this node is a member; at least 16.

    Set it to the current version during an upgrade to keep a rollback possible. It never lowers the
    cluster version.
    """
    code_version: str = ""
    """A name for the application's code on this node, such as a release number or a commit hash.

    If empty, a fingerprint of the state machine's source, its imports and the code that is wired
    into it is used. Set it if commands depend on something else, such as a data file. It must then
    change whenever their behaviour may. In a file, put it in quotes: an unquoted 2.10 is a number,
    and is read as "2.1".
    """
    project: str = ""
    """The name of the deployment, for `replog status` and the status page. Compose sets it."""
    git_commit: str = ""
    """The commit of this node's code, for the same two places. `replog compose` sets it.

    Unlike `code_version`, it has no effect on a rollout.
    """
    assume_version_2_log: bool = False
    """Start even if the log has a command that builds before cluster version 3 applied differently.

    The command is replayed under the rules of version 2. The startup error explains when this is
    safe.
    """
    discard: Sequence[str] = ()
    """Stored objects, attributes and fields to delete if this node's code does not have them.

    It lets an unchanged earlier release start after a later one has added them. The startup error
    names each, as in `Shop.orders[].tax`. If the later release has removed one instead, this
    confirms that it restarts from its initial value. Remove the setting once the rollback is
    complete.
    """
    app_settings: Mapping[str, object] = field(default_factory=dict, repr=False, hash=False)
    """The settings of the application's services, as in the section `[app]` of the file."""
    _replog_app_sources: AppSources | None = field(default=None, repr=False, compare=False)

    def __post_init__(self) -> None:
        check_name("node_id", self.node_id)
        for name in ("data_dir", "certificates", "tls_certificate", "tls_key", "tls_ca", "backup_to"):
            _set_path(self, name, getattr(self, name))
        if not isinstance(self.data_dir, str) or not self.data_dir or "\0" in self.data_dir:
            raise ConfigError("data_dir", self.data_dir, "a path")
        check_address("bind_address", self.bind_address)
        if self.advertise_address:
            check_address("advertise_address", self.advertise_address)
        if self.peer_bind_address:
            check_address("peer_bind_address", self.peer_bind_address)
        if self.service_bind_address:
            check_address("service_bind_address", self.service_bind_address)
            is_shared = self.service_bind_address in (self.bind_address, self.peer_bind_address)
            if is_shared and not self.service_bind_address.endswith(":0"):
                raise ConfigError("service_bind_address", self.service_bind_address, "another port than the node's own")
        if not isinstance(self.app_settings, Mapping):
            raise ConfigError("app_settings", self.app_settings, "values by name, as {'cache_bytes': 4096}")
        object.__setattr__(self, "app_settings", dict(self.app_settings))  # defensive copy
        for each in fields(NodeConfig):
            if type(each.default) is bool:
                check_flag(each.name, getattr(self, each.name))
            elif type(each.default) is int:
                check_whole(each.name, getattr(self, each.name), *_RANGES.get(each.name, _POSITIVE))
        self._check_code_version()
        for name in ("project", "git_commit"):
            if not isinstance(getattr(self, name), str):
                raise ConfigError(name, getattr(self, name), "text")
        self._check_discard()
        self._check_joining()
        self._check_certificates()
        self._check_backup()
        check_choice("sync_mode", self.sync_mode, _SYNC_MODES)
        check_range("scrub_interval_seconds", self.scrub_interval_seconds, 0, 2**53)
        check_range("snapshot_replay_seconds", self.snapshot_replay_seconds, 0, 2**53)

    def _check_code_version(self) -> None:
        """TOML and YAML read an unquoted version as a number or a date."""
        given: object = self.code_version
        if isinstance(given, bool) or not isinstance(given, str | int | float | date | None):
            raise ConfigError("code_version", given, "text, such as a release number or a commit hash")
        object.__setattr__(self, "code_version", "" if given is None else str(given).strip())

    def _check_discard(self) -> None:
        paths: object = self.discard
        if isinstance(paths, str) or not isinstance(paths, Sequence) or not all(type(each) is str for each in paths):
            raise ConfigError("discard", paths, "a list of paths, as ['Shop.orders[].tax']")
        object.__setattr__(self, "discard", tuple(paths))

    def _check_joining(self) -> None:
        if isinstance(self.join, str | bytes) or not isinstance(self.join, Sequence):
            raise ConfigError("join", self.join, "a list of addresses, as ['host:port']")
        for seed in self.join:
            check_address("join", seed)
            host, _, port = seed.rpartition(":")
            if not int(port) or host in ("0.0.0.0", "[::]"):  # noqa: S104 - nothing is bound here
                raise ConfigError("join", seed, "the host and port at which a node can be reached")
        object.__setattr__(self, "join", tuple(dict.fromkeys(self.join)))
        if len(self.join) > SEEDS_MAX:
            raise ConfigError("join", len(self.join), f"at most {SEEDS_MAX} addresses")
        check_range("dead_member_seconds", self.dead_member_seconds, 0, math.inf)
        if self.expected_size and not self.join:
            raise ConfigError("expected_size", self.expected_size, "0, unless `join` has the nodes' addresses")

    def check_seeds(self, cluster: ClusterConfig) -> None:
        """Raise `ConfigError` if both `join` and `initial_members` are set.

        An initial member founds a cluster without asking the seeds whether one exists.
        """
        if self.join and cluster.initial_members:
            raise ConfigError(
                "initial_members",
                dict(cluster.initial_members),
                "no value, because `join` is set; a member does not need it, and `expected_size` founds a new cluster",
            )

    def _check_backup(self) -> None:
        """The node checks the syntax of `backup_to`."""
        if not isinstance(self.backup_to, str):
            raise ConfigError("backup_to", self.backup_to, "a path, or s3://BUCKET/PREFIX")
        check_range("backup_interval_seconds", self.backup_interval_seconds, 0.01, 86_400)
        check_range("backup_retention_seconds", self.backup_retention_seconds, 1, math.inf)
        check_range("backup_verify_seconds", self.backup_verify_seconds, 0.01, math.inf)
        keys: object = [self.backup_recipients] if isinstance(self.backup_recipients, str) else self.backup_recipients
        if not isinstance(keys, Sequence) or not all(
            isinstance(key, str) and key.strip()[:4].lower() == "age1" for key in keys
        ):
            # The value is not shown, as it may be a private key.
            raise ConfigError("backup_recipients", "...", "public keys (age1...), as `age-keygen -y FILE` prints them")
        object.__setattr__(self, "backup_recipients", tuple(keys))

    def _check_certificates(self) -> None:
        if not isinstance(self.certificates, str):
            raise ConfigError("certificates", self.certificates, "a path")
        files = {name: getattr(self, name) for name in ("tls_certificate", "tls_key", "tls_ca")}
        for name, path in files.items():
            if not isinstance(path, str) or (not path and any(files.values())):
                raise ConfigError(name, path, "a PEM file; set all of tls_certificate, tls_key, tls_ca")
            if path and self.certificates:
                raise ConfigError(name, path, "no value, because `certificates` is set")

    def check_plain_text(self) -> None:
        """Raise `ConfigError` if the node would serve plaintext on a non-loopback address."""
        for name in ("bind_address", "peer_bind_address", "service_bind_address"):
            address = getattr(self, name)
            if address and not (is_loopback(address) or self.certificate_files or self.insecure_anywhere):
                raise ConfigError(
                    name,
                    address,
                    f"127.0.0.1 or [::1] without certificates; create them (`replog cert node {self.node_id}`) and set "
                    "`certificates`, or set `insecure_anywhere`, which gives anyone who can connect full access",
                )

    @property
    def serves_others(self) -> bool:
        """Whether the node may accept peers and clients, and not only its own program's calls."""
        return self.certificate_files is not None or self.insecure or self.insecure_anywhere

    def check_serves_peers(self) -> None:
        """Raise `ConfigError` unless the node may be one of several members."""
        if not self.serves_others:
            raise ConfigError(
                "certificates",
                "",
                f"a directory from `replog cert node {self.node_id}`, because the node has peers; or insecure=True in "
                "NodeConfig, which gives every process on this machine full access",
            )

    @property
    def certificate_files(self) -> CertificateFiles | None:
        """The configured TLS files, or `None` for plaintext."""
        if self.certificates:
            return CertificateFiles.in_directory(expand_home(str(self.certificates)))
        if self.tls_certificate:
            certificate, key, ca = (
                expand_home(str(path)) for path in (self.tls_certificate, self.tls_key, self.tls_ca)
            )
            return CertificateFiles(certificate=certificate, key=key, authority=ca)
        return None

    @property
    def directory(self) -> str:
        """`data_dir` as a string, with a leading `~` expanded."""
        return expand_home(str(self.data_dir))


TEST_MIN: Final[Mapping[str, int]] = {
    "segment_bytes_max": 4 * KIB,
    "disk_reserve_bytes": 64 * KIB,
    "snapshot_entries": 50,
    "snapshot_bytes": 0,
    "trailing_entries": 10,
    "cache_bytes": 16 * KIB,
    "append_bytes_max": KIB,
    "append_entries_max": 8,
    "in_flight_messages_max": 3,
    "in_flight_bytes_max": 4 * KIB,
    "turn_bytes_max": 2 * KIB,
    "snapshot_chunk_bytes": 64,
    "snapshot_chunks_in_flight": 2,
    "promote_lag_entries": 5,
}
"""Tiny limits for tests: `NodeConfig(..., **TEST_MIN)` reaches them within dozens of entries."""
