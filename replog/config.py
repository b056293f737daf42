"""Configuration: `ClusterConfig` is the same on every node, `NodeConfig` belongs to one.

Both are frozen, and checked when they are made. A wrong value raises `ConfigError` with the field,
the value and what is allowed.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from ipaddress import ip_address
from pathlib import PurePath
from typing import Final

from replog.cluster_version import NEWEST_VERSION, VERSION_2
from replog.compat import settings as old_settings
from replog.errors import ConfigError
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


def check_name(field_name: str, value: object) -> None:
    """Raise `ConfigError` unless `value` may name a node or a cluster."""
    if not isinstance(value, str) or not _NAME.fullmatch(value):
        raise ConfigError(field_name, value, _NAME_ALLOWED)


def check_address(field_name: str, value: object) -> None:
    """Raise `ConfigError` unless `value` is ``host:port``, or ``[v6]:port`` for IPv6.

    Port 0 means any free one.
    """
    host, separator, port = value.rpartition(":") if isinstance(value, str) else ("", "", "")
    if not separator or not _HOST.fullmatch(host) or not re.fullmatch("[0-9]{1,5}", port) or int(port) > 65535:
        raise ConfigError(field_name, value, "host:port with a port from 0 to 65535")


def is_loopback(address: str) -> bool:
    """Whether only this machine reaches ``host:port``."""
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
    """Raise `ConfigError` unless `value` is a whole number from `low` to `high`."""
    if type(value) is not int or not low <= value <= high:
        raise ConfigError(field_name, value, f"a whole number from {low} to {high}")


def check_flag(field_name: str, value: object) -> None:
    if not isinstance(value, bool):
        raise ConfigError(field_name, value, "True or False")


def check_choice(field_name: str, value: str, choices: tuple[str, ...]) -> None:
    if value not in choices:
        raise ConfigError(field_name, value, "one of " + ", ".join(choices))


AUTHORITY_FILE: Final = "ca.crt"
REVOKED_FILE: Final = "revoked.txt"


@dataclass(frozen=True, slots=True, kw_only=True)
class CertificateFiles:
    """Paths of PEM files: who one is, and whom one believes."""

    certificate: str
    """One's own, with whatever leads from it to the authority."""
    key: str
    authority: str
    """Who signs the certificates of the others. There may be several."""

    @classmethod
    def in_directory(cls, directory: str) -> CertificateFiles:
        """As `replog cert` names them, and Kubernetes: ``tls.crt``, ``tls.key``, ``ca.crt``."""
        inside = PurePath(directory)
        return cls(
            certificate=str(inside / "tls.crt"), key=str(inside / "tls.key"), authority=str(inside / AUTHORITY_FILE)
        )

    @property
    def revoked(self) -> str:
        """Names keys that were stolen. It lies beside the authorities, and need not be there."""
        return str(PurePath(self.authority).with_name(REVOKED_FILE))


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterConfig:
    """What all nodes of a cluster must agree on. They compare it in every handshake."""

    cluster_id: str = "replog"
    """Name of the cluster. Nodes and clients of another one are refused."""
    initial_members: Mapping[NodeId, str] = field(default_factory=dict)
    """The first membership: ``host:port`` by node, the same on each of them.

    Empty on a node that joins later.
    """
    length_encoding: str = "uint32"
    """How the log writes an entry's length: uint16, uint32, uint64 or uvarint."""
    checksum_type: str = "crc32"
    """Checksum of a log entry: crc32 (IEEE) or crc64 (GO-ISO)."""
    entry_bytes_max: int = 8 * MIB
    """Largest payload of one proposal, bytes. A larger one would hold up heartbeats."""
    tick_ms: int = 20
    """Length of a tick, ms. The protocol counts all times in ticks."""
    heartbeat_ticks: int = 5
    """Ticks between heartbeats (100 ms): far below the election timeout."""
    election_timeout_ticks_min: int = 50
    """Least election timeout, ticks (1 s).

    For so long after a message of its leader, a follower refuses to vote (leader stickiness).
    """
    election_timeout_ticks_max: int = 100
    """Largest election timeout, ticks (2 s). Each node draws its own (paper, section 5.2)."""
    lease_drift_percent: int = 10
    """How much faster one node's clock may run than another's, percent. It shortens leases."""

    state_digest_entries: int = 4096
    """Entries between two comparisons of the nodes' states; 0: never.

    A node whose state differs from that of the majority repairs itself.
    """

    def __post_init__(self) -> None:
        check_name("cluster_id", self.cluster_id)
        if not isinstance(self.initial_members, Mapping):
            raise ConfigError("initial_members", self.initial_members, "addresses by node, as {'n1': 'host:port'}")
        object.__setattr__(self, "initial_members", dict(self.initial_members))  # a copy that nobody else changes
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
        """All that must agree but `initial_members`, as ``name=value name=value``."""
        return " ".join(f"{name}={getattr(self, name)}" for name in _AGREED)

    def members_fingerprint(self) -> str:
        """`initial_members` in the same form. Two of them must agree, unless one is empty."""
        return " ".join(f"initial_members.{node}={address}" for node, address in sorted(self.initial_members.items()))


