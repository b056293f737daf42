"""The commands of a thread, or of a node in a thread, take effect in the order of their start."""

import asyncio
import json

import replog
from tests.simulation.test_order import Journal
from tests.unit.events.support import embedded_node


async def test_a_threaded_node_starts_a_submitted_command_at_once(tmp_path):
    async with embedded_node(tmp_path, Journal, replog.ThreadedNode) as node:
        submitted = node.submit(b"a 0")
        await node.propose(b"a 1")
        await submitted
        failed = await asyncio.gather(node.submit("text"), return_exceptions=True)

        assert json.loads(await node.query(b"")) == {"a": [0, 1]}
        assert isinstance(failed[0], TypeError)


def test_a_threads_submitted_commands_precede_its_next_batch(tmp_path):
    with embedded_node(tmp_path, Journal) as node, replog.blocking.ReplogClient([node.bound_address]) as client:
        for name, access in ((b"node", node), (b"client", client)):
            for number in range(0, 300, 3):
                access.submit(b"%s %d" % (name, number))
                access.propose_many([b"%s %d" % (name, number + each) for each in (1, 2)])

        assert json.loads(node.query(b"")) == {"node": list(range(300)), "client": list(range(300))}
