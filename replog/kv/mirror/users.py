"""Copies users, roles and whether auth is enabled. The API does not expose passwords."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from secrets import token_urlsafe

from google.protobuf.message import Message

from replog.kv.auth import ROOT
from replog.kv.mirror.etcd_client import EtcdClient, EtcdRefused, ignoring
from replog.rpc.etcd import api_pb2 as pb


@dataclass(frozen=True, slots=True, kw_only=True)
class UserCopy:
    users: list[str]
    """Newly created users have random passwords."""
    roles: list[str]
    is_enabled: bool
    """Whether the source has auth enabled, and so the target too."""
    other_users: list[str]
    other_roles: list[str]
    """Users and roles that only the target has. They are kept, since a login may need them."""


async def check_readable(source: EtcdClient) -> None:
    """Raise `EtcdRefused` if a copy might get the keys without the permissions that guard them."""
    try:
        await _names(source)
    except EtcdRefused as error:
        raise EtcdRefused(source.where, f"{error.text}; a copy needs the login of a user with the role root") from None


async def copy_users(source: EtcdClient, target: EtcdClient, tell: Callable[[str], None]) -> UserCopy:
    """Copy all users and roles to the target, with exactly the permissions of the source.

    If the source has auth enabled, the target gets it too, and `tell` is told how to log in there.
    Raises `EtcdRefused` if the client may not read or change them.
    """
    users, roles = await _names(source)
    users_there, roles_there = await _names(target)
    for role in roles:
        await _copy_role(source, target, role)
    surplus = [each for user in users for each in await _copy_user(source, target, user)]
    surplus.sort(key=lambda each: (each.role == ROOT, each.name == target.user))  # revoke our own access last
    for request in surplus:
        await _change(target, "UserRevokeRole", request)
    is_enabled = await _has_auth(source)
    if is_enabled and not await _has_auth(target):
        await _enable_auth(target, source.login, tell)
    return UserCopy(
        users=users,
        roles=roles,
        is_enabled=is_enabled,
        other_users=sorted({*users_there} - {*users}),
        other_roles=sorted({*roles_there} - {*roles, ROOT}),
    )


async def _has_auth(store: EtcdClient) -> bool:
    try:
        return (await store.call("Auth/AuthStatus", pb.AuthStatusRequest(), pb.AuthStatusResponse)).enabled
    except EtcdRefused as error:
        if "unknown method" not in error.text:
            raise
    try:  # etcd 3.4 tells only in the error of a login
        await store.call("Auth/Authenticate", pb.AuthenticateRequest(), pb.AuthenticateResponse)
    except EtcdRefused as error:
        return "not enabled" not in error.text
    return True


async def _enable_auth(target: EtcdClient, login: tuple[str, str] | None, tell: Callable[[str], None]) -> None:
    """Give one user with the role root a known password first, or nobody could log in."""
    name, password = login or (ROOT, token_urlsafe(16))
    await _change(target, "UserChangePassword", pb.AuthUserChangePasswordRequest(name=name, password=password))
    known_as = "its password of the source" if login else f"the password {password}"
    tell(f"enabling authentication at {target.where}, as at the source; log in there as {name} with {known_as}")
    await target.enable_auth((name, password))


async def _names(store: EtcdClient) -> tuple[list[str], list[str]]:
    """The names of the users and of the roles."""
    users = await store.call("Auth/UserList", pb.AuthUserListRequest(), pb.AuthUserListResponse)
    roles = await store.call("Auth/RoleList", pb.AuthRoleListRequest(), pb.AuthRoleListResponse)
    return list(users.users), list(roles.roles)


async def _copy_role(source: EtcdClient, target: EtcdClient, role: str) -> None:
    await _change(target, "RoleAdd", pb.AuthRoleAddRequest(name=role))
    if role == ROOT:  # root needs no explicit permissions
        return
    request = pb.AuthRoleGetRequest(role=role)
    wanted, there = [
        (await each.call("Auth/RoleGet", request, pb.AuthRoleGetResponse)).perm for each in (source, target)
    ]
    # etcd 3.5 refuses an empty key
    rights = {(key or b"\0", end): kind for (key, end), kind in _rights(wanted).items() if key or end}
    rights_there = _rights(there)
    for (key, end), kind in rights_there.items():
        if rights.get((key, end)) != kind:  # a grant does not always replace an existing one
            revoke = pb.AuthRoleRevokePermissionRequest(role=role, key=key, range_end=end)
            await _change(target, "RoleRevokePermission", revoke)
    for (key, end), kind in rights.items():
        if rights_there.get((key, end)) != kind:
            grant = pb.AuthRoleGrantPermissionRequest(
                name=role, perm=pb.Permission(permType=kind, key=key, range_end=end)
            )
            await _change(target, "RoleGrantPermission", grant)


def _rights(permissions: Iterable[pb.Permission]) -> dict[tuple[bytes, bytes], pb.Permission.Type]:
    """The permission for each range. etcd may hold several for one range, which add up."""
    rights: dict[tuple[bytes, bytes], pb.Permission.Type] = {}
    for each in permissions:
        if rights.setdefault((each.key, each.range_end), each.permType) != each.permType:
            rights[each.key, each.range_end] = pb.Permission.READWRITE
    return rights


async def _copy_user(source: EtcdClient, target: EtcdClient, user: str) -> list[pb.AuthUserRevokeRoleRequest]:
    """Copy a user. Returns the requests that revoke the roles it has only at the target."""
    # A user created without a password can never get one in etcd, so set a random one.
    await _change(target, "UserAdd", pb.AuthUserAddRequest(name=user, password=token_urlsafe(32)))
    request = pb.AuthUserGetRequest(name=user)
    wanted, there = [
        (await each.call("Auth/UserGet", request, pb.AuthUserGetResponse)).roles for each in (source, target)
    ]
    for role in wanted:
        await _change(target, "UserGrantRole", pb.AuthUserGrantRoleRequest(user=user, role=role))
    return [pb.AuthUserRevokeRoleRequest(name=user, role=role) for role in there if role not in wanted]


async def _change(target: EtcdClient, method: str, request: Message) -> None:
    """Apply an auth change idempotently."""
    with ignoring("already", "not granted"):
        await target.call(f"Auth/{method}", request, pb.AuthResponse)
