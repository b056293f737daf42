"""The blocking API in a process that gevent has monkey-patched."""

import asyncio
import os
import sys

import pytest

import replog
from replog.errors import DirectoryLocked
from replog.objects import Counter
from tests import ROOT
from tests.integration.cluster_of_nodes import free_ports

PROGRAM = """
import os, sys, time
address, patch = sys.argv[1:]
if patch == "first":
    from gevent import monkey; monkey.patch_all()
import replog.blocking
from replog.objects import Counter
counter = Counter()
clients = [replog.blocking.ReplogClient([address], timeout=60) for _ in range(2)]
from gevent import monkey; monkey.patch_all(ssl=patch == "first")
import gevent

inside = []
def work(number):
    client = clients[number % 2]
    with client.lock("one"):
        inside.append(number)
        gevent.sleep(0.001)  # the other greenlets and the client's loop run meanwhile
        assert inside.pop() == number and not inside
    return client.call(counter.inc)

assert sorted(each.get() for each in [gevent.spawn(work, number) for number in range(10)]) == list(range(1, 11))

with gevent.Timeout(0.05, False):
    clients[0].wait_for(600, replog.named("idle", Counter()).get)
    raise AssertionError("the wait was not interrupted")

child = os.fork()
if not child:
    time.sleep(0.3)  # a surviving loop would take the parent's responses
    os._exit(0)
while not os.waitpid(child, os.WNOHANG)[0]:
    assert clients[0].options(timeout=60).read(counter.get) == 10
clients[0].close()  # the other one is closed at exit
print("done")
"""


def node(directory, address):
    cluster = replog.ClusterConfig(initial_members={"n1": address})
    config = replog.NodeConfig(node_id="n1", data_dir=directory, bind_address=address, preallocate=False, insecure=True)
    return replog.Node(cluster, config, {"Counter": Counter(), "idle": Counter()})


@pytest.mark.long
@pytest.mark.parametrize("patch", ["first", pytest.param("after the import", marks=pytest.mark.long)])
async def test_greenlets_share_blocking_clients(tmp_path, patch):
    address = f"127.0.0.1:{free_ports(1)[0]}"
    async with node(tmp_path, address):
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-c", PROGRAM, address, patch),
            env={**os.environ, "PYTHONPATH": str(ROOT)},
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
        )
        try:
            output, _ = await asyncio.wait_for(process.communicate(), 100)
        finally:
            if process.returncode is None:
                process.kill()

    assert (process.returncode, output.decode()) == (0, "done\n")


async def test_a_second_node_on_a_directory_points_to_the_example_for_several_workers(tmp_path):
    address = f"127.0.0.1:{free_ports(1)[0]}"
    async with node(tmp_path, address):
        with pytest.raises(DirectoryLocked, match=r"locked by .*several workers.*`replog serve MACHINE") as caught:
            await node(tmp_path, address).start()

    assert (ROOT / str(caught.value).split()[-1]).is_file()
