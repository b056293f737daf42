"""Every difference from etcd that the differential test tolerates.

`INTENDED` has those that `docs/reference/etcd.md` lists. `OUTDATED` has what etcd itself has
changed since an older version, which the test may be run against.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from replog.kv.commands import TO_THE_END
from replog.kv.store import KeyValueStore
from replog.rpc.etcd import api_pb2 as pb
from tests.integration.etcd.differential.servers import OK, Watches

UNKNOWN, INVALID_ARGUMENT, PERMISSION_DENIED, OUT_OF_RANGE, UNAUTHENTICATED = 2, 3, 7, 11, 16
_WITH_KEY = (pb.Compare, pb.RangeRequest, pb.PutRequest, pb.DeleteRangeRequest)


@dataclass(frozen=True)
class Case:
    path: str
    request: Any
    user: str
    store: KeyValueStore
    version: tuple[int, ...]
    stream: Watches | None
    """replog's side of the stream, for the paths ``Watch/Watch``, ``progress`` and ``cancel``."""

    def parts(self, kind):
        """The messages of this type in the request, itself included."""
        found = [self.request] if hasattr(self.request, "ListFields") else []
        for message in found:
            for field, value in message.ListFields():
                if field.message_type is not None:
                    found += [value] if hasattr(value, "ListFields") else value
        return [each for each in found if isinstance(each, kind)]

    @property
    def is_anonymous(self):
        return self.store.auth.is_on and self.user not in self.store.auth.users

    @property
    def is_root(self):
        return not self.store.auth.is_on or self.store.auth.is_root(self.user)


@dataclass(frozen=True)
class Difference:
    name: str
    """For an intended one, the first cell of its row in the table "What differs"."""
    skips: Callable[[Case], Any] = lambda _case: False
    """Requests that are not sent, because the states would diverge or etcd would crash."""
    allows: Callable[[Case, tuple, tuple], Any] = lambda _case, _ours, _theirs: False
    """Pairs of different outcomes that pass."""
    until: tuple[int, ...] = (99,)
    """A version of etcd that no longer has this difference, nor does any later one."""


def _is_unknown(case, kind, *names):
    """Whether the request has an enum value that the API does not define."""
    return any(getattr(each, name) == 99 for each in case.parts(kind) for name in names)


def _deletes_to_the_end_and_puts(case):
    deletes = [each.key for each in case.parts(pb.DeleteRangeRequest) if each.range_end == TO_THE_END]
    return deletes and any(put.key >= min(deletes) for put in case.parts(pb.PutRequest))


def _meets_compacted_watch(case):
    if case.path == "cancel":
        return any("compact_revision" in each for each in case.stream.histories.get(case.request, ()))
    if case.path == "progress":
        starts = case.stream.starts
    elif case.path == "Watch/Watch" and case.request.watch_id:
        starts = [*case.stream.starts, case.request.start_revision]
    else:
        return False
    return any(0 < start < case.store.versions.compacted for start in starts)


def _needs_root_or_user_in_etcd(case):
    """What etcd has closed in 3.4.42, 3.5.28 and 3.6.9."""
    if case.path in ("KV/Compact", "Maintenance/Status", "Lease/LeaseKeepAlive", "Lease/LeaseLeases"):
        return not case.is_root
    is_open = case.path.startswith("Lease/") or case.path in ("Cluster/MemberList", "Maintenance/Alarm")
    return is_open and case.is_anonymous


def _names_another_fault(case, ours, theirs):
    """etcd checks these first. That replog finds each of them is seen where it is the only one."""
    if ours[0] == OUT_OF_RANGE and case.path == "KV/Txn":  # a range's revision, and a later put
        return theirs[0] != OK and theirs[1].endswith("not found")
    if case.path == "Auth/UserGet" and case.is_anonymous and not case.request.name:
        return OK not in (ours[0], theirs[0])
    first = ("too many operations", "duplicate key", "URLs are invalid", "corrupt cluster", "space exceeded")
    is_refused = ours[0] in (INVALID_ARGUMENT, PERMISSION_DENIED, UNAUTHENTICATED) or case.store.alarms
    return ours[0] != OK and is_refused and theirs[0] != OK and any(text in theirs[1] for text in first)


def _is_empty(span):
    return span.range_end not in (b"", TO_THE_END) and span.range_end <= span.key


