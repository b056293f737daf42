"""Attributes of `Node` that were public in an earlier release."""

import inspect

import pytest

from replog.kv.commands import encode_put
from replog.kv.store import KeyValueStore
from replog.testing import virtual_time
from replog.testing.shell import VirtualCluster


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
