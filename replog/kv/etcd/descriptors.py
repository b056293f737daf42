"""Descriptors of etcd's services, for server reflection.

`api.proto` has only the messages, in a package of its own. The services are derived from the served
methods, under etcd's names.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from google.protobuf.descriptor_pb2 import FileDescriptorProto

from replog.kv.etcd.methods import Method
from replog.rpc.etcd import api_pb2 as pb

TAKE_MANY: Final = ("Watch/Watch", "Lease/LeaseKeepAlive")
"""Streams that take several requests. The others take one."""


def service_files(methods: Sequence[Method]) -> list[FileDescriptorProto]:
    """The file of the messages, and then one file per package of services."""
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
        request = method.request.DESCRIPTOR
        response = messages.message_types_by_name.get(
            request.name.removesuffix("Request") + "Response",
            pb.AuthResponse.DESCRIPTOR,  # shared by the methods that return only a header
        )
        (service if service is not None else file.service.add(name=service_name)).method.add(
            name=name,
            input_type=f".{request.full_name}",
            output_type=f".{response.full_name}",
            client_streaming=method.path in TAKE_MANY,
            server_streaming=method.converse is not None,
        )
    return [FileDescriptorProto.FromString(messages.serialized_pb), *files.values()]
