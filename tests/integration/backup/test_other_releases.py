"""A backup job keeps working while its release differs from the cluster's."""

import json

import pytest

from replog.backup import Catalog
from replog.backup.create import create_backup
from replog.client.admin import AdminClient
from replog.client.backup import download
from replog.errors import FormatUnknown
from replog.rpc import methods
from tests.integration.backup.support import Writer, real_node


async def test_a_client_copies_the_backup_of_a_newer_cluster_unchanged(tmp_path):
    manifests = []

    async def call_newer_node(method, request, reply):
        await admin._ask(method, request, reply, harmless=True)
        if method == methods.BACKUP_BEGIN:
            manifest = json.loads(reply.manifest) | {"added": [1], "anchors": "another form"}
            manifest["source"] |= {"cluster_version": 99, "checksum_type": "new", "added": True}
            manifest["snapshot"] |= {"cluster_version": 99, "membership": "another form"}
            reply.manifest = json.dumps(manifest).encode()
            manifests.append(reply.manifest)
        elif method == methods.BACKUP_READ and b"c0" in reply.data:
            reply.data = b"entries of an unknown kind"

    async with real_node(tmp_path / "n1") as node, AdminClient(node.bound_address) as admin:
        await node.read_barrier()
        await node.take_snapshot()
        await Writer().write(node, 3)

        made = await create_backup(lambda fresh: download(call_newer_node, fresh=fresh), tmp_path / "b.rbk", None)

        assert (made.source.cluster_version, made.ranges[-1].last_index) == (99, node.applied_index)
    assert manifests[0] in (tmp_path / "b.rbk").read_bytes()
    with pytest.raises(FormatUnknown, match="cluster version 99"):
        Catalog(made.path).select()
