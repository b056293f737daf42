"""etcd's Auth service."""

from __future__ import annotations

import asyncio
import hashlib
import hmac
import re
import secrets
from collections.abc import Callable
from typing import Any, Final

import bcrypt
from google.protobuf.message import Message

from replog.kv.auth import ROOT
from replog.kv.commands import TO_THE_END
from replog.kv.commands import auth as commands
from replog.kv.commands.auth import AuthCommand, Permission
from replog.kv.etcd import errors
from replog.kv.etcd.backend import Backend, Handlers
from replog.kv.etcd.convert import permission
from replog.kv.etcd.methods import CallContext
from replog.net import streams
from replog.net.streams import Refused
from replog.rpc.etcd import api_pb2 as pb

_SALT_BYTES: Final = 16
_BCRYPT: Final = re.compile(rb"\$2[abxy]\$[0-9]{2}\$[./A-Za-z0-9]{53}")
_BCRYPT_BYTES_MAX: Final = 72
"""bcrypt ignores the rest of a password."""
_BCRYPT_ROUNDS: Final = 10
"""etcd's default."""
_NO_PASSWORD: Final = b"$2a$%d$" % _BCRYPT_ROUNDS + b"." * 53
"""A hash that matches no password, and takes as long to check as any other."""
_CONCURRENT_HASHES: Final = 2
"""Concurrent login hashes. The other executor threads stay free for resolving peer addresses."""
_PERMISSIONS: Final = {
    pb.Permission.READ: (True, False),
    pb.Permission.WRITE: (False, True),
    pb.Permission.READWRITE: (True, True),
}
_COMMANDS: Final[dict[type[Message], Callable[[Any], AuthCommand]]] = {
    pb.AuthEnableRequest: lambda _: commands.SetAuth(True, secrets.token_bytes(32)),
    pb.AuthDisableRequest: lambda _: commands.SetAuth(False, b""),
    pb.AuthUserDeleteRequest: lambda it: commands.DeleteUser(it.name),
    pb.AuthUserGrantRoleRequest: lambda it: commands.GrantRole(it.user, it.role),
    pb.AuthUserRevokeRoleRequest: lambda it: commands.RevokeRole(it.name, it.role),
    pb.AuthRoleAddRequest: lambda it: commands.AddRole(it.name),
    pb.AuthRoleDeleteRequest: lambda it: commands.DeleteRole(it.role),
    pb.AuthRoleGrantPermissionRequest: lambda it: commands.GrantPermission(it.name, _permission_in(it)),
    pb.AuthRoleRevokePermissionRequest: lambda it: commands.RevokePermission(it.role, it.key, it.range_end),
}
"""The command for each request that has no password."""


