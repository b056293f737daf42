"""Binary encoding of Raft entries and memberships.

The data of an entry is a 41-byte little-endian head and the payload, inside a WAL frame
(`replog.wal.format`)::

    | term u64 | index u64 | kind u8 | time u64 | session u64 | shift i64 | payload ... |

The index is redundant with the entry's position, and detects misplaced entries. A command's
sequence number in its session is `index - shift`. All commands of a client's batch share one
`shift`, so the batch is framed and verified as a whole.

A membership is canonical JSON, in MEMBERSHIP entries, in snapshots and on the wire. It is rare
enough that readability in a hex dump matters more than size.
"""

from __future__ import annotations

import json
import struct
from enum import IntEnum
from typing import Any, Final

from replog import history
from replog.cluster_version import VERSION_5, VERSION_9, check_supported
from replog.errors import FormatUnknown, MalformedMessage
from replog.history import History
from replog.types import Entry, EntryKind, Member, Membership

ENTRY_HEAD: Final = struct.Struct("<QQBQQq")
ORIGIN: Final = struct.Struct("<QQq")
"""The last three fields of `ENTRY_HEAD`."""
ENTRY_HEAD_BYTES: Final = ENTRY_HEAD.size
_CLUSTER_VERSION: Final = struct.Struct("<BH")
_RECOVERY: Final = struct.Struct("<BQ")


class SystemEntry(IntEnum):
    """The first byte of a SYSTEM entry's payload. An empty payload only advances the clock."""

    OPEN_SESSION = 1
    ACKNOWLEDGE = 2
    """This and `OPEN_SESSION` are defined in `replog.replica.sessions.format`."""
    COMMANDS = 3
    """The rest of the payload goes to `ObjectHooks.announce`."""
    CLUSTER_VERSION = 4
    """A u16 follows: the `replog.cluster_version` of the entries after this one."""
    RECOVERY = 0x10
    """A u64 follows: the floor for `StateMachine.after_recovery`. From cluster version 3 on."""
    END_SESSIONS = 0x11
    """All client sessions end, because the cluster was restored. From cluster version 4 on."""
    CODE_SWITCH = 0x12
    """Defined in `replog.replica.sessions.code`. From cluster version 9 on."""
    ABANDON = 0x13
    """Defined in `replog.replica.sessions.format`. From cluster version 16 on."""
    CLOCK_RECORD = 0x1C
    """Defined in `replog.replica.log.clock_records`. From cluster version 10 on."""


_SYSTEM_ENTRIES: Final = frozenset(SystemEntry)
END_SESSIONS: Final = bytes((SystemEntry.END_SESSIONS,))


class UnknownEntryKind(MalformedMessage):
    """An entry has a valid checksum, but a kind that this release does not know."""

    def __init__(self, entry: str, kind: int) -> None:
        self.kind = kind
        super().__init__(f"{entry} has kind {kind}; known are 1 to {max(EntryKind)}")

    def raise_if_newer(self, path: str) -> None:
        """Raise `FormatUnknown` if a newer release may have written this entry to disk."""
        if self.kind > max(EntryKind):
            raise FormatUnknown(path, self.kind, int(max(EntryKind)), "entry kind") from None


def encode_recovery(floor: int) -> bytes:
    """The payload of the SYSTEM entry that follows a loss of committed entries."""
    return _RECOVERY.pack(SystemEntry.RECOVERY, floor)


def decode_recovery(payload: bytes) -> int | None:
    """The floor in a RECOVERY entry, or None for other SYSTEM entries."""
    if len(payload) != _RECOVERY.size or payload[0] != SystemEntry.RECOVERY:
        return None
    return int(_RECOVERY.unpack(payload)[1])


def encode_cluster_version(version: int, of: History | None = None, code_version: str = "") -> bytes:
    """The payload of the SYSTEM entry that raises the cluster version to `version`.

    From version 5 on it names the history, since earlier snapshots erase a leader's first entry.
    From version 9 on, a line feed and the leader's code version may follow.
    """
    name = history.encode(of) if of is not None and version >= VERSION_5 else b""
    code = b"\n" + code_version.encode() if code_version and version >= VERSION_9 else b""
    return _CLUSTER_VERSION.pack(SystemEntry.CLUSTER_VERSION, version) + name + code


def decode_code_version(payload: bytes) -> str:
    """The code version that a CLUSTER_VERSION entry names; empty if it names none."""
    return payload[_CLUSTER_VERSION.size :].partition(b"\n")[2].decode(errors="replace")


def decode_history(payload: bytes) -> History | None:
    """The history that a CLUSTER_VERSION entry names, or None for other SYSTEM entries."""
    if len(payload) <= _CLUSTER_VERSION.size or payload[0] != SystemEntry.CLUSTER_VERSION:
        return None
    return history.decode(payload[_CLUSTER_VERSION.size :].partition(b"\n")[0], History)


