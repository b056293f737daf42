"""Copies users and roles. Passwords cannot be copied: nobody can read them."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from secrets import token_urlsafe

from google.protobuf.message import Message

from replog.kv.auth import ROOT
from replog.kv.moving.etcd_client import EtcdClient, EtcdRefused
from replog.rpc.etcd import api_pb2 as pb


@dataclass(frozen=True, slots=True, kw_only=True)
class Users:
    users: list[str]
    """They have no passwords yet that anybody knows."""
    roles: list[str]
    is_enabled: bool
    """Whether they bind anybody at the source. At the target nobody, until it is switched on."""


async def copy_users(source: EtcdClient, target: EtcdClient) -> Users:
    """Add the users and roles that are missing. Raises `EtcdRefused` if we may not read them."""
    roles = list((await source.call("Auth/RoleList", pb.AuthRoleListRequest(), pb.AuthRoleListResponse)).roles)
    users = list((await source.call("Auth/UserList", pb.AuthUserListRequest(), pb.AuthUserListResponse)).users)
    for role in roles:
        await _add(target, "RoleAdd", pb.AuthRoleAddRequest(name=role))
        for permission in await _permissions_of(source, role):
            await _add(target, "RoleGrantPermission", pb.AuthRoleGrantPermissionRequest(name=role, perm=permission))
    for user in users:
        of_user = await source.call("Auth/UserGet", pb.AuthUserGetRequest(name=user), pb.AuthUserGetResponse)
        # Etcd never gives a password to a user that was made without one. So this one is random.
        await _add(target, "UserAdd", pb.AuthUserAddRequest(name=user, password=token_urlsafe(32)))
        for role in of_user.roles:
            await _add(target, "UserGrantRole", pb.AuthUserGrantRoleRequest(user=user, role=role))
    is_enabled = source.is_known
    with suppress(EtcdRefused):  # etcd 3.4 has no such method
        is_enabled = (await source.call("Auth/AuthStatus", pb.AuthStatusRequest(), pb.AuthStatusResponse)).enabled
    return Users(users=users, roles=roles, is_enabled=is_enabled)


async def _permissions_of(source: EtcdClient, role: str) -> list[pb.Permission]:
    """In a form that etcd 3.5 takes: it refuses an empty key."""
    if role == ROOT:  # it may do everything by its name
        return []
    found = await source.call("Auth/RoleGet", pb.AuthRoleGetRequest(role=role), pb.AuthRoleGetResponse)
    return [
        pb.Permission(permType=each.permType, key=each.key or b"\0", range_end=each.range_end)
        for each in found.perm
        if each.key or each.range_end
    ]


async def _add(target: EtcdClient, method: str, request: Message) -> None:
    """Nothing happens to what is there already."""
    try:
        await target.call(f"Auth/{method}", request, pb.AuthResponse)
    except EtcdRefused as error:
        if "already" not in error.text:
            raise
