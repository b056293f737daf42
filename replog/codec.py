"""The byte format of what Raft keeps: the data of an entry, and memberships.

::

    data of a WAL entry that Raft writes (little-endian), with 41 bytes before the payload
    | term u64 | index u64 | kind u8 | time u64 | session u64 | shift i64 | payload ... |

The index stands in the entry although its place in the log implies it. So an entry at the wrong
place is recognised. Around the data goes the log's own frame (`replog.wal.format`).

The command is number ``index - shift`` of its session. All commands that a client sends together
have the same `shift`, so a batch is framed and checked as a whole.

A membership is canonical JSON, in the payload of a MEMBERSHIP entry, in snapshots and on the wire.
It is readable in a hex dump, and so rare that its size does not matter.
"""

from __future__ import annotations

import json
import struct
from enum import IntEnum
from typing import Any, Final

from replog.cluster_version import check_supported
from replog.errors import FormatUnknown, MalformedMessage
from replog.types import Entry, EntryKind, Member, Membership

ENTRY_HEAD: Final = struct.Struct("<QQBQQq")
ORIGIN: Final = struct.Struct("<QQq")
"""Its last three fields."""
ENTRY_HEAD_BYTES: Final = ENTRY_HEAD.size
_CLUSTER_VERSION: Final = struct.Struct("<BH")
_RECOVERY: Final = struct.Struct("<BQ")


class SystemEntry(IntEnum):
    """The first byte of a SYSTEM entry's payload. An empty payload only advances the clock."""

    OPEN_SESSION = 1
    ACKNOWLEDGE = 2
    """These two: `replog.replica.sessions.format`."""
    COMMANDS = 3
    """The rest is for `VersionedStateMachine.announce`."""
    CLUSTER_VERSION = 4
    """A u16 follows: the `replog.cluster_version` of the entries after this one."""
    RECOVERY = 0x10
    """A u64 follows: the floor for `StateMachine.after_recovery`. From cluster version 3 on."""


_SYSTEM_ENTRIES: Final = frozenset(SystemEntry)


class UnknownEntryKind(MalformedMessage):
    """An entry verifies, and has a kind that this release does not know."""

    def __init__(self, entry: str, kind: int) -> None:
        self.kind = kind
        super().__init__(f"{entry} has kind {kind}; known are 1 to {max(EntryKind)}")

    def raise_if_newer(self, path: str) -> None:
        """For an entry on disk, which may be that of a newer release. Raises `FormatUnknown`."""
        if self.kind > max(EntryKind):
            raise FormatUnknown(path, self.kind, int(max(EntryKind)), "entry kind") from None


def encode_recovery(floor: int) -> bytes:
    """The payload of the SYSTEM entry that follows a loss of committed entries."""
    return _RECOVERY.pack(SystemEntry.RECOVERY, floor)


def decode_recovery(payload: bytes) -> int | None:
    """The floor that a SYSTEM entry names; None if it is about something else."""
    if len(payload) != _RECOVERY.size or payload[0] != SystemEntry.RECOVERY:
        return None
    return int(_RECOVERY.unpack(payload)[1])


def encode_cluster_version(version: int) -> bytes:
    """The payload of the SYSTEM entry that raises the cluster version to `version`."""
    return _CLUSTER_VERSION.pack(SystemEntry.CLUSTER_VERSION, version)


def decode_cluster_version(payload: bytes, where: str) -> int | None:
    """The cluster version that a SYSTEM entry sets; None if it is about something else.

    Raises `FormatUnknown`, naming `where`, for a SYSTEM entry of a newer release.
    """
    if payload and payload[0] not in _SYSTEM_ENTRIES:
        raise FormatUnknown(where, payload[0], int(SystemEntry.CLUSTER_VERSION), "system entry type")
    if not payload or payload[0] != SystemEntry.CLUSTER_VERSION:
        return None
    return check_supported(int.from_bytes(payload[1 : _CLUSTER_VERSION.size], "little"), where)


def decode_entry(data: bytes) -> Entry:
    """The entry in the data of one WAL entry.

    Raises `MalformedMessage` when the data are too short or the kind is unknown.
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
    return json.dumps(value, sort_keys=True, separators=(",", ":")).encode()


def decode_membership(payload: bytes) -> Membership:
    """The membership in these bytes. Raises `MalformedMessage` naming the field that is wrong."""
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
    return Membership(
        voters=_names(value, "voters"),
        voters_outgoing=_names(value, "voters_outgoing"),
        learners=_names(value, "learners"),
        learners_next=_names(value, "learners_next"),
        auto_leave=auto_leave,
        members=members,
        epoch=epoch,
    )


def _names(value: dict[str, Any], name: str) -> tuple[str, ...]:
    names = value.get(name)
    if not isinstance(names, list) or not all(isinstance(item, str) and item for item in names):
        raise MalformedMessage(f"membership: {name} is not a list of node ids")
    if sorted(set(names)) != names:
        raise MalformedMessage(f"membership: {name} is not sorted without repetition")
    return tuple(names)
