"""Feature flags shared by three FastAPI servers. Open pages show each change immediately.

With replog installed:

    pip install fastapi uvicorn
    all="n1=127.0.0.1:7001 n2=127.0.0.1:7002 n3=127.0.0.1:7003"
    for i in 1 2 3; do python flags_fastapi.py n$i 800$i $all & done    # open http://127.0.0.1:8001
    curl -X PUT "http://127.0.0.1:8003/flags/dark?on=true"
"""

import asyncio
import sys
from collections.abc import AsyncIterator

from fastapi import FastAPI
from fastapi.responses import HTMLResponse
from fastapi.sse import EventSourceResponse
from uvicorn import Config, Server

import replog


class Flags(replog.Replicated):
    def __init__(self) -> None:
        self.flags: dict[str, bool] = {}

    @replog.command
    def put(self, name: str, on: bool) -> None:
        self.flags[name] = on

    @replog.query
    def all(self) -> dict[str, bool]:
        return self.flags


name, port, *members = sys.argv[1:]
addresses = dict(member.split("=") for member in members)
flags, app = Flags(), FastAPI()
config = replog.NodeConfig(node_id=name, data_dir=name, bind_address=addresses[name], insecure=True)
node = replog.Node(replog.ClusterConfig(cluster_id="flags", initial_members=addresses), config, flags)
PAGE = "<pre id=now></pre><script>new EventSource('live').onmessage = event => now.textContent = event.data</script>"
app.get("/")(lambda: HTMLResponse(PAGE))


@app.put("/flags/{flag}")
async def put(flag: str, on: bool) -> None:
    await node.call(flags.put, flag, on)


@app.get("/live", response_class=EventSourceResponse)
async def live() -> AsyncIterator[dict[str, bool]]:
    changes = node.changes(flags)
    while True:
        yield flags.all()
        await anext(changes)


async def main() -> None:
    async with node:  # the timeout keeps open event streams from blocking the shutdown
        await Server(Config(app, port=int(port), timeout_graceful_shutdown=1)).serve()


asyncio.run(main())