class AuthService(Handlers):
    def __init__(self, api: Backend) -> None:
        super().__init__(api)
        self._hashing = asyncio.Semaphore(_CONCURRENT_HASHES)

    async def change(self, request: Message, call: CallContext) -> pb.AuthResponse:
        """Serve any method that changes users, roles or the auth setting."""
        self._api.guard.check_admin(call)
        answer = await self._api.execute(await _command_of(request))
        return pb.AuthResponse(header=self._api.header(answer.revision))

    async def authenticate(self, request: pb.AuthenticateRequest, _call: CallContext) -> pb.AuthenticateResponse:
        api = self._api
        await api.read()
        if not api.store.auth.is_on:
            raise Refused(*errors.AUTH_OFF)
        user = api.store.auth.users.get(request.name)
        # Hash for unknown users too, so that timing does not reveal which names exist.
        known = user.password if user is not None and user.password else _NO_PASSWORD
        async with self._hashing:
            is_right = await _matches(request.password, known)
        current = api.store.auth.users.get(request.name)  # the password may have changed meanwhile
        if not is_right or current is None or current.password != known:
            raise Refused(*errors.AUTH_FAILED)
        return pb.AuthenticateResponse(header=api.header(), token=api.guard.token_for(request.name))

    async def status(self, _request: pb.AuthStatusRequest, _call: CallContext) -> pb.AuthStatusResponse:
        """As in etcd 3.7, this needs no user: a client asks it to learn whether it must log in."""
        await self._api.read()
        auth = self._api.store.auth
        return pb.AuthStatusResponse(header=self._api.header(), enabled=auth.is_on, authRevision=auth.revision)

    async def user(self, request: pb.AuthUserGetRequest, call: CallContext) -> pb.AuthUserGetResponse:
        await self._api.read()
        self._api.guard.check_self(call, request.name)
        user = self._api.store.auth.users.get(request.name)
        if user is None:
            raise Refused(streams.FAILED_PRECONDITION, "etcdserver: user name not found")
        return pb.AuthUserGetResponse(header=self._api.header(), roles=user.roles)

    async def users(self, _request: pb.AuthUserListRequest, call: CallContext) -> pb.AuthUserListResponse:
        await self._api.read()
        self._api.guard.check_admin(call)
        return pb.AuthUserListResponse(header=self._api.header(), users=sorted(self._api.store.auth.users))

    async def role(self, request: pb.AuthRoleGetRequest, call: CallContext) -> pb.AuthRoleGetResponse:
        await self._api.read()
        self._api.guard.check_role(call, request.role)
        roles = self._api.store.auth.roles
        if request.role not in roles:
            raise Refused(streams.FAILED_PRECONDITION, "etcdserver: role name not found")
        if request.role == ROOT:
            everything = pb.Permission(permType=pb.Permission.READWRITE, range_end=b"\0")
            return pb.AuthRoleGetResponse(header=self._api.header(), perm=[everything])
        return pb.AuthRoleGetResponse(header=self._api.header(), perm=map(permission, roles[request.role]))

    async def roles(self, _request: pb.AuthRoleListRequest, call: CallContext) -> pb.AuthRoleListResponse:
        await self._api.read()
        self._api.guard.check_admin(call)
        return pb.AuthRoleListResponse(header=self._api.header(), roles=sorted(self._api.store.auth.roles))


async def _command_of(request: Message) -> AuthCommand:
    if not isinstance(request, pb.AuthUserAddRequest | pb.AuthUserChangePasswordRequest):
        return _COMMANDS[type(request)](request)
    if request.hashedPassword:
        raise Refused(streams.INVALID_ARGUMENT, "etcdserver: a hashed password cannot be taken; give the password")
    if isinstance(request, pb.AuthUserAddRequest):
        return commands.AddUser(request.name, b"" if request.options.no_password else await _new_hash(request.password))
    # As in etcd, an empty password disables login by password.
    return commands.ChangePassword(request.name, await _new_hash(request.password) if request.password else b"")


def _permission_in(request: pb.AuthRoleGrantPermissionRequest) -> Permission:
    given = request.perm
    if not request.HasField("perm") or given.permType not in _PERMISSIONS:
        raise Refused(*errors.PERMISSION_MISSING)
    if given.range_end and given.range_end != TO_THE_END and given.range_end <= given.key:
        raise Refused(*errors.PERMISSION_WRONG)
    reads, writes = _PERMISSIONS[given.permType]
    return Permission(given.key, given.range_end, reads, writes)


async def _new_hash(password: str) -> bytes:
    """Use bcrypt, which etcd can verify after a restore, unless it would ignore a part."""
    if len(data := password.encode()) > _BCRYPT_BYTES_MAX:
        return await _hashed(password, secrets.token_bytes(_SALT_BYTES))
    return await asyncio.to_thread(bcrypt.hashpw, data, bcrypt.gensalt(_BCRYPT_ROUNDS, b"2a"))


async def _matches(password: str, known: bytes) -> bool:
    if not _BCRYPT.fullmatch(known):
        return hmac.compare_digest(await _hashed(password, known[:_SALT_BYTES]), known)
    try:
        return await asyncio.to_thread(bcrypt.checkpw, password.encode()[:_BCRYPT_BYTES_MAX], known)
    except ValueError:  # etcd stores any hash that a client gives it
        return False


async def _hashed(password: str, salt: bytes) -> bytes:
    """The salt followed by the scrypt hash, which takes tens of milliseconds in a thread."""
    hashed = await asyncio.to_thread(hashlib.scrypt, password.encode(), salt=salt, n=2**14, r=8, p=1)
    return salt + hashed
