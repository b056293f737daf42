"""Which exits of its nodes the chaos runner takes for failures."""

import asyncio
import sys

import pytest

from cluster.chaos.nodes import ChaosNodes

SLOW_TO_STOP = """
import os, signal, time
signal.signal(signal.SIGTERM, lambda *_: os.write(1, b"\\n"))
os.write(1, b"\\n")
time.sleep(600)
"""


@pytest.mark.parametrize("is_fault", [True, False])
async def test_a_kill_during_a_stop_is_a_failure_unless_it_is_a_fault(tmp_path, is_fault):
    nodes = ChaosNodes(str(tmp_path), 1, None, print)
    nodes.cluster.command, nodes.cluster.stdout = (sys.executable, "-IS", "-c", SLOW_TO_STOP), asyncio.subprocess.PIPE
    with nodes.cluster:
        nodes.cluster.start("n1")
        process = nodes.cluster.process("n1")
        process.stdout.readline()
        stopping = asyncio.create_task(nodes.stop("n1"))
        await asyncio.to_thread(process.stdout.readline)

        nodes.kill("n1") if is_fault else process.kill()

        await stopping
    assert bool(nodes.failures) != is_fault
