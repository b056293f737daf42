"""Calls a node's HTTP routes as a client with a role, which the virtual network has no TLS for."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import aclosing, suppress
from typing import Final

from replog.net.http1 import HttpRequest
from replog.node.internals import endpoints_of
from replog.node.node import Node
from replog.security.callers import Principal
from replog.security.identity import ClientRole, Subject

_STREAM_SECONDS: Final = 5.0


async def call_route(
    node: Node, method: str, target: str, body: bytes, role: ClientRole, headers: Mapping[str, str]
) -> tuple[int, bytes]:
    path, _, query = target.partition("?")
    request = HttpRequest(
        method=method.upper(),
        path=path,
        query=query,
        headers={name.lower(): value for name, value in headers.items()},
        body=body,
        peer="test:0",
        caller=Principal(Subject("client", role.value, role, "00")),
    )
    endpoints = endpoints_of(node)
    assert endpoints is not None
    response = await endpoints.http_api.answer(request)
    received = bytearray(response.body)
    if response.parts is not None:
        with suppress(TimeoutError):
            async with asyncio.timeout(_STREAM_SECONDS), aclosing(response.parts) as parts:
                async for part in parts:
                    received += part
    return response.status, bytes(received)
