"""Runs unary gRPC calls as tasks, with limits on their number and size."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Final, TypeVar

from google.protobuf.message import DecodeError, Message

from replog.net import streams
from replog.net.grpc import Answer, UnaryCall
from replog.net.scheduling import Tasks, cancel_and_wait
from replog.net.streams import Refused
from replog.text.loggers import named_logger
from replog.types import NodeId

logger = named_logger("replog.admin_service")

_Request = TypeVar("_Request", bound=Message)
CALLS_MAX: Final = 64
"""Limit on calls in flight."""
REQUEST_BYTES_MAX: Final = 64 * 1024
"""A larger request is rejected unparsed, as millions of fields would block the loop."""


def parse_request(kind: type[_Request], data: bytes, bytes_max: int = REQUEST_BYTES_MAX) -> _Request:
    """Raises `Refused`."""
    name = kind.DESCRIPTOR.name
    if len(data) > bytes_max:
        raise Refused(streams.INVALID_ARGUMENT, f"MalformedMessage: {name} has more than {bytes_max} bytes")
    try:
        return kind.FromString(data)
    except DecodeError:
        raise Refused(streams.INVALID_ARGUMENT, f"MalformedMessage: {len(data)} bytes do not parse as {name}") from None


class UnaryCalls:
    """The calls in flight of one service."""

    def __init__(self, node_id: NodeId) -> None:
        self._node_id = node_id
        self.refused_for_room = 0
        self._tasks = Tasks()

    def method(
        self, request_type: type[_Request], work: Callable[[UnaryCall, _Request], Coroutine[Any, Any, None]]
    ) -> Answer:
        """The listener's handler for `work`, which must end the call."""

        def serve(call: UnaryCall, data: bytes) -> None:
            request = parse_request(request_type, data)
            if len(self._tasks) >= CALLS_MAX:
                self.refused_for_room += 1
                raise Refused(streams.RESOURCE_EXHAUSTED, f"too many admin calls: {CALLS_MAX} are in flight")
            task = self._tasks.start(work(call, request), name=f"replog-admin-{request_type.__name__}")
            task.add_done_callback(partial(self._worked, call))
            call.when_cancelled(task.cancel)

        return serve

    def _worked(self, call: UnaryCall, task: asyncio.Task[None]) -> None:
        if not task.cancelled() and (error := task.exception()) is not None:
            logger.error("%s: internal error in an admin call", self._node_id, exc_info=error)
            call.fail(streams.INTERNAL, "internal error; see the node's log")

    async def close(self) -> None:
        """Cancel the calls in flight."""
        await cancel_and_wait(*self._tasks)
