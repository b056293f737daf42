"""A restarted node serves reads only once it has sorted the keys that it has replayed."""

from __future__ import annotations

import asyncio

from replog.kv.commands import Put, Transaction, encode_command, encode_put
from replog.kv.store import KeyValueStore
from replog.testing.shell import VirtualCluster, run
from replog.testing.shell.running import virtual_loop


def test_the_gate_stays_closed_until_the_deferred_work_is_done():
    refusals, nodes = [], []

    class Store(KeyValueStore):
        def _replog_end_replay(self):
            while nodes[-1]._group.owner.replica.read_refusal() is not None:  # nothing else closes the gate
                virtual_loop().block(0.02)
                yield
            for step in super()._replog_end_replay():
                refusals.append(nodes[-1]._group.gate.refusal())
                yield step

    async def main():
        async with VirtualCluster(Store, count=1, services=nodes.append) as cluster:
            node = cluster.nodes[await cluster.leader()]
            await node.propose_many([encode_put(b"%d" % number, b"") for number in range(10_000)])
            await asyncio.sleep(2)
            await cluster.stop()
            await cluster.start()
            assert nodes[-1]._group.gate.refusal() is None
            assert not nodes[-1].state_machine.versions.fresh
            assert len(nodes[-1].state_machine) == 10_000

    run(main(), seed=1)

    assert refusals
    assert all("replaying its log" in str(refusal) for refusal in refusals)


def test_no_snapshot_begins_until_the_deferred_work_is_done():
    began_while_replaying, nodes = [], []

    class Store(KeyValueStore):
        def snapshot(self):
            began_while_replaying.append(self.versions.is_replaying)
            if len(nodes) == 1:
                raise RuntimeError("leave the snapshot to the next run")
            return super().snapshot()

    async def main():
        async with VirtualCluster(
            Store, count=1, services=nodes.append, node_options={"snapshot_entries": 10_000}
        ) as cluster:
            node = cluster.nodes[await cluster.leader()]
            await node.propose_many([encode_put(b"%d" % number, b"") for number in range(10_000)])
            await asyncio.sleep(2)
            await cluster.stop()
            began_while_replaying.clear()
            await cluster.start()
            await nodes[-1].propose(encode_put(b"later", b""))

    run(main(), seed=1)

    assert began_while_replaying == [False]


def test_a_few_large_transactions_are_replayed_in_bulk_too():
    replays = []

    class Store(KeyValueStore):
        def _replog_begin_replay(self):
            replays.append(self.revision)
            super()._replog_begin_replay()

    async def main():
        async with VirtualCluster(Store, count=1) as cluster:
            node = cluster.nodes[await cluster.leader()]
            for start in range(0, 12_800, 128):
                puts = [Put(b"%d" % number, bytes(100)) for number in range(start, start + 128)]
                await node.propose(encode_command(Transaction([], puts)))
            await asyncio.sleep(0.2)  # it records the commit
            cluster.kill("n1")
            await cluster.start()
            assert len(cluster.nodes["n1"].state_machine) == 12_800

    run(main(), seed=1)

    assert len(replays) == 1
