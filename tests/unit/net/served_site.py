"""The site of `wire` behind a listener on a port of its own, with certificates if wanted."""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager

from replog.net.certificates import Certificates
from replog.net.http1 import Upgrade
from replog.net.http2.connection import Http2
from replog.net.listener import Listener
from tests.unit.net.wire import Site


class ServedSite(Site):
    """`address` is where it is found."""

    address = ""
    listener: Listener

    @property
    def port(self) -> int:
        return int(self.address.rpartition(":")[2])


@asynccontextmanager
async def serving(
    certificates: Certificates | None = None,
    upgrades: Mapping[str, Upgrade] | None = None,
    address: str = "127.0.0.1:0",
) -> AsyncIterator[ServedSite]:
    site = ServedSite()
    methods = site.methods()
    site.listener = Listener(
        handle=site.page,
        upgrades=upgrades or {},
        http2=lambda slot: Http2(methods.serve, slot, methods.find_small),
        certificates=certificates,
        slots=site.slots,
    )
    site.address = await site.listener.bind(address)
    await site.listener.start()
    try:
        yield site
    finally:
        await site.listener.stop()
