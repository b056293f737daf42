"""The part of a node's or client's API on which the recipes and the loops are built."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, ParamSpec, Protocol, TypeVar

from replog.service.leases.stalls import Stalls
from replog.types import Index

_P = ParamSpec("_P")
_R = TypeVar("_R")


class MethodCalls(Protocol):
    """Implemented by `Caller` and `ObjectAccess`, which document the methods."""

    def call(self, method: Callable[_P, _R], /, *args: _P.args, **kwargs: _P.kwargs) -> Awaitable[_R]: ...

    def read(self, method: Callable[_P, _R], /, *args: _P.args, **kwargs: _P.kwargs) -> Awaitable[_R]: ...


class ObjectCalls(MethodCalls, Protocol):
    """Implemented by `ObjectAccess`, which imports the recipes."""

    _resends_after_timeout: bool
    """Whether a command may still be sent after its call's timeout, as by a node's forwarder."""

    def _replog_stalls(self) -> Stalls | None: ...

    def options(self, *, timeout: float | None = None) -> MethodCalls: ...

    async def wait_for(
        self, seconds: float, method: Callable[_P, object], /, *args: _P.args, **kwargs: _P.kwargs
    ) -> bool: ...


class LoopCalls(ObjectCalls, Protocol):
    """What `lead`, `work` and `watch` need besides."""

    @property
    def _replog_known_results(self) -> dict[Any, Any]: ...

    async def query(self, request: bytes) -> bytes: ...

    async def read_barrier(self, *, timeout: float | None = None) -> Index: ...

    async def _replog_hold(self, request: bytes, seconds: float) -> bytes: ...
