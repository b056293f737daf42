"""Authentication and authorization for the etcd API, based on this node's local state.

Tokens are signed with a replicated secret, so every node can verify them::

    user . password generation . expiry time . signature

As with etcd's simple tokens, each use postpones the expiry, on the node that serves it.
"""

from __future__ import annotations

import hashlib
import hmac
from collections import OrderedDict
from collections.abc import Callable, Iterable
from typing import Final

from replog.kv.auth import ROOT
from replog.kv.commands import TO_THE_END, Delete, Operation, Put, Range, Transaction
from replog.kv.etcd import errors
from replog.kv.etcd.methods import CallContext
from replog.kv.leases import StoredLease
from replog.kv.store import KeyValueStore
from replog.net.streams import Refused
from replog.node.front_end_context import FrontEndContext
from replog.security.callers import Principal
from replog.security.identity import ClientRole

_BOUND: Final = (ClientRole.READER, ClientRole.WRITER)
_CHECKED_MAX: Final = 10_000
"""The size of each permission cache. A full cache is cleared."""
_RENEWED_MAX: Final = 50_000
"""Beyond this many renewed tokens, the least recently used one falls back to its signed expiry."""
_RENEWAL_STEP_MS_MAX: Final = 1000


class Guard:
    """Issues and verifies tokens, and checks a user's permissions."""

    def __init__(
        self, context: FrontEndContext, store: KeyValueStore, now: Callable[[], int], token_seconds: float
    ) -> None:
        """`now` is the cluster's clock, in milliseconds."""
        self._context = context
        self._store = store
        self._now = now
        self._token_ms = int(1000 * token_seconds)
        self._renewal_step_ms = min(_RENEWAL_STEP_MS_MAX, self._token_ms // 100)
        """A smaller renewal is skipped, so a client that logs in for one call takes no memory."""
        self._renewed: OrderedDict[str, int] = OrderedDict()
        """The postponed expiry times by signature, the earliest first."""
        self._checked: dict[tuple[str, int], tuple[int, int]] = {}
        """The auth and store revisions at which a user could last write all keys of a lease."""
        self._has_all: dict[tuple[str, bool, int], bool] = {}
        """Cached access to all keys, by user, write flag and auth revision."""
        self.knows_rights = False
        """False after a restart, when the state is the last snapshot's and auth may appear off."""

    def is_early_for(self, caller: Principal) -> bool:
        """Whether the node must catch up before it authorizes `caller`.

        A client whose certificate binds it to a user is never checked against permissions from
        before the restart.
        """
        self.knows_rights = self.knows_rights or self._context.has_caught_up()
        if self.knows_rights:
            return False
        is_bound = caller.identity is not None and caller.identity.role in _BOUND
        return is_bound or self._context.gate.refusal() is not None

    def missing_rights(self, user: str, writes: bool) -> str:
        """Why the native API, which checks no keys, rejects `user`; empty if it does not.

        A writer needs read access too, because a command's result can reveal any key.
        """
        auth = self._store.auth
        if not auth.is_on:
            return ""
        key = user, writes, auth.revision
        if key not in self._has_all:
            if len(self._has_all) >= _CHECKED_MAX:
                self._has_all.clear()
            self._has_all[key] = all(auth.allows(user, b"\0", TO_THE_END, writes=each) for each in (False, writes))
        if self._has_all[key]:
            return ""
        right = "read and write" if writes else "read"
        return f"etcd's auth is enabled, and the user {user} may not {right} all keys: use etcd's API"

    def token_for(self, name: str) -> str:
        number = self._store.auth.users[name].number
        ends = self._now() + self._token_ms
        content = f"{name.encode().hex()}.{number}.{ends}"
        return f"{content}.{self._signature(content)}"

    def _signature(self, content: str) -> str:
        return hmac.new(self._store.auth.secret, content.encode(), hashlib.sha256).hexdigest()

    def user_of(self, call: CallContext) -> str:
        """The authenticated user. Raises `Refused` if there is none or the token is invalid."""
        token = call.token
        if not token:
            if call.caller.identity is not None:
                return call.caller.identity.name
            raise Refused(*errors.USER_EMPTY)
        content, _, signature = token.removeprefix("Bearer ").rpartition(".")
        if not hmac.compare_digest(self._signature(content).encode(), signature.encode()):
            raise Refused(*errors.BAD_TOKEN)
        name, number, ends = content.split(".")
        user = self._store.auth.users.get(bytes.fromhex(name).decode())
        now, expiry = self._now(), self._renewed.get(signature) or int(ends)
        if user is None or user.number != int(number) or expiry < now:
            raise Refused(*errors.BAD_TOKEN)
        if now + self._token_ms >= expiry + self._renewal_step_ms:
            self._renew(signature, now)
        return user.name

    def _renew(self, signature: str, now: int) -> None:
        renewed = self._renewed
        renewed[signature] = now + self._token_ms
        renewed.move_to_end(signature)
        while len(renewed) > _RENEWED_MAX or next(iter(renewed.values())) < now:
            renewed.popitem(last=False)

    # -- checks: each raises `Refused` ------------------------------------------------------------

    def check_admin(self, call: CallContext) -> None:
        """The caller has the role root."""
        auth = self._store.auth
        if auth.is_on and not auth.is_root(self.user_of(call)):
            raise Refused(*errors.PERMISSION_DENIED)

    def check_self(self, call: CallContext, name: str) -> None:
        """The caller is `name`, or has the role root."""
        auth = self._store.auth
        if auth.is_on and self.user_of(call) != name:
            self.check_admin(call)

    def check_role(self, call: CallContext, role: str) -> None:
        """The caller has the role `role`, or the role root."""
        auth = self._store.auth
        if auth.is_on:
            user = auth.users.get(self.user_of(call))
            if user is None or not {role, ROOT} & {*user.roles}:
                raise Refused(*errors.PERMISSION_DENIED)

    def check(self, call: CallContext, operation: Operation) -> None:
        """The caller may do this, whichever branches are taken."""
        if self._store.auth.is_on:
            self._check(self.user_of(call), operation)

    def check_range(self, call: CallContext, key: bytes, end: bytes) -> None:
        """The caller may read a range."""
        if self._store.auth.is_on:
            self._need(self.user_of(call), key, end, writes=False)

    def check_lease(self, call: CallContext, lease: int) -> None:
        """The caller may write all keys attached to the lease."""
        found = self._store.leases.by_id.get(lease)
        if self._store.auth.is_on and found is not None and found.keys:
            self._check_lease(self.user_of(call), lease)

    def check_keys(self, call: CallContext, keys: Iterable[bytes]) -> None:
        """The caller may read each of these keys."""
        if self._store.auth.is_on:
            user = self.user_of(call)
            for key in keys:
                self._need(user, key, b"", writes=False)

    def check_token(self, call: CallContext) -> None:
        """For calls that anyone may make: a token, if present, must still be valid."""
        if self._store.auth.is_on and call.token:
            self.user_of(call)

    def _check_lease(self, user: str, lease: int) -> None:
        store = self._store
        with store.changing:
            found = store.leases.by_id.get(lease)
            if found is None or not found.keys or store.auth.is_root(user):
                return
            for key in self._unchecked(user, found):
                if not store.auth.allows(user, key, b"", writes=True) and store.versions.live(key) is not None:
                    raise Refused(*errors.PERMISSION_DENIED)
            if len(self._checked) >= _CHECKED_MAX:
                self._checked.clear()
            self._checked[user, lease] = store.auth.revision, store.revision

    def _unchecked(self, user: str, lease: StoredLease) -> Iterable[bytes]:
        """The keys that were written since the last check, or all if that is less work."""
        store = self._store
        auth_revision, revision = self._checked.get((user, lease.lease), (0, 0))
        if auth_revision == store.auth.revision and store.versions.kept <= revision <= store.revision:
            written = store.versions.since(revision + 1, len(lease.keys))
            if len(written) < len(lease.keys):
                return lease.keys.intersection(version.key for version in written)
        return lease.keys

    def _check(self, user: str, operation: Operation) -> None:
        match operation:
            case Range():
                self._need(user, operation.key, operation.end, writes=False)
            case Put():
                self._need(user, operation.key, b"", writes=True)
                if operation.previous:
                    self._need(user, operation.key, b"", writes=False)
                if operation.lease:
                    self._check_lease(user, operation.lease)
            case Delete():
                self._need(user, operation.key, operation.end, writes=True)
                if operation.previous:
                    self._need(user, operation.key, operation.end, writes=False)
            case Transaction():
                for compare in operation.compare:
                    self._need(user, compare.key, compare.end, writes=False)
                for each in (*operation.success, *operation.failure):
                    self._check(user, each)

    def _need(self, user: str, key: bytes, end: bytes, *, writes: bool) -> None:
        if not self._store.auth.allows(user, key, end, writes=writes):
            raise Refused(*errors.PERMISSION_DENIED)
