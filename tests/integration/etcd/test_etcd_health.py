"""etcd's health routes on a learner, and without a quorum."""

from replog.net.http1 import HttpRequest
from replog.raft.rules.membership import AddLearner
from tests.integration.cluster_of_nodes import until
from tests.integration.etcd.etcd_caller import etcd_nodes


async def status_of(api, target):
    path, _, query = target.partition("?")
    response = await api.page(HttpRequest(method="GET", path=path, query=query))
    return response and response.status


async def test_a_serializable_health_check_needs_no_leader():
    async with etcd_nodes(2) as (_, caller):
        api = caller(0).api
        await api.node.read_barrier()
        await caller(1).api.node.stop()
        await until(lambda: not api.has_leader)

        assert await status_of(api, "/health?exclude=NOSPACE&serializable=true") == 200
        for query in ("", "serializable=false", "unserializable=true"):
            assert await status_of(api, f"/health?{query}") == 503


async def test_a_learner_fails_only_its_own_check():
    async with etcd_nodes(2) as (cluster, caller):
        leader = await cluster.leader()
        learner, voter = sorted((caller(0).api, caller(1).api), key=lambda api: api.node is leader)
        await leader.change_membership([AddLearner(node=learner.node.config.node_id, stays=True)], force=True)
        await learner.node.read_barrier()

        assert await status_of(voter, "/readyz/non_learner") == 200
        assert await status_of(learner, "/readyz/non_learner") == 503
        assert await status_of(learner, "/readyz?exclude=linearizable_read") == 200


async def test_without_a_quorum_the_checks_are_listed_and_none_excludes_itself():
    async with etcd_nodes(2) as (_, caller):
        api = caller(0).api
        await api.node.read_barrier()
        await caller(1).api.node.stop()
        await until(lambda: not api.has_leader)

        response = await api.page(HttpRequest(method="GET", path="/readyz", query="verbose"))
        assert response.status == 503
        reason, *checks = response.body.decode().splitlines()
        assert reason == "no"  # the caller is remote, and has no certificate
        assert checks == [
            "[+]data_corruption ok",
            "[+]serializable_read ok",
            "[-]linearizable_read failed: the node is not ready",
            "[+]non_learner ok",
        ]
        local = HttpRequest(
            method="GET", path="/readyz", query="verbose", peer="127.0.0.1:1", headers={"host": "localhost"}
        )
        assert (await api.page(local)).body.startswith(b"no leader is known")
        assert await status_of(api, "/readyz/linearizable_read?exclude=linearizable_read") == 503
        assert (await api.page(HttpRequest(method="GET", path="/health"))).body.endswith(b"}\n")
