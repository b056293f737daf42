"""The part of a node's or client's API on which calls, locks, barriers and queues are built."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import ParamSpec, Protocol, TypeVar

from replog.types import Consistency, Index

_P = ParamSpec("_P")
_R = TypeVar("_R")


class Requests(Protocol):
    """What a `Caller` needs. `replog.object_access.ObjectAccess` documents the members."""

    _objects_ready: bool
    _plain_until: float

    async def propose(self, command: bytes, *, timeout: float | None = None) -> bytes: ...

    async def query(
        self,
        request: bytes,
        consistency: Consistency = "linearizable",
        max_age: float | None = None,
        timeout: float | None = None,
    ) -> bytes: ...

    async def query_with_index(self, request: bytes, *, timeout: float | None = None) -> tuple[bytes, Index]: ...

    async def _before_objects(self, timeout: float | None = None, *, reads: bool = False) -> None: ...

    def _makes_exact_calls(self) -> bool: ...

    async def _replog_older_call(self, call: bytes, timeout: float | None, /) -> bytes | None: ...


class MethodCalls(Protocol):
    """Implemented by `Caller` and `ObjectAccess`, which document the methods."""

    def call(self, method: Callable[_P, _R], /, *args: _P.args, **kwargs: _P.kwargs) -> Awaitable[_R]: ...

    def read(self, method: Callable[_P, _R], /, *args: _P.args, **kwargs: _P.kwargs) -> Awaitable[_R]: ...


class ObjectCalls(MethodCalls, Protocol):
    """Implemented by `ObjectAccess`, which imports the recipes."""

    _resends_after_timeout: bool
    """Whether a command may still be sent after its call's timeout, as by a node's forwarder."""

    def options(self, *, timeout: float | None = None) -> MethodCalls: ...

    async def wait_for(
        self, seconds: float, method: Callable[_P, object], /, *args: _P.args, **kwargs: _P.kwargs
    ) -> bool: ...
