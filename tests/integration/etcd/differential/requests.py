"""Random requests over a few keys, leases, users and roles, so that they collide often."""

from __future__ import annotations

from random import Random

from replog.rpc.etcd import api_pb2 as pb

KEYS = [b"a", b"a\0", b"a/1", b"a/2", b"ab", b"b", b"b/1", b"c", b"\0", b"\xff", b"k" * 300]
ENDS = [*KEYS, b"\0", b"\0", b"a0", b"b0", b"z", b"\0\0"]
VALUES = [b"", b"1", b"2", b"10", b"\0", b"\xff" * 200]
LEASES = [1, 2, 3, 255, -7, 2**63 - 1]
EXTREMES = [-1, -(2**63), 2**63 - 1]
QUEUES = [b"a", b"b", b"lock", b""]
USERS = ["ann", "bob"]
"""They log in. Other users come and go."""
ROLES = ["one", "two"]


class Requests:
    """Each public method returns the path of a method and a request for it."""

    def __init__(self, random: Random) -> None:
        self.random = random
        self.pick = random.choice
        self.revision = 1
        """The newest one of the stores, near which revisions are chosen."""

    def chance(self, probability):
        return self.random.random() < probability

    def _sometimes(self, probability, **makers):
        """Fields that are each present with this probability."""
        return {name: make() for name, make in makers.items() if self.chance(probability)}

    def _flags(self, probability, *names):
        return {name: True for name in names if self.chance(probability)}

    def _key(self):
        return b"" if self.chance(0.01) else self.pick(KEYS)

    def _span(self):
        return {"key": self._key(), "range_end": self.pick(ENDS) if self.chance(0.55) else b""}

    def _revision(self):
        if self.chance(0.1):
            return self.pick([0, 1, *EXTREMES])
        return self.revision - self.pick([-2, -1, 0, 0, 1, 2, 3, self.random.randrange(30)])

    def _enum(self, count):
        return 99 if self.chance(0.01) else self.random.randrange(count)

    # -- keys -------------------------------------------------------------------------------------

    def range(self):
        bounds = [f"{side}_{kind}_revision" for side in ("min", "max") for kind in ("mod", "create")]
        return "KV/Range", pb.RangeRequest(
            **self._span(),
            **self._flags(0.15, "serializable", "keys_only", "count_only"),
            **self._sometimes(0.1, **dict.fromkeys(bounds, self._revision)),
            **self._sometimes(
                0.3,
                limit=lambda: self.pick([1, 1, 2, 2, 3, 5, *EXTREMES]),
                revision=self._revision,
                sort_order=lambda: self._enum(3),
                sort_target=lambda: self._enum(5),
            ),
        )

    def put(self):
        return "KV/Put", pb.PutRequest(
            key=self._key(),
            value=self.pick(VALUES),
            lease=self.pick(LEASES) if self.chance(0.2) else 0,
            prev_kv=self.chance(0.3),
            **self._flags(0.06, "ignore_value", "ignore_lease"),
        )

    def delete(self):
        span = self._span() if self.chance(0.5) else {"key": self._key()}
        return "KV/DeleteRange", pb.DeleteRangeRequest(**span, prev_kv=self.chance(0.4))

    def _compare(self):
        operands = [
            {"version": self.pick([0, 1, 2, -1])},
            {"create_revision": self._revision()},
            {"mod_revision": self._revision()},
            {"value": self.pick(VALUES)},
            {"lease": self.pick([0, *LEASES])},
        ]
        target = self._enum(5)
        operand = operands[target] if target < 5 and self.chance(0.9) else self.pick([{}, *operands])
        return pb.Compare(**self._span(), target=target, result=self._enum(4), **operand)

    def _operation(self, depth, only_reads):
        if self.chance(0.005):
            return {}
        if depth < 3 and self.chance(0.2):
            return {"request_txn": self.transaction(depth + 1, only_reads)[1]}
        kind = "range" if only_reads else self.pick(["range", "range", "put", "put", "delete_range"])
        make = {"range": self.range, "put": self.put, "delete_range": self.delete}[kind]
        return {f"request_{kind}": make()[1]}

    def transaction(self, depth=0, only_reads=False):
        only_reads = only_reads or self.chance(0.2)
        success, failure = (
            [self._operation(depth, only_reads) for _ in range(self.random.randrange(4))] for _ in range(2)
        )
        if self.chance(0.02):  # around the limit of 128 operations
            success += [{"request_range": {"key": b"a"}}] * self.random.randrange(122, 130)
        compare = [self._compare() for _ in range(self.pick([0, 1, 1, 2]))]
        return "KV/Txn", pb.TxnRequest(compare=compare, success=success, failure=failure)

    def compact(self):
        return "KV/Compact", pb.CompactionRequest(revision=self._revision(), physical=self.chance(0.5))

    def write(self):
        return self.pick([self.put, self.put, self.put, self.delete, self.transaction, self.lease])()

    # -- leases, locks and elections --------------------------------------------------------------

    def lease(self):
        lease = self.pick(LEASES)
        grant = pb.LeaseGrantRequest(ID=lease, TTL=self.pick([3600, 7200, 9_000_000_000, 9_000_000_001]))
        return self.pick(
            [
                *[("Lease/LeaseGrant", grant)] * 3,
                ("Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=self.pick([0, *LEASES]))),
                ("Lease/LeaseKeepAlive", pb.LeaseKeepAliveRequest(ID=self.pick([0, *LEASES]))),
                ("Lease/LeaseTimeToLive", pb.LeaseTimeToLiveRequest(ID=lease, keys=self.chance(0.6))),
                ("Lease/LeaseLeases", pb.LeaseLeasesRequest()),
            ]
        )

    def enqueue(self):
        """The lease is always named: one that the servers draw would differ."""
        fields = {"name": self.pick(QUEUES), "lease": self.pick(LEASES)}
        if self.chance(0.5):
            return "Lock/Lock", pb.LockRequest(**fields)
        return "Election/Campaign", pb.CampaignRequest(**fields, value=self.pick(VALUES))

    def queue(self, created_of):
        """`created_of`: the create revision of a key."""
        name, lease = self.pick(QUEUES), self.pick(LEASES)
        key = b"%b/%x" % (name, lease) if self.chance(0.8) else self._key()
        revision = created_of(key) if self.chance(0.8) else self._revision()
        leader = {"leader": {"name": name, "key": key, "rev": revision, "lease": lease}} if self.chance(0.95) else {}
        return self.pick(
            [
                ("Lock/Unlock", pb.UnlockRequest(key=key)),
                ("Election/Leader", pb.LeaderRequest(name=name)),
                ("Election/Proclaim", pb.ProclaimRequest(**leader, value=self.pick(VALUES))),
                ("Election/Resign", pb.ResignRequest(**leader)),
            ]
        )

    # -- watches ----------------------------------------------------------------------------------

    def watch(self):
        return "Watch/Watch", pb.WatchCreateRequest(
            **self._span(),
            **self._flags(0.4, "prev_kv", "fragment", "progress_notify"),
            **self._sometimes(0.6, start_revision=self._revision),
            **self._sometimes(
                0.25,
                watch_id=lambda: self.pick([1, 2, 50, -5]),
                filters=lambda: self.random.sample([0, 1, 99], self.pick([1, 1, 2])),
            ),
        )

    # -- operation --------------------------------------------------------------------------------

    def permission(self):
        role = self.pick([*ROLES, *ROLES, *ROLES, "three", ""])
        if self.chance(0.25):
            return "Auth/RoleRevokePermission", pb.AuthRoleRevokePermissionRequest(role=role, **self._span())
        perm = {"perm": {"permType": self._enum(3), **self._span()}} if self.chance(0.97) else {}
        return "Auth/RoleGrantPermission", pb.AuthRoleGrantPermissionRequest(name=role, **perm)

    def account(self):
        user, role = self.pick([*USERS, "eve", "nobody", ""]), self.pick([*ROLES, "three", "root", ""])
        other, password = self.pick(["eve", "eve", ""]), self.pick(["old", "new"])
        options = {"no_password": self.chance(0.2)}
        return self.pick(
            [
                ("Auth/UserAdd", pb.AuthUserAddRequest(name=other, password=password, options=options)),
                ("Auth/UserDelete", pb.AuthUserDeleteRequest(name=other)),
                ("Auth/UserChangePassword", pb.AuthUserChangePasswordRequest(name=other, password=password)),
                ("Auth/Authenticate", pb.AuthenticateRequest(name=other, password=password)),
                ("Auth/UserGrantRole", pb.AuthUserGrantRoleRequest(user=user, role=role)),
                ("Auth/UserRevokeRole", pb.AuthUserRevokeRoleRequest(name=user, role=role)),
                ("Auth/UserGet", pb.AuthUserGetRequest(name=user)),
                ("Auth/UserList", pb.AuthUserListRequest()),
                ("Auth/RoleAdd", pb.AuthRoleAddRequest(name=role)),
                ("Auth/RoleDelete", pb.AuthRoleDeleteRequest(role=self.pick(["three", "root", ""]))),
                ("Auth/RoleGet", pb.AuthRoleGetRequest(role=role)),
                ("Auth/RoleList", pb.AuthRoleListRequest()),
                ("Auth/AuthStatus", pb.AuthStatusRequest()),
            ]
        )

    def maintenance(self):
        """Membership changes are all invalid: no request names a server that could be dialled."""
        urls = self.pick([[], ["no url"], ["http://"], ["ftp://127.0.0.1:1"]])
        return self.pick(
            [
                ("Maintenance/Status", pb.StatusRequest()),
                ("Maintenance/Alarm", pb.AlarmRequest(alarm=self._enum(3))),
                ("Maintenance/Hash", pb.HashRequest()),
                ("Maintenance/HashKV", pb.HashKVRequest(revision=self._revision())),
                ("Maintenance/Defragment", pb.DefragmentRequest()),
                ("Maintenance/MoveLeader", pb.MoveLeaderRequest(targetID=self.pick([0, 5]))),
                ("Cluster/MemberList", pb.MemberListRequest(linearizable=self.chance(0.5))),
                ("Cluster/MemberAdd", pb.MemberAddRequest(peerURLs=urls)),
                ("Cluster/MemberUpdate", pb.MemberUpdateRequest(ID=5, peerURLs=urls)),
                ("Cluster/MemberRemove", pb.MemberRemoveRequest(ID=5)),
                ("Cluster/MemberPromote", pb.MemberPromoteRequest(ID=5)),
            ]
        )

    def json_body(self):
        """A page, and a body that no encoder of protobuf would write."""
        if self.chance(0.5):
            return "lease/timetolive", f'{{"ID": {self._json_number()}}}'
        field = self.pick(
            [
                *('"rangeEnd": "AA=="', '"range_end": "AA"', '"range_end": "_w=="', '"range_end": "A"'),
                *('"range_end": null', '"range_end": 5', '"range_end": "A A=="', '"RANGE_END": "AA=="'),
                *('"keysOnly": true', '"keys_only": "true"', '"keys_only": 1', '"unknown": {"a": [1]}'),
                *('"sort_order": 2', '"sortOrder": "DESCEND"', '"sort_order": "descend"', '"sort_order": "2"'),
                *('"sort_order": true', '"sort_order": 2.0', '"limit": [1]', '"limit": 1,'),
            ]
        )
        return "kv/range", self.pick([f'{{"key": "YQ==", {field}}}'] * 9 + ["", " ", "[]", "{}", "{", "5"])

    def _json_number(self):
        number = self.pick(
            [
                *("1", "-7", "255", "9223372036854775807", "9223372036854775808", "1.5", "1.0", "1e0", "-0"),
                *("1_0", "+1", "01", "0x1", " 1", "1 ", "", "\u0661", "true", "null", "NaN", "[1]", "{}"),
            ]
        )
        return f'"{number}"' if self.chance(0.6) else number
