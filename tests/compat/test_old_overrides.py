"""A method that a subclass overrides under its former name is still called."""

import pytest

from replog.kv import EtcdApi, KeyValueStore
from replog.kv.commands import Put
from replog.testing import virtual_time
from replog.testing.shell import VirtualCluster


@pytest.mark.filterwarnings("ignore:.*ask is deprecated")
@virtual_time
async def test_etcd_commands_pass_through_every_override_of_ask():
    seen = []

    class Inner(EtcdApi):
        async def ask(self, command, *, needs_room=False):
            seen.append(("inner", needs_room))
            return await super().ask(command, needs_room=needs_room)

    class Outer(Inner):
        async def ask(self, command, *, needs_room=False):
            seen.append(("outer", needs_room))
            return await super().ask(command, needs_room=needs_room)

    async with VirtualCluster(KeyValueStore, count=1) as cluster:
        api = Outer(cluster.nodes[await cluster.leader()])
        assert (await api.execute(Put(b"k", b"v"), adds_data=True)).revision == 2

    assert seen == [("outer", True), ("inner", True)]