# A field that is added later may stand here only while it has another value than its default. Else
# nodes of the version before would refuse those of the next one, and nobody could upgrade.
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
    """Of two fingerprints that differ: the first name whose values do, and both values."""
    theirs, ours = (dict(pair.partition("=")[::2] for pair in text.split(" ")) for text in (found, expected))
    for name in {**ours, **theirs}:
        if theirs.get(name) != ours.get(name) and "=" in expected:
            return name, theirs.get(name, "(nothing)"), ours.get(name, "(nothing)")
    return field_name, found, expected


@old_settings.of_node_config
@dataclass(frozen=True, slots=True, kw_only=True)
class NodeConfig:
    """What belongs to one node."""

    node_id: NodeId
    """Name of this node, unique in the cluster: 1 to 64 letters, digits, `.`, `_` or `-`."""
    data_dir: str | PurePath
    """Directory of this node alone. It is made if it is missing."""
    bind_address: str = "127.0.0.1:0"
    """``host:port`` on which the node listens, to everybody. Port 0: any free one."""
    advertise_address: str = ""
    """``host:port`` at which others reach it; empty: the bind address."""
    peer_bind_address: str = ""
    """``host:port`` for the other nodes alone, where networks are separated.

    Then they are not served at `bind_address`, and `advertise_address` is this one's. Empty: one
    address for everybody.
    """
    certificates: str | PurePath = ""
    """Directory with what `replog cert node` makes: ``tls.crt``, ``tls.key`` and ``ca.crt``.

    Then the node speaks only TLS. The files are read again when they change. Empty: plain text, on
    this machine alone.
    """
    tls_certificate: str = ""
    """PEM file with this node's certificate, where it has another name. The next two go with it."""
    tls_key: str = ""
    """PEM file with the certificate's key."""
    tls_authority: str = ""
    """PEM file with the authorities that sign the certificates of nodes and clients."""
    insecure_anywhere: bool = False
    """Speak plain text also at an address that other machines reach.

    Then whoever reaches it can read and change everything.
    """
    segment_bytes_max: int = 64 * MIB
    """The log rolls over to a new segment at this size, bytes."""
    preallocate: bool = True
    """Reserve a segment's blocks when it is made: syncs are faster, and a full disk shows early."""
    sync_mode: str = "adaptive"
    """Where the data sync runs: ``inline`` on the event loop, or in a ``thread``.

    ``adaptive`` chooses by the time that a sync takes, and the load.
    """
    quickest_majority_after: int = 6
    """As the leader: after so many small requests in a row within one tick, ask only the quickest
    majority at once. The other voters get the entries with the next tick. 0: always ask all.
    """
    snapshot_entries: int = 1_000_000
    """A snapshot is taken after so many entries since the last one; 0: never by count."""
    snapshot_bytes: int = 256 * MIB
    """Or after so many bytes of log since the last one; 0: never by bytes."""
    snapshots_retained: int = 2
    """Snapshots that are kept. The second is the way back if the newest does not verify."""
    trailing_entries: int = 100_000
    """Entries kept behind a snapshot for slow followers, so that they need no snapshot."""
    trailing_bytes: int = 64 * MIB
    """Or fewer entries, if they take more than this many bytes. Only whole segments are removed."""
    caller_bytes_max: int = CALLER_BYTES_DEFAULT
    """Most bytes of requests and answers that are kept for all callers over the network.

    Each kind has a fixed part (`replog.net.budgets`). Above it, callers get `Busy`.
    """
    cache_bytes: int = 64 * MIB
    """Most memory for entries that a follower or a reader still needs. The log has the others."""
    append_bytes_max: int = MIB
    """Most bytes of entries in one AppendEntries. Slow disks and networks get less."""
    append_entries_max: int = 32_768
    """Most entries in one AppendEntries."""
    in_flight_messages_max: int = 64
    """Appends to one follower without an answer."""
    in_flight_bytes_max: int = 32 * MIB
    """Their bytes. Slow disks and networks get less."""
    uncommitted_bytes_max: int = 64 * MIB
    """Proposed but not committed bytes above which a proposal raises `Busy`."""
    unapplied_entries_max: int = 1_000_000
    """Committed but not applied entries above which a proposal raises `Busy`."""
    inbox_proposals_max: int = 65_536
    """Proposals that wait for their turn. Above it, callers wait."""
    turn_bytes_max: int = 8 * MIB
    """Most bytes of proposals in one turn of the owner task. Slow disks get less."""
    reads_waiting_max: int = 65_536
    """Reads that wait for their index. Above it, a read raises `Busy`."""
    outbox_bytes_max: int = 64 * MIB
    """Bytes queued for one peer. Above it, the oldest append is dropped, and sent again later."""
    snapshot_chunk_bytes: int = 512 * KIB
    """Size of a snapshot chunk on the wire."""
    snapshot_chunks_in_flight: int = 8
    """Chunks sent to one receiver without an answer."""
    snapshot_bytes_per_second: int = 0
    """Limit for sending snapshots, bytes/s; 0: none."""
    promote_lag_entries: int = 1_000
    """A learner that lacks no more entries than this counts as caught up."""
    auto_promote: bool = True
    """As the leader: make a learner that has caught up a voter, unless it is to stay a learner.

    False: learners wait for `promote`.
    """
    cluster_version_max: int = NEWEST_VERSION
    """The cluster version does not rise above this while the node is a member.

    Set it to the present version during an upgrade to keep a rollback possible. It lowers nothing.
    """
    assume_version_2_log: bool = False
    """Start even if the log has a command that builds before cluster version 3 applied differently.

    It is replayed under the rules of version 2. The error at the start says when this is right.
    """
    _deprecated: tuple[tuple[str, object], ...] = field(default=(), repr=False, compare=False)
    """The deprecated settings that were given (`replog.compat.settings`), with their values."""

    def __post_init__(self) -> None:
        check_name("node_id", self.node_id)
        if isinstance(self.data_dir, PurePath):
            object.__setattr__(self, "data_dir", str(self.data_dir))
        if not isinstance(self.data_dir, str) or not self.data_dir or "\0" in self.data_dir:
            raise ConfigError("data_dir", self.data_dir, "a path")
        check_address("bind_address", self.bind_address)
        if self.advertise_address:
            check_address("advertise_address", self.advertise_address)
        if self.peer_bind_address:
            check_address("peer_bind_address", self.peer_bind_address)
        for flag in ("preallocate", "auto_promote", "insecure_anywhere", "assume_version_2_log"):
            check_flag(flag, getattr(self, flag))
        self._check_certificates()
        check_choice("sync_mode", self.sync_mode, _SYNC_MODES)
        check_whole("segment_bytes_max", self.segment_bytes_max, 4 * KIB, 16 * 1024 * MIB)
        check_whole("cluster_version_max", self.cluster_version_max, VERSION_2, NEWEST_VERSION)
        check_whole("snapshots_retained", self.snapshots_retained, 1, 100)
        for name in (
            "quickest_majority_after",
            "snapshot_entries",
            "snapshot_bytes",
            "trailing_entries",
            "trailing_bytes",
            "promote_lag_entries",
            "snapshot_bytes_per_second",
        ):
            check_whole(name, getattr(self, name), 0, 2**53)
        for name in (
            "caller_bytes_max",
            "cache_bytes",
            "append_bytes_max",
            "append_entries_max",
            "in_flight_messages_max",
            "in_flight_bytes_max",
            "uncommitted_bytes_max",
            "unapplied_entries_max",
            "inbox_proposals_max",
            "turn_bytes_max",
            "reads_waiting_max",
            "outbox_bytes_max",
            "snapshot_chunk_bytes",
            "snapshot_chunks_in_flight",
        ):
            check_whole(name, getattr(self, name), 1, 2**40)

    def _check_certificates(self) -> None:
        if isinstance(self.certificates, PurePath):
            object.__setattr__(self, "certificates", str(self.certificates))
        if not isinstance(self.certificates, str):
            raise ConfigError("certificates", self.certificates, "a path")
        files = {name: getattr(self, name) for name in ("tls_certificate", "tls_key", "tls_authority")}
        for name, path in files.items():
            if not isinstance(path, str) or (not path and any(files.values())):
                raise ConfigError(name, path, "a PEM file; the three go together")
            if path and self.certificates:
                raise ConfigError(name, path, "nothing, as `certificates` names a directory with all three")

    def check_plain_text(self) -> None:
        """Raise `ConfigError` if other machines would reach the node without certificates."""
        for name in ("bind_address", "peer_bind_address"):
            address = getattr(self, name)
            if address and not (is_loopback(address) or self.certificate_files or self.insecure_anywhere):
                raise ConfigError(
                    name,
                    address,
                    "127.0.0.1 or [::1] without certificates; make some (`replog cert node`) and name them in "
                    "`certificates`, or set `insecure_anywhere`: then whoever reaches the node can change everything",
                )

    @property
    def certificate_files(self) -> CertificateFiles | None:
        """None: the node speaks plain text."""
        if self.certificates:
            return CertificateFiles.in_directory(str(self.certificates))
        if self.tls_certificate:
            return CertificateFiles(certificate=self.tls_certificate, key=self.tls_key, authority=self.tls_authority)
        return None

    @property
    def directory(self) -> str:
        """`data_dir` as text."""
        return str(self.data_dir)


TEST_MIN: Final[Mapping[str, int]] = {
    "segment_bytes_max": 4 * KIB,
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
"""For tests: ``NodeConfig(..., **TEST_MIN)`` reaches every limit within a few dozen entries."""