def _has_permitted_empty_range(case):
    spans = case.parts((pb.RangeRequest, pb.DeleteRangeRequest, pb.Compare, pb.WatchCreateRequest))
    keys = [each.key for each in spans if _is_empty(each)]
    allows = case.store.auth.allows
    return not case.is_root and any(allows(case.user, key, b"", writes=each) for key in keys for each in (False, True))


def _sorts_ties_differently(case, ours, theirs):
    """Go's sort is stable for up to 12 items."""

    def unordered(value):
        if isinstance(value, dict):
            is_long = int(value.get("count", 0)) > 12
            return {name: len(each) if is_long and name == "kvs" else unordered(each) for name, each in value.items()}
        return [*map(unordered, value)] if isinstance(value, list | tuple) else value

    return any(each.sort_target for each in case.parts(pb.RangeRequest)) and unordered(ours) == unordered(theirs)


def _equal_without(ours, theirs, *names):
    return ours[0] == theirs[0] == OK and _without(ours[1], names) == _without(theirs[1], names)


INTENDED = [
    Difference("calls without a user", skips=_needs_root_or_user_in_etcd),
    Difference("a transaction that deletes all from a key on", skips=_deletes_to_the_end_and_puts),
    Difference(
        "unknown enum values",
        skips=lambda case: (
            _is_unknown(case, pb.Compare, "result", "target")
            or _is_unknown(case, pb.Permission, "permType")
            or (case.path == "JSON" and re.search(r'"sort_order": "(descend|2)"', case.request))
        ),
    ),
    Difference(
        "a negative revision in a transaction",
        skips=lambda case: case.path == "KV/Txn" and any(each.revision < 0 for each in case.parts(pb.RangeRequest)),
    ),
    Difference(
        "a permission with an empty key",
        skips=lambda case: any(not each.key for each in case.parts(pb.Permission)),
    ),
    Difference(
        "a transaction that names no key",
        skips=lambda case: case.path == "KV/Txn" and case.is_anonymous and not case.parts(_WITH_KEY),
    ),
    Difference("a request with several faults", allows=_names_another_fault),
    Difference(
        "permission for locks and elections",
        skips=lambda case: (
            case.path == "Election/Campaign"
            and not case.is_root
            and not case.store.auth.allows(case.user, case.request.name + b"/", case.request.name + b"0", writes=False)
        ),
    ),
    Difference("permission for an empty range", skips=_has_permitted_empty_range),
    Difference("keys that are equal in the sort target", allows=_sorts_ties_differently),
    Difference(
        "permission for a watch from a key on",
        skips=lambda case: case.path == "Watch/Watch" and case.request.range_end == TO_THE_END and not case.is_root,
    ),
    Difference(
        "`Compact` at revision 0",
        allows=lambda case, ours, _theirs: (
            case.path == "KV/Compact" and ours[0] == OK and not case.request.revision + case.store.versions.compacted
        ),
    ),
    Difference("a watch that ends with `compact_revision`", skips=_meets_compacted_watch),
    Difference(
        "a nested transaction during an alarm",
        skips=lambda case: case.store.alarms and len(case.parts(pb.TxnRequest)) > 1,
    ),
    Difference(
        "`HashKV`",
        allows=lambda case, _ours, theirs: (
            case.path == "Maintenance/HashKV"
            and theirs[0] == OK
            and 0 < case.request.revision <= case.store.versions.compacted
        ),
    ),
    Difference(
        "`Campaign`",
        allows=lambda case, ours, theirs: case.path == "Election/Campaign" and _equal_without(ours, theirs, "header"),
    ),
    Difference(
        "a user without a password",
        skips=lambda case: (
            case.path in ("Auth/UserChangePassword", "Auth/Authenticate")
            and case.request.name in case.store.auth.users
            and not case.store.auth.users[case.request.name].password
        ),
    ),
]

