"""Fetches other members' statuses, for the page and for callers that reach only this node."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Sequence
from contextlib import closing
from typing import Final

from replog.client.cluster_report import Status
from replog.errors import ReplogError
from replog.net.certificates import Certificates
from replog.net.dial import PageReader

_GATHER_SECONDS_MAX: Final = 1.0
"""`replog status` asks a member that is slower than this by itself."""


async def status_of(pages: PageReader, seconds_max: float) -> Status | str:
    """The status of the node that `pages` reads from, or the reason why there is none."""
    try:
        async with asyncio.timeout(seconds_max):
            found = json.loads(await pages.get("/status"))
    except ReplogError as error:
        return str(error).removeprefix(f"{pages.address}: ")
    except TimeoutError:
        return f"no response within {seconds_max:g} s"
    except (ValueError, RecursionError):
        return "the response is not JSON"
    return found if isinstance(found, dict) else "the response is not a status"


async def statuses_of(addresses: Sequence[str], certificates: Certificates | None) -> dict[str, Status]:
    """The statuses of the nodes at `addresses` that respond, by address."""

    async def ask(address: str) -> Status | str:
        with closing(PageReader(address, certificates)) as pages:
            return await status_of(pages, _GATHER_SECONDS_MAX)

    answers = await asyncio.gather(*map(ask, addresses))
    return {address: each for address, each in zip(addresses, answers, strict=True) if not isinstance(each, str)}