def decode_cluster_version(payload: bytes, where: str) -> int | None:
    """The version in a CLUSTER_VERSION entry, or None for other SYSTEM entries.

    Raises `FormatUnknown`, naming `where`, for a SYSTEM entry of a newer release.
    """
    if payload and payload[0] not in _SYSTEM_ENTRIES:
        raise FormatUnknown(where, payload[0], int(SystemEntry.CLUSTER_VERSION), "system entry type")
    if not payload or payload[0] != SystemEntry.CLUSTER_VERSION:
        return None
    return check_supported(int.from_bytes(payload[1 : _CLUSTER_VERSION.size], "little"), where)


def decode_entry(data: bytes) -> Entry:
    """Decode the data of one WAL entry.

    Raises `MalformedMessage` if it is too short or its kind is unknown.
    """
    if len(data) < ENTRY_HEAD_BYTES:
        raise MalformedMessage(f"entry data of {len(data)} bytes; at least {ENTRY_HEAD_BYTES} are needed")
    term, index, kind, time, _, _ = ENTRY_HEAD.unpack_from(data)
    try:
        return Entry(index, term, EntryKind(kind), bytes(data[ENTRY_HEAD_BYTES:]), time)
    except ValueError:
        raise UnknownEntryKind(f"entry {index} of term {term}", kind) from None


def encode_membership(membership: Membership) -> bytes:
    """Canonical JSON: the same membership gives the same bytes on every node."""
    value = {
        "voters": list(membership.voters),
        "voters_outgoing": list(membership.voters_outgoing),
        "learners": list(membership.learners),
        "learners_next": list(membership.learners_next),
        "auto_leave": membership.auto_leave,
        "members": {
            node: [member.address, member.incarnation, *([True] if member.stays_learner else [])]
            for node, member in membership.members.items()
        },
        "epoch": membership.epoch,
    }
    if membership.origin:
        value |= {"origin": membership.origin, "restored_at": membership.restored_at}
    if membership.intended_voters or membership.retired:
        value |= {"intended_voters": membership.intended_voters, "retired": list(membership.retired)}
    return json.dumps(value, sort_keys=True, separators=(",", ":")).encode()


def decode_membership(payload: bytes) -> Membership:
    """Decode a membership. Raises `MalformedMessage`, naming the invalid field."""
    try:
        value = json.loads(payload)
    except (ValueError, RecursionError):
        raise MalformedMessage(f"membership of {len(payload)} bytes is not JSON") from None
    if not isinstance(value, dict):
        raise MalformedMessage("membership is not a JSON object")
    members_value = value.get("members")
    if not isinstance(members_value, dict):
        raise MalformedMessage("membership: members is not an object")
    members: dict[str, Member] = {}
    for node in sorted(members_value):
        pair = members_value[node]
        if not (
            isinstance(pair, list)
            and len(pair) >= 2
            and isinstance(pair[0], str)
            and type(pair[1]) is int
            and pair[2:] in ([], [True])
        ):
            raise MalformedMessage(
                f"membership: members.{node} is not [address, incarnation] or [address, incarnation, true]"
            )
        members[node] = Member(address=pair[0], incarnation=pair[1], stays_learner=len(pair) == 3)
    auto_leave, epoch = value.get("auto_leave"), value.get("epoch")
    if not isinstance(auto_leave, bool) or type(epoch) is not int:
        raise MalformedMessage("membership: auto_leave is not a boolean or epoch is not an integer")
    origin, restored_at = value.get("origin", ""), value.get("restored_at", 0)
    if not isinstance(origin, str) or type(restored_at) is not int or not 0 <= restored_at < 2**63:
        raise MalformedMessage("membership: origin is not a string or restored_at is not a time")
    intended_voters, retired = value.get("intended_voters", 0), value.get("retired", [])
    if not isinstance(retired, list) or not all(
        type(each) is int and each >= 0 for each in (intended_voters, *retired)
    ):
        raise MalformedMessage("membership: intended_voters is not a count or retired is not a list of incarnations")
    return Membership(
        voters=_names(value, "voters"),
        voters_outgoing=_names(value, "voters_outgoing"),
        learners=_names(value, "learners"),
        learners_next=_names(value, "learners_next"),
        auto_leave=auto_leave,
        members=members,
        epoch=epoch,
        origin=origin,
        restored_at=restored_at,
        intended_voters=intended_voters,
        retired=tuple(retired),
    )


def _names(value: dict[str, Any], name: str) -> tuple[str, ...]:
    names = value.get(name)
    if not isinstance(names, list) or not all(isinstance(item, str) and item for item in names):
        raise MalformedMessage(f"membership: {name} is not a list of node ids")
    if sorted(set(names)) != names:
        raise MalformedMessage(f"membership: {name} is not sorted without repetition")
    return tuple(names)
