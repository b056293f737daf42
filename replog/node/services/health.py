"""The standard gRPC health service (`grpc.health.v1`), for load balancers and Kubernetes."""

from __future__ import annotations

import asyncio
from itertools import islice
from typing import Final

from google.protobuf.message import DecodeError
from grpc_health.v1 import health_pb2

from replog.net import streams
from replog.net.grpc import UnaryCall
from replog.net.streams import Refused, Stream
from replog.rpc.methods import ADMIN_SERVICE, CLIENT_SERVICE

_Status = health_pb2.HealthCheckResponse
_NOT_FOUND: Final = 5
_SERVICES: Final = ("", CLIENT_SERVICE, ADMIN_SERVICE)
_REQUEST_BYTES_MAX: Final = 64 * 1024
_NOTIFIED_PER_STEP: Final = 32
CHECK: Final = "/grpc.health.v1.Health/Check"
WATCH: Final = "/grpc.health.v1.Health/Watch"


class HealthService:
    """Reports one status, set by `set_serving`, for the node and all its services."""

    def __init__(self) -> None:
        self._status = _Status.NOT_SERVING
        self._watchers: dict[asyncio.Future[None], None] = {}
        """In order of arrival."""

    def set_serving(self, *, serving: bool) -> None:
        status = _Status.SERVING if serving else _Status.NOT_SERVING
        if status != self._status:
            self._status = status
            self._notify(len(self._watchers))

    def _notify(self, left: int) -> None:
        """Wake `left` watchers, a few per loop iteration.

        A node that has just lost its leader must not be held up by thousands of notifications.
        """
        for watcher in [*islice(self._watchers, min(left, _NOTIFIED_PER_STEP))]:
            del self._watchers[watcher]
            if not watcher.done():
                watcher.set_result(None)
        if left > _NOTIFIED_PER_STEP:
            asyncio.get_running_loop().call_soon(self._notify, left - _NOTIFIED_PER_STEP)

    def check(self, call: UnaryCall, data: bytes) -> None:
        try:
            service = _service_of(data)
        except DecodeError:
            call.fail(streams.INVALID_ARGUMENT, f"{len(data)} bytes do not parse as HealthCheckRequest")
            return
        if service in _SERVICES:
            call.reply(_Status(status=self._status).SerializeToString())
        else:
            call.fail(_NOT_FOUND, f"unknown service {service[:100]!r}")

    async def watch(self, stream: Stream) -> None:
        """Stream the current status and each change."""
        try:
            known = _service_of(await stream.read() or b"") in _SERVICES
        except DecodeError:
            raise Refused(streams.INVALID_ARGUMENT, "the request does not parse as HealthCheckRequest") from None
        while True:
            status = self._status
            await stream.write(_Status(status=status if known else _Status.SERVICE_UNKNOWN).SerializeToString())
            while status == self._status:
                watcher = asyncio.get_running_loop().create_future()
                self._watchers[watcher] = None
                try:
                    await watcher
                finally:
                    self._watchers.pop(watcher, None)


def _service_of(request: bytes) -> str:
    """A large request cannot name one of our services, and is not parsed."""
    if len(request) > _REQUEST_BYTES_MAX:
        return f"in a request of {len(request)} bytes"
    return str(health_pb2.HealthCheckRequest.FromString(request).service)
