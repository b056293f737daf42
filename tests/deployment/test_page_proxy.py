"""The program behind `cluster/compose.sh page`, in front of a node with mTLS."""

import asyncio
import http.client
import threading
from contextlib import closing

import pytest

from replog import ClusterConfig, Node, NodeConfig
from replog.deploy.page_proxy import PageProxy
from replog.objects import Counter
from replog.security.authority import Authority
from replog.security.identity import ClientRole
from replog.server.local import free_ports


@pytest.fixture
async def proxy(tmp_path):
    """Its first node is down."""
    authority = Authority.create(str(tmp_path / "authority"))
    authority.certify_node(str(tmp_path / "n1"), "n1", ["127.0.0.1"], days=90)
    authority.certify_client(str(tmp_path / "reader"), "reader", ClientRole.MONITOR, days=90)
    config = NodeConfig(node_id="n1", data_dir=tmp_path / "data", certificates=tmp_path / "n1")
    async with Node(ClusterConfig(initial_members={"n1": "127.0.0.1:0"}), config, Counter()) as node:
        nodes = [f"127.0.0.1:{free_ports(1)[0]}", node.bound_address]
        with PageProxy(("127.0.0.1", 0), nodes, str(tmp_path / "reader")) as server:
            threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
            yield server
            server.shutdown()


async def first_line(proxy, path, method="GET"):
    def ask():
        with closing(http.client.HTTPConnection(*proxy.server_address, timeout=60)) as connection:
            connection.request(method, path)
            with connection.getresponse() as response:
                return response.status, response.readline()

    return await asyncio.to_thread(ask)


async def test_the_page_its_stream_and_the_metrics_open_with_the_token(proxy):
    for page, start in (("", b"<!doctype"), ("events", b"data: {"), ("metrics", b"# HELP"), ("status?x", b"{")):
        status, line = await first_line(proxy, f"/{proxy.token}/{page}")

        assert (status, line[: len(start)]) == (200, start)


async def test_nothing_else_is_forwarded(proxy):
    for path in ("/", "/status", "//status", f"/{proxy.token}", f"/{proxy.token[:-1]}/status"):
        assert (await first_line(proxy, path))[0] == 403
    assert (await first_line(proxy, f"/{proxy.token}/v3/kv/range"))[0] == 404
    assert (await first_line(proxy, f"/{proxy.token}/status", "POST"))[0] == 501


async def test_the_page_says_when_no_node_responds(proxy):
    proxy.nodes = proxy.nodes[:1]

    assert (await first_line(proxy, f"/{proxy.token}/"))[0] == 502
