"""gRPC server reflection, so that tools such as `grpcurl` need no proto files."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from importlib import import_module
from typing import Any, Final

from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.protobuf.descriptor_pool import DescriptorPool
from grpc_health.v1 import health_pb2
from grpc_reflection.v1alpha import reflection_pb2

from replog.net.scheduling import TaskBudget
from replog.net.streams import Stream
from replog.node.handlers.unary_calls import parse_request
from replog.rpc import admin_pb2, client_pb2

REFLECTION: Final = tuple(
    f"/grpc.reflection.{each}.ServerReflection/ServerReflectionInfo" for each in ("v1", "v1alpha")
)
"""The two versions have the same messages."""
_REQUEST_BYTES_MAX: Final = 4096


class ReflectionService:
    """Describes the node's own services only, not other protobuf files of the process."""

    def __init__(self, more: Callable[[], Sequence[FileDescriptorProto]] = tuple) -> None:
        """`more` returns the files of additional services, each after its dependencies."""
        self._more = more
        self._servicer: Any = None
        self._time = TaskBudget()

    async def converse(self, stream: Stream) -> None:
        if self._servicer is None:
            # It imports grpcio, which is slow, and which a node does not need otherwise.
            library = await asyncio.to_thread(import_module, "grpc_reflection.v1alpha.reflection")
            self._servicer = library.ReflectionServicer(*self._catalog())
        while (data := await stream.read()) is not None:
            request = parse_request(reflection_pb2.ServerReflectionRequest, data, _REQUEST_BYTES_MAX)
            await self._time.wait()
            for response in self._servicer.ServerReflectionInfo([request], None):
                await stream.write(response.SerializeToString())

    def _catalog(self) -> tuple[list[str], DescriptorPool]:
        """The names of the services, and a pool with their files."""
        modules = (client_pb2, admin_pb2, health_pb2, reflection_pb2)
        files = [*(FileDescriptorProto.FromString(each.DESCRIPTOR.serialized_pb) for each in modules), *self._more()]
        pool = DescriptorPool()
        for file in files:
            pool.Add(file)
        return [f"{file.package}.{service.name}" for file in files for service in file.service], pool
