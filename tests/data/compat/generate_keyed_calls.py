"""Writes the fixture of calls with idempotency keys. It is frozen with data format 14.

    python -m tests.data.compat.generate_keyed_calls

The node has the same kinds of calls in its snapshot and in its log. It also records its seeds.
"""

import shutil
from contextlib import suppress
from pathlib import Path

from replog.events.routes import _command_of
from replog.net.http1 import HttpRequest
from replog.node.http_api.idempotency import numbers_for, propose_once
from replog.service import HttpError
from replog.testing import virtual_time
from replog.testing.shell import VirtualCluster
from tests.data.compat.generate import Journal, save_disks

FIXTURE = Path(__file__).with_name("keyed-calls-14")


def single_node():
    options = {"segment_bytes_max": 4096, "code_version": "fixture", "join": ("n1:7000",), "expected_size": 1}
    return VirtualCluster(Journal, count=1, cluster_options={"initial_members": {}}, node_options=options)


async def call(node, key, data="é"):
    """Propose `key` with the session and the number that an append over HTTP would have."""
    body = f'{{"stream": "orders", "data": [1.50, "{data}"]}}'.encode()
    request = HttpRequest(method="POST", path="/", headers={"idempotency-key": key}, body=body)
    numbers = numbers_for(request, _command_of(request)[2])
    return await propose_once(node._group, key.encode(), numbers)


@virtual_time
async def main():
    shutil.rmtree(FIXTURE, ignore_errors=True)
    async with single_node() as cluster:
        await cluster.advance(5)
        node = cluster.nodes["n1"]
        for key in ("in the snapshot", "in the log"):
            await node.take_snapshot()
            await call(node, key)
            await call(node, key)
            with suppress(HttpError):
                await call(node, key, "another")
        await cluster.advance(1)
        save_disks(cluster, FIXTURE)


if __name__ == "__main__":
    main()
