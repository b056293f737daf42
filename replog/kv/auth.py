"""etcd's role-based access control: users, roles and key-range permissions.

They are part of the store's state. The etcd API enforces them per range; the native API checks only
whether a user has access to all keys (`replog.kv.etcd.guard`).
"""

from __future__ import annotations

from typing import Final

from msgspec import Struct

from replog.kv.commands import TO_THE_END
from replog.kv.commands import auth as commands
from replog.kv.commands.auth import AuthCommand, Permission
from replog.kv.errors import StoreRefusal

ROOT: Final = "root"
"""The name of the superuser and of its role."""
NAMES_MAX: Final = 10_000
"""The limit on users, on roles, and on the permissions of one role."""


class AuthRefused(StoreRefusal):
    """A change to users or roles was rejected. `reason` is etcd's error text."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


class User(Struct, frozen=True, array_like=True):
    name: str
    password: bytes
    """The salted hash; empty if the user has no password."""
    roles: list[str] = []
    number: int = 0
    """Changes with each password change. Tokens include it, so that they are invalidated."""


class Auth(Struct, array_like=True):
    """The replicated auth state. If `apply` raises `AuthRefused`, the state is unchanged."""

    is_on: bool = False
    revision: int = 1
    """Grows with each change."""
    secret: bytes = b""
    users: dict[str, User] = {}
    roles: dict[str, list[Permission]] = {}

    def apply(self, command: AuthCommand) -> None:
        match command:
            case commands.SetAuth(is_on, secret):
                self._set(is_on, secret)
            case commands.AddUser(name, password):
                self._check_new(name, "user", name in self.users, len(self.users))
                self.users[name] = User(name, password, [], self.revision)
            case commands.DeleteUser(name):
                self._check_root(name == ROOT)
                self._user(name)
                del self.users[name]
            case commands.ChangePassword(name, password):
                self.users[name] = User(name, password, self._user(name).roles, self.revision)
            case commands.GrantRole(name, role):
                user = self._user(name)
                if role != ROOT:
                    self._role(role)
                self._give_roles(user, sorted({*user.roles, role}))
            case commands.RevokeRole(name, role):
                self._check_root(name == ROOT and role == ROOT)
                user = self._user(name)
                if role not in user.roles:
                    raise AuthRefused("role is not granted to the user")
                self._give_roles(user, [each for each in user.roles if each != role])
            case commands.AddRole(name):
                self._check_new(name, "role", name in self.roles, len(self.roles))
                self.roles[name] = []
            case commands.DeleteRole(name):
                self._check_root(name == ROOT)
                self._role(name)
                del self.roles[name]
                for user in [*self.users.values()]:
                    if name in user.roles:
                        self._give_roles(user, [each for each in user.roles if each != name])
            case commands.GrantPermission(role, permission):
                others = self._others(role, permission.key, permission.end)
                if len(others) >= NAMES_MAX:
                    raise AuthRefused(f"a role has at most {NAMES_MAX} permissions")
                self.roles[role] = sorted([*others, permission], key=lambda each: (each.key, each.end))
            case commands.RevokePermission(role, key, end):
                others = self._others(role, key, end)
                if len(others) == len(self.roles[role]):
                    raise AuthRefused("permission is not granted to the role")
                self.roles[role] = others
        self.revision += 1

    def _set(self, is_on: bool, secret: bytes) -> None:
        if is_on and ROOT not in self.users:
            raise AuthRefused("root user does not exist")
        if is_on and ROOT not in self.users[ROOT].roles:
            raise AuthRefused("root user does not have root role")
        if is_on != self.is_on:  # otherwise existing tokens stay valid, as in etcd
            self.is_on, self.secret = is_on, secret

    def _check_new(self, name: str, what: str, is_there: bool, count: int) -> None:
        if not name:
            raise AuthRefused(f"{what} name is empty")
        if is_there:
            raise AuthRefused(f"{what} name already exists")
        if count >= NAMES_MAX:
            raise AuthRefused(f"there are at most {NAMES_MAX} names")

    def _check_root(self, is_root: bool) -> None:
        """Protect root while authentication is on: its loss would lock out every admin."""
        if is_root and self.is_on:
            raise AuthRefused("invalid auth management")

    def _user(self, name: str) -> User:
        if name not in self.users:
            raise AuthRefused("user name not found")
        return self.users[name]

    def _role(self, name: str) -> list[Permission]:
        if name not in self.roles:
            raise AuthRefused("role name not found")
        return self.roles[name]

    def _others(self, role: str, key: bytes, end: bytes) -> list[Permission]:
        return [each for each in self._role(role) if (each.key, each.end) != (key, end)]

    def _give_roles(self, user: User, roles: list[str]) -> None:
        self.users[user.name] = User(user.name, user.password, roles, user.number)

    def copy(self) -> Auth:
        """A shallow copy, which suffices because the dicts' values are never mutated."""
        return Auth(self.is_on, self.revision, self.secret, {**self.users}, {**self.roles})

    # -- authorization ----------------------------------------------------------------------------

    def is_root(self, name: str) -> bool:
        return name in self.users and ROOT in self.users[name].roles

    def allows(self, name: str, key: bytes, end: bytes, *, writes: bool) -> bool:
        """Whether a user may read, or write, all of a range.

        An empty range needs the permission for its start key, as in etcd.
        """
        if self.is_root(name):
            return True
        allowed = [
            (permission.key, _end_of(permission.key, permission.end))
            for role in (self.users[name].roles if name in self.users else ())
            for permission in self.roles.get(role, ())
            if (permission.writes if writes else permission.reads)
        ]
        at, last = key, _end_of(key, end)
        for begin, ends in sorted(allowed, key=lambda each: each[0]):
            if begin > at:
                break
            if ends is None:
                return True
            at = max(at, ends)
        return last is not None and at >= last and at > key


def _end_of(key: bytes, end: bytes) -> bytes | None:
    """The exclusive end of a range; None if it is unbounded."""
    if not end:
        return key + b"\0"
    return None if end == TO_THE_END else end
