"""The standard gRPC health service (`grpc.health.v1`), for load balancers and Kubernetes."""

from __future__ import annotations

import asyncio
from itertools import islice
from typing import Final

from grpc_health.v1 import health_pb2

from replog.net import streams
from replog.net.grpc import UnaryCall
from replog.net.streams import Refused, Stream
from replog.net.transports import wake
from replog.node.handlers.unary_calls import REQUEST_BYTES_MAX, parse_request
from replog.rpc.methods import ADMIN_SERVICE, CLIENT_SERVICE

_Status = health_pb2.HealthCheckResponse
_SERVICES: Final = ("", CLIENT_SERVICE, ADMIN_SERVICE)
_NOTIFIED_PER_STEP: Final = 32
CHECK: Final = "/grpc.health.v1.Health/Check"
WATCH: Final = "/grpc.health.v1.Health/Watch"


class HealthService:
    """Reports one status, set by `set_serving`, for the node and all its services."""

    def __init__(self) -> None:
        self._status = _Status.NOT_SERVING
        self._watchers: dict[asyncio.Future[None], None] = {}
        """In order of arrival."""
        self._is_closed = False

    def close(self) -> None:
        """Report that the node no longer serves, and then end every watch."""
        self._status, self._is_closed = _Status.NOT_SERVING, True
        self._notify(len(self._watchers))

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
            wake(watcher)
        if left > _NOTIFIED_PER_STEP:
            asyncio.get_running_loop().call_soon(self._notify, left - _NOTIFIED_PER_STEP)

    def check(self, call: UnaryCall, data: bytes) -> None:
        if (service := _service_of(data)) not in _SERVICES:
            raise Refused(streams.NOT_FOUND, f"unknown service {service[:100]!r}")
        call.reply(_Status(status=self._status).SerializeToString())

    async def watch(self, stream: Stream) -> None:
        """Stream the current status and each change."""
        known = _service_of(await stream.read() or b"") in _SERVICES
        while True:
            status = self._status
            await stream.write(_Status(status=status if known else _Status.SERVICE_UNKNOWN).SerializeToString())
            while status == self._status:
                if self._is_closed:
                    raise Refused(streams.UNAVAILABLE, "this node is stopping")
                watcher = asyncio.get_running_loop().create_future()
                self._watchers[watcher] = None
                try:
                    await watcher
                finally:
                    self._watchers.pop(watcher, None)


def _service_of(request: bytes) -> str:
    """A large request cannot name one of our services, and is not parsed."""
    if len(request) > REQUEST_BYTES_MAX:
        return f"in a request of {len(request)} bytes"
    return str(parse_request(health_pb2.HealthCheckRequest, request).service)
