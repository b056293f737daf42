"""Clients and nodes of the latest release fail over with today's."""

import os
import subprocess
import sys

import pytest

from replog import __version__
from replog.rpc import client_pb2 as pb
from replog.server.local import LocalCluster
from tests import ROOT
from tests.compat.releases import RELEASES, extract

CLIENT = """
import asyncio, os, sys, replog
from replog.kv import KeyValueClient

async def main():
    assert replog.__file__.startswith(os.getcwd())
    async with KeyValueClient(replog.ReplogClient(sys.argv[1:], tls="", timeout=20)) as store:
        while await asyncio.to_thread(sys.stdin.readline):
            print(await store.put(b"key", b"value"), flush=True)

asyncio.run(main())
"""


def test_the_fields_for_following_a_cluster_keep_their_encoding():
    busy = pb.BusyNode(node="b", activity="q", runs_query=True)
    welcome = pb.Welcome(
        tells_changes=True, term=2, members={"n": "a"}, history="h", parent_history="p", origin="o", busy=[busy]
    )
    fixture = "5801 6002 6a060a016e120161 720168 7a0170 8201016f 8a01080a01621201711801"
    assert pb.Welcome.FromString(bytes.fromhex(fixture)) == welcome
    assert pb.Hello(wants_changes=True).SerializeToString().hex() == "2801"


@pytest.mark.long
@pytest.mark.parametrize("old", [("client",), ("n1", "n2", "n3"), ("n2",)], ids="+".join)
async def test_a_client_leaves_a_frozen_leader(tmp_path, old):
    tree = extract(RELEASES[-1], tmp_path / "old", ["replog"])
    with LocalCluster.create(str(tmp_path / "cluster"), process={"app": "kv"}) as local:
        local.command_prefixes = dict.fromkeys(old, ("env", "-C", str(tree), f"PYTHONPATH={tree}"))
        local.start_all()
        await local.wait_serving()
        with subprocess.Popen(
            [sys.executable, "-c", CLIENT, *local.addresses],
            cwd=tree if "client" in old else ROOT,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            bufsize=0,
        ) as client:

            def put():
                client.stdin.write(os.linesep.encode())
                return int(client.stdout.readline())

            revision = put()
            for node, status in (await local.statuses()).items():
                assert (status["replog_version"] != __version__) == (node in old)
            local.pause(leader := await local.wait_leader())
            assert put() == revision + 1
            local.resume(leader)
        await local.disconnect()
