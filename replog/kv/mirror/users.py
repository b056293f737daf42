"""Copies users and roles. Passwords cannot be copied: nobody can read them."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from secrets import token_urlsafe

from google.protobuf.message import Message

from replog.kv.auth import ROOT
from replog.kv.mirror.etcd_client import EtcdClient, EtcdRefused
from replog.rpc.etcd import api_pb2 as pb


@dataclass(frozen=True, slots=True, kw_only=True)
class Users:
    users: list[str]
    """They have no passwords yet that anybody knows."""
    roles: list[str]
    is_enabled: bool
    """Whether they bind anybody at the source. At the target nobody, until it is switched on."""
    other_users: list[str]
    other_roles: list[str]
    """These two are at the target alone. They stay: somebody may need them to get in."""


async def copy_users(source: EtcdClient, target: EtcdClient) -> Users:
    """Give the target all users and roles of the source, with their rights and no others.

    Raises `EtcdRefused` if we may not read or change them.
    """
    users, roles = await _names(source)
    users_there, roles_there = await _names(target)
    for role in roles:
        await _copy_role(source, target, role)
    surplus = [each for user in users for each in await _copy_user(source, target, user)]
    surplus.sort(key=lambda each: (each.role == ROOT, each.name == target.user))  # what lets us in goes last
    for request in surplus:
        await _change(target, "UserRevokeRole", request)
    is_enabled = source.is_known
    with suppress(EtcdRefused):  # etcd 3.4 has no such method
        is_enabled = (await source.call("Auth/AuthStatus", pb.AuthStatusRequest(), pb.AuthStatusResponse)).enabled
    return Users(
        users=users,
        roles=roles,
        is_enabled=is_enabled,
        other_users=sorted({*users_there} - {*users}),
        other_roles=sorted({*roles_there} - {*roles, ROOT}),
    )


async def _names(store: EtcdClient) -> tuple[list[str], list[str]]:
    """Of its users, and of its roles."""
    users = await store.call("Auth/UserList", pb.AuthUserListRequest(), pb.AuthUserListResponse)
    roles = await store.call("Auth/RoleList", pb.AuthRoleListRequest(), pb.AuthRoleListResponse)
    return list(users.users), list(roles.roles)


async def _copy_role(source: EtcdClient, target: EtcdClient, role: str) -> None:
    await _change(target, "RoleAdd", pb.AuthRoleAddRequest(name=role))
    if role == ROOT:  # it may do everything by its name
        return
    request = pb.AuthRoleGetRequest(role=role)
    wanted, there = [
        (await each.call("Auth/RoleGet", request, pb.AuthRoleGetResponse)).perm for each in (source, target)
    ]
    # etcd 3.5 refuses an empty key
    rights = {(key or b"\0", end): kind for (key, end), kind in _rights(wanted).items() if key or end}
    rights_there = _rights(there)
    for (key, end), kind in rights_there.items():
        if rights.get((key, end)) != kind:  # a grant does not always take the place of an older one
            revoke = pb.AuthRoleRevokePermissionRequest(role=role, key=key, range_end=end)
            await _change(target, "RoleRevokePermission", revoke)
    for (key, end), kind in rights.items():
        if rights_there.get((key, end)) != kind:
            grant = pb.AuthRoleGrantPermissionRequest(
                name=role, perm=pb.Permission(permType=kind, key=key, range_end=end)
            )
            await _change(target, "RoleGrantPermission", grant)


def _rights(permissions: Iterable[pb.Permission]) -> dict[tuple[bytes, bytes], pb.Permission.Type]:
    """By range. etcd may have several permissions for one, and they add up."""
    rights: dict[tuple[bytes, bytes], pb.Permission.Type] = {}
    for each in permissions:
        if rights.setdefault((each.key, each.range_end), each.permType) != each.permType:
            rights[each.key, each.range_end] = pb.Permission.READWRITE
    return rights


async def _copy_user(source: EtcdClient, target: EtcdClient, user: str) -> list[pb.AuthUserRevokeRoleRequest]:
    """Returns what takes back the roles that it has at the target alone."""
    # Etcd never gives a password to a user that was made without one. So this one is random.
    await _change(target, "UserAdd", pb.AuthUserAddRequest(name=user, password=token_urlsafe(32)))
    request = pb.AuthUserGetRequest(name=user)
    wanted, there = [
        (await each.call("Auth/UserGet", request, pb.AuthUserGetResponse)).roles for each in (source, target)
    ]
    for role in wanted:
        await _change(target, "UserGrantRole", pb.AuthUserGrantRoleRequest(user=user, role=role))
    return [pb.AuthUserRevokeRoleRequest(name=user, role=role) for role in there if role not in wanted]


async def _change(target: EtcdClient, method: str, request: Message) -> None:
    """It is no error if it was done before."""
    try:
        await target.call(f"Auth/{method}", request, pb.AuthResponse)
    except EtcdRefused as error:
        if "already" not in error.text and "not granted" not in error.text:
            raise
