"""What a method of etcd's API is, whoever calls it: gRPC or JSON."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from google.protobuf.message import Message

from replog.kv.etcd import errors
from replog.kv.etcd.options import EtcdOptions
from replog.net.streams import Refused, Stream
from replog.security.callers import STRANGER, Caller
from replog.security.identity import Role

NEEDS_LEADER: Final = "hasleader"
"""A call with this in its metadata fails when there is no leader."""
TOKEN: Final = "token"  # noqa: S105 - a name, and no secret
TOKEN_OF_JSON: Final = "authorization"  # noqa: S105 - as above


@dataclass(frozen=True, slots=True)
class Call:
    """What is known of a call, beside its request."""

    metadata: Mapping[str, str] = field(default_factory=dict)
    caller: Caller = STRANGER
    address: str = ""
    """From where, for people."""

    @property
    def client(self) -> str:
        """For whom it is counted."""
        return self.caller.counted_as(self.address)

    @property
    def certificate_user(self) -> str:
        """Whom the certificate names; empty: nobody."""
        return self.caller.identity.name if self.caller.identity is not None else ""

    @property
    def needs_leader(self) -> bool:
        return self.metadata.get(NEEDS_LEADER) == "true"

    @property
    def token(self) -> str:
        return self.metadata.get(TOKEN) or self.metadata.get(TOKEN_OF_JSON) or ""


@dataclass(frozen=True, slots=True)
class Encoded:
    """A large response, which was encoded in steps. Protobuf merges concatenated messages."""

    kind: type[Message]
    parts: Sequence[bytes]


Unary = Callable[[Any, Call], Awaitable[Message | Encoded]]
"""Takes the request. Raises whatever `replog.kv.etcd.errors` knows."""
Converse = Callable[[Stream, Call], Coroutine[Any, Any, None]]


@dataclass(frozen=True, slots=True, kw_only=True)
class Method:
    path: str
    """Of gRPC, without the package: ``KV/Range``."""
    page: str
    """Of JSON, below ``/v3/``."""
    request: type[Message]
    role: Role
    """The least role that the caller's certificate must name."""
    role_for: Callable[[Any], Role] | None = None
    """The role for one request, where that depends on whether the request writes."""
    answer: Unary | None = None
    converse: Converse | None = None
    """In place of `answer`, for a method with streams."""
    package: str = "etcdserverpb"
    waits: bool = False
    """An answer may take as long as the caller likes."""


async def next_message(stream: Stream, options: EtcdOptions) -> bytes | None:
    """As `Stream.read`. Raises `Refused` for one that is too large to be parsed."""
    data = await stream.read()
    if data is not None and len(data) > options.message_bytes_max:
        raise Refused(*errors.TOO_LARGE)
    return data
