"""Attributes of `Node` that were public in an earlier release."""

import asyncio
import inspect

import pytest

from replog.deprecated.aliases import Alias
from replog.errors import UnknownCall
from replog.kv import EtcdApi
from replog.kv.commands import encode_put
from replog.kv.store import KeyValueStore
from replog.testing import virtual_time
from replog.testing.shell import VirtualCluster
from replog.types import NO_NUMBERS


@virtual_time
async def test_internal_attributes_work_under_their_former_names_and_warn_at_the_callers_line():
    async with VirtualCluster(KeyValueStore) as cluster:
        node = cluster.nodes[await cluster.leader()]
        with pytest.warns(DeprecationWarning, match=r"Node.propose_local .* use submit\(\)") as caught:
            future, line = node.propose_local([encode_put(b"k", b"v")]), inspect.currentframe().f_lineno
        assert [(each.filename, each.lineno) for each in caught] == [(__file__, line)]
        assert len(await future) == 1
        with pytest.warns(DeprecationWarning, match="observations"):
            assert node.observations.elections_started >= 1
        with pytest.warns(DeprecationWarning, match="until_restored"):
            await node.until_restored()
        assert {"propose_local", "observations", "objects_ready"}.isdisjoint(dir(node))


@virtual_time
@pytest.mark.filterwarnings("ignore::DeprecationWarning")
async def test_the_former_methods_reach_the_group():
    put, new_future = encode_put(b"k", b"v"), asyncio.get_running_loop().create_future
    async with VirtualCluster(KeyValueStore, count=1) as cluster:
        node = cluster.nodes[await cluster.leader()]

        await node.propose_numbered([put], NO_NUMBERS)
        node.propose_for(written := new_future(), [put], None)
        await written
        node.read_for(read := new_future())

        assert await read == node.applied_index
        assert len((await node.applied_page(0, 1)).commands) == 2
        assert await node.query_until_true(b"", 0) is None
        with pytest.raises(UnknownCall):
            await node.check_objects(["absent"])


@virtual_time
async def test_the_group_that_etcds_api_hands_out_keeps_its_former_attributes():
    async with VirtualCluster(KeyValueStore, count=1) as cluster:
        node = cluster.nodes[await cluster.leader()]
        with pytest.deprecated_call():
            group = EtcdApi(node).group
        with pytest.deprecated_call():
            assert all(hasattr(group, name) for name, each in vars(type(group)).items() if isinstance(each, Alias))
        with pytest.deprecated_call():
            assert await group.read_barrier() == node.applied_index