OUTDATED = [
    Difference(
        "a watch may start at a negative revision",
        skips=lambda case: case.path == "Watch/Watch" and case.request.start_revision < 0,
        until=(3, 5, 30),
    ),
    Difference(
        "progress is reported below the start revision, or without a watch",
        skips=lambda case: (
            case.path == "progress" and (case.is_anonymous or max(case.stream.starts) > case.store.revision)
        ),
        until=(3, 5, 30),
    ),
    Difference(
        "a transaction needs no permission for nested transactions, leases and a put's prev_kv",
        skips=lambda case: (
            case.path.startswith(("KV/Txn", "Lock/Lock", "Election/"))
            and not case.is_root
            and (
                case.path != "KV/Txn"
                or len(case.parts(pb.TxnRequest)) > 1
                or any(each.lease or each.prev_kv for each in case.parts(pb.PutRequest))
            )
        ),
        until=(3, 5, 30),
    ),
    Difference(
        "the keys of a lease, and MoveLeader, need no permission",
        skips=lambda case: case.path in ("Lease/LeaseTimeToLive", "Maintenance/MoveLeader") and not case.is_root,
        until=(3, 5, 30),
    ),
    Difference(
        "a login with an invalid token fails",
        skips=lambda case: case.path == "Auth/Authenticate" and case.user == "forger",
        until=(3, 5),
    ),
    Difference(
        "AuthStatus needs the role root",
        skips=lambda case: case.path == "Auth/AuthStatus" and not case.is_root,
        until=(3, 7),
    ),
    Difference("there is no AuthStatus", skips=lambda case: case.path == "Auth/AuthStatus", until=(3, 5)),
    Difference(
        "a missing permission crashes the server, and an inverted one is accepted",
        skips=lambda case: (
            case.path == "Auth/RoleGrantPermission"
            and (not case.request.HasField("perm") or _is_empty(case.request.perm))
        ),
        until=(3, 5),
    ),
    Difference("HashKV has no JSON path", skips=lambda case: case.path == "Maintenance/HashKV", until=(3, 5)),
    Difference(
        "the response to Alarm has no header",
        allows=lambda case, ours, theirs: case.path == "Maintenance/Alarm" and _equal_without(ours, theirs, "header"),
        until=(3, 5),
    ),
    Difference(
        "the JSON gateway has another grammar for numbers, and takes only standard base64",
        skips=lambda case: case.path == "JSON" and re.search(r'" 1"|"1 "|"null"|[12]\.0|1e0|"AA"|"_w=="', case.request),
        until=(3, 5, 16),
    ),
    Difference(
        "an unknown sort option crashes the server, or is ignored",
        skips=lambda case: _is_unknown(case, pb.RangeRequest, "sort_order", "sort_target"),
        until=(3, 6),
    ),
    Difference(
        "maintenance calls report errors of authentication as UNKNOWN",
        allows=lambda case, ours, theirs: ours[0] != OK and theirs[0] == UNKNOWN and theirs[1].startswith("auth: "),
        until=(3, 6),
    ),
    Difference(
        "the role root lists no permission",
        allows=lambda case, ours, theirs: (
            case.path == "Auth/RoleGet" and case.request.role == "root" and _equal_without(ours, theirs, "perm")
        ),
        until=(3, 6),
    ),
]

_OF_EACH_SERVER = {
    "": ("cluster_id", "member_id", "raft_term"),
    "Auth/Authenticate": ("token",),
    "Auth/AuthStatus": ("authRevision",),
    "Cluster/MemberList": ("ID", "name", "peerURLs", "clientURLs"),
    "Maintenance/Hash": ("hash",),
    "Maintenance/HashKV": ("hash", "hash_revision"),
    "Maintenance/Status": (
        *("version", "storageVersion", "downgradeInfo", "dbSize", "dbSizeInUse", "dbSizeQuota"),
        *("leader", "raftIndex", "raftTerm", "raftAppliedIndex"),
    ),
}
"""Fields in which any two servers may differ, by method."""


def _without(value, names):
    if isinstance(value, dict):
        return {name: _without(each, names) for name, each in value.items() if name not in names}
    return [_without(each, names) for each in value] if isinstance(value, list) else value


def comparable(case, outcome):
    """`outcome` without the unspecified: identities, time, order, and a JSON parser's text."""
    code, answer = outcome
    if code != OK:
        return code, "" if case.path == "JSON" else answer
    answer = _without(answer, (*_OF_EACH_SERVER[""], *_OF_EACH_SERVER.get(case.path, ())))
    if "grantedTTL" in answer:
        answer["TTL"] = 0 <= int(answer["grantedTTL"]) - int(answer["TTL"]) < 1000
    for name in answer.keys() & {"keys", "leases", "perm"}:
        answer[name] = sorted(answer[name], key=str)
    return code, answer


def _in_force(case):
    return [each for each in (*INTENDED, *OUTDATED) if case.version < each.until]


def is_excluded(case):
    return any(each.skips(case) for each in _in_force(case))


def is_tolerated(case, ours, theirs):
    return any(each.allows(case, ours, theirs) for each in _in_force(case))
