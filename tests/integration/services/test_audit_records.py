"""One audit record says who asked, for what, and through which node."""

import json
import logging

import pytest

from replog import ReplogClient
from replog.client import AdminClient
from replog.client.admin import add_learner
from replog.cluster_version import VERSION_14
from replog.kv.commands import encode_command
from replog.kv.commands.auth import AddUser
from replog.net.certificates import Certificates
from replog.net.dial import fetch
from replog.security.audit import on_behalf_of
from tests.integration.etcd.etcd_caller import etcd_nodes
from tests.integration.served_node import until
from tests.support.certificates import Authority


@pytest.mark.long
async def test_the_leader_names_the_caller_the_target_and_the_forwarding_node(tmp_path, caplog):
    caplog.set_level(logging.INFO, "replog.audit")
    authority = Authority(tmp_path)
    anna = authority.client("anna")

    def records():
        lines = [json.loads(each.getMessage()) for each in caplog.records if each.name == "replog.audit"]
        assert "hunter2" not in caplog.text
        caplog.clear()
        return {
            each["node"]: (each["user"], each["target"], each["forwarded_by"])
            for each in lines
            if each["kind"] == "admin"
        }

    async with etcd_nodes(2, authority=authority) as (cluster, _):
        await until(lambda: all(node.status().cluster_version >= VERSION_14 for node in cluster.nodes.values()))
        follower, leader = sorted(cluster.names, key=lambda name: cluster.nodes[name].is_leader)
        address = cluster.nodes[follower].bound_address

        async def post(path, body):
            tls = Certificates(anna, listens=False)
            assert (await fetch(address, tls, "POST", f"/v3/{path}", [], json.dumps(body).encode(), 60))[0] == 200

        for path, body, target in [
            ("auth/user/add", {"name": "bob", "password": "hunter2"}, "name=bob"),
            ("auth/role/add", {"name": "pay roll"}, 'name="pay roll"'),
            ("auth/user/grant", {"user": "bob", "role": "pay roll"}, 'user=bob role="pay roll"'),
        ]:
            await post(path, body)
            assert records() == {follower: ("anna", target, None), leader: ("anna", target, follower)}

        async with AdminClient(address, tls=anna, forward=True, timeout=60) as admin:
            await admin.change_membership([add_learner("extra", f"localhost:{cluster.ports[0]}")])
        target = f"ADD_LEARNER node=extra address=localhost:{cluster.ports[0]}"
        assert records() == {follower: ("anna", target, None), leader: ("anna", target, follower)}

        token = on_behalf_of.set('{"user": "somebody else", "forwarded_by": "n9"}')
        try:
            async with ReplogClient([cluster.nodes[leader].bound_address], tls=anna) as client:
                await client.propose_many([encode_command(AddUser("eve", b"hunter2"))])
        finally:
            on_behalf_of.reset(token)
        assert records() == {leader: ("anna", "name=eve", None)}, "a client cannot speak for another"
