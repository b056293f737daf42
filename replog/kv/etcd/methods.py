"""The transport-independent definition of an etcd API method, shared by gRPC and JSON."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass
from typing import Any, Final, Protocol, TypeVar

from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.protobuf.message import DecodeError, Message
from msgspec import Struct, field

from replog.kv.etcd import errors
from replog.kv.etcd.options import EtcdOptions
from replog.net.streams import INVALID_ARGUMENT, Refused, Stream
from replog.rpc.etcd import api_pb2 as pb
from replog.security.callers import ANONYMOUS, Principal
from replog.security.identity import ClientRole

_M = TypeVar("_M", bound=Message)
NEEDS_LEADER: Final = "hasleader"
"""The metadata key with which a call asks to fail if there is no leader."""
TOKEN: Final = "token"  # noqa: S105 - a metadata key, not a secret
TOKEN_OF_JSON: Final = "authorization"  # noqa: S105 - as above
TAKE_MANY: Final = ("Watch/Watch", "Lease/LeaseKeepAlive")
"""Streams that take several requests. The others take one."""


class _Head(Protocol):
    @property
    def fields(self) -> Mapping[str, str]: ...


class Call(Protocol):
    """A unary call in protobuf: a `replog.net.grpc.UnaryCall`, or a request of the JSON gateway."""

    timeout: str
    is_over: bool
    on_cancelled: Callable[[], object] | None

    @property
    def head(self) -> _Head: ...

    @property
    def caller(self) -> Principal: ...

    @property
    def peer(self) -> str: ...

    def reply(self, message: bytes) -> None: ...

    def reply_in_parts(self, parts: Sequence[bytes]) -> None: ...

    def fail(self, status: int, text: str) -> None: ...


class CallContext(Struct, frozen=True):
    """The context of a call: its metadata and its caller."""

    metadata: Mapping[str, str] = field(default_factory=dict)
    caller: Principal = ANONYMOUS
    address: str = ""
    """The peer's address."""

    @property
    def client(self) -> str:
        """The key under which quotas account for the call."""
        return self.caller.quota_key(self.address)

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


Unary = Callable[[Any, CallContext], Awaitable[Message | Encoded]]
"""A unary handler. It may raise any error that `replog.kv.etcd.errors` translates."""
Converse = Callable[[Stream, CallContext], Coroutine[Any, Any, None]]


@dataclass(frozen=True, slots=True)
class Rpc:
    path: str
    """The gRPC path without the package, such as `KV/Range`."""
    page: str
    """The JSON path below `/v3/`; empty if etcd serves the method only over gRPC."""
    request: type[Message]
    role: ClientRole
    """The least role that the caller's certificate must name."""
    answer: Unary | None = None
    _: KW_ONLY
    role_for: Callable[[Any], ClientRole] | None = None
    """The role for one request, where that depends on whether the request writes."""
    converse: Converse | None = None
    """The handler of a streaming method, set instead of `answer`."""
    is_sampled: bool = False
    """The fast path has already decided to trace this call."""
    waits: bool = False
    """The call may block indefinitely, so the server's request timeout does not apply."""

    @property
    def package(self) -> str:
        return {"Lock": "v3lockpb", "Election": "v3electionpb"}.get(self.path.partition("/")[0], "etcdserverpb")

    @property
    def response(self) -> type[Message]:
        """The auth methods that return only a header share one type."""
        if self.path == "KV/RangeStream":
            return pb.RangeStreamResponse
        return getattr(pb, self.request.__name__.removesuffix("Request") + "Response", pb.AuthResponse)


async def next_message(stream: Stream, options: EtcdOptions) -> bytes | None:
    """Like `Stream.read`, but raise `Refused` for an oversized message."""
    data = await stream.read()
    if data is not None and len(data) > options.message_bytes_max:
        raise Refused(*errors.TOO_LARGE)
    return data


def parse(kind: type[_M], data: bytes | None) -> _M:
    """Decode a stream's request; None counts as an empty one. Raises `Refused`."""
    try:
        return kind.FromString(data or b"")
    except DecodeError:
        raise Refused(INVALID_ARGUMENT, "the request does not parse") from None


def service_files(methods: Sequence[Rpc]) -> list[FileDescriptorProto]:
    """The file of the messages, and then one file per package of services, for reflection.

    `api.proto` has only the messages, in a package of its own. The services are derived from the
    served methods, under etcd's names.
    """
    messages = pb.DESCRIPTOR
    files: dict[str, FileDescriptorProto] = {}
    for method in methods:
        file = files.setdefault(
            method.package,
            FileDescriptorProto(
                name=f"{method.package}.proto", package=method.package, dependency=[messages.name], syntax="proto3"
            ),
        )
        service_name, _, name = method.path.partition("/")
        service = next((each for each in file.service if each.name == service_name), None)
        (service if service is not None else file.service.add(name=service_name)).method.add(
            name=name,
            input_type=f".{method.request.DESCRIPTOR.full_name}",
            output_type=f".{method.response.DESCRIPTOR.full_name}",
            client_streaming=method.path in TAKE_MANY,
            server_streaming=method.converse is not None,
        )
    return [FileDescriptorProto.FromString(messages.serialized_pb), *files.values()]
