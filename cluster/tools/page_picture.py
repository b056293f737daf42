"""Take the picture of the status page for the documentation, in a real browser.

::

    python -m cluster.tools.page_picture docs/images/status-page.png

Three nodes run under load, and their leader is killed. The picture is the page of another node some
seconds later.
"""

from __future__ import annotations

import asyncio
import math
import sys
import tempfile
import time
from pathlib import Path
from typing import Final

from cluster.tools.browser import Browser
from replog.client import ReplogClient
from replog.errors import ReplogError
from replog.server.local import LocalCluster

WIDTH, HEIGHT = 1000, 1200
_SECONDS_BEFORE: Final = 100
_SECONDS_BEHIND: Final = 12
_WRITERS: Final = 8
_WAVE_SECONDS: Final = 40


async def _write(client: ReplogClient) -> None:
    """Commands at a rate that rises and falls, as in the course of a day."""
    while True:
        try:
            await client.propose(b"x" * 100, timeout=5.0)
        except ReplogError:
            continue  # there is no leader
        await asyncio.sleep(0.006 + 0.004 * math.sin(time.monotonic() * 2 * math.pi / _WAVE_SECONDS))


async def take() -> bytes:
    """The PNG."""
    with tempfile.TemporaryDirectory() as directory, LocalCluster.create(directory, 3, cluster_id="orders") as cluster:
        cluster.start_all()
        await cluster.wait_started()
        leader = await cluster.wait_leader()
        await cluster.disconnect()
        watched = next(node for name, node in cluster.nodes.items() if name != leader)
        async with ReplogClient(cluster.addresses) as client:
            writers = [asyncio.create_task(_write(client)) for _ in range(_WRITERS)]
            with Browser(width=WIDTH, height=HEIGHT) as browser:
                browser.open(f"http://{watched.address}/")
                await asyncio.sleep(_SECONDS_BEFORE)
                cluster.kill(leader)
                await asyncio.sleep(_SECONDS_BEHIND)
                picture = browser.picture()
            for writer in writers:
                writer.cancel()
            await asyncio.wait(writers)
        return picture


def main() -> None:
    """Write the picture into the file that is named on the command line."""
    target = Path(sys.argv[1])
    target.write_bytes(asyncio.run(take()))
    print(f"{target}: {target.stat().st_size:,} bytes")


if __name__ == "__main__":
    main()
