"""Commands that change users and roles. `replog.kv.auth` applies them."""

from __future__ import annotations

from msgspec import Struct


class Permission(Struct, frozen=True, array_like=True):
    key: bytes
    end: bytes
    reads: bool
    writes: bool


class SetAuth(Struct, frozen=True, array_like=True, tag=20):
    """Enable or disable authentication."""

    is_on: bool
    secret: bytes
    """The key for signing tokens. Ignored if authentication is already enabled."""


class AddUser(Struct, frozen=True, array_like=True, tag=21):
    name: str
    password: bytes


class DeleteUser(Struct, frozen=True, array_like=True, tag=22):
    name: str


class ChangePassword(Struct, frozen=True, array_like=True, tag=23):
    name: str
    password: bytes


class GrantRole(Struct, frozen=True, array_like=True, tag=24):
    user: str
    role: str


class RevokeRole(Struct, frozen=True, array_like=True, tag=25):
    user: str
    role: str


class AddRole(Struct, frozen=True, array_like=True, tag=26):
    name: str


class DeleteRole(Struct, frozen=True, array_like=True, tag=27):
    name: str


class GrantPermission(Struct, frozen=True, array_like=True, tag=28):
    role: str
    permission: Permission


class RevokePermission(Struct, frozen=True, array_like=True, tag=29):
    role: str
    key: bytes
    end: bytes


AuthCommand = (
    SetAuth
    | AddUser
    | DeleteUser
    | ChangePassword
    | GrantRole
    | RevokeRole
    | AddRole
    | DeleteRole
    | GrantPermission
    | RevokePermission
)
