"""Holds the first requests of an `EventLog` back until its cluster is known to host the log."""

from __future__ import annotations

import inspect
from typing import Any, Final

from msgspec.msgpack import Decoder

from replog.events.protocol import GetInfo, pack
from replog.events.requests import Access
from replog.events.values import LogInfo
from replog.service.check import ExpectedService
from replog.statemachine.kinds import MachineKind

_SERVICE: Final = ExpectedService(kind=MachineKind.EVENT_LOG, probe=pack(GetInfo()), is_answer=Decoder(LogInfo).decode)


class Gate:
    """An `Access` that runs `replog.service.check` before it passes a request on."""

    def __init__(self, inner: Access) -> None:
        self._inner = inner
        # An application's wrapper need not have more than the methods of `Access`.
        self._expect: Any = getattr(inner, "_replog_expect", None)
        self.access: Access = self if inspect.ismethod(self._expect) else inner
        """Where to send requests. After the check they bypass the gate."""

    async def _check(self, timeout: float | None = None) -> float | None:
        if self.access is self:
            is_over, timeout = await self._expect(_SERVICE, timeout)
            if is_over:
                self.access = self._inner
        return timeout

    async def propose(self, command: bytes, **options: Any) -> bytes:
        if (timeout := await self._check(options.get("timeout"))) is not None:
            options["timeout"] = timeout
        return await self._inner.propose(command, **options)

    async def query(self, request: bytes, *arguments: Any, **options: Any) -> bytes:
        await self._check()
        return await self._inner.query(request, *arguments, **options)

    async def long_poll(self, request: bytes) -> bytes:
        await self._check()
        return await self._inner.long_poll(request)
