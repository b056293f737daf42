"""A node's handshake: which peers it refuses, and what each side learns from that."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest

from replog.cluster_version import NEWEST_VERSION
from replog.config import ClusterConfig, NodeConfig
from replog.errors import MalformedMessage, PeerRefused
from replog.replica.admission.table import FieldMismatch
from replog.rpc import raft_pb2 as pb
from replog.transport.handshake import ReplicaHandshake, describe, encode_refusal
from tests.support.handshakes import FakeHandshake
from tests.unit.replica.harness import LocalCluster, LocalNode, Register

EDITED = {"n1": "h:1", "n2": "h:2", "n4": "h:4"}


def side(node: LocalNode) -> ReplicaHandshake:
    return ReplicaHandshake(node.replica, "host:1", "Register", b"", lambda *_: None)


def empty(name: str, cluster: ClusterConfig, incarnation: int = 77) -> LocalNode:
    node = LocalNode(name, cluster, NodeConfig(node_id=name, data_dir="unused"), 10, Register)
    node.disk.incarnation = incarnation
    node.start()
    return node


@pytest.fixture
def cluster() -> LocalCluster:
    """n1 leads, and the membership records the incarnations 1, 2 and 3."""
    made = LocalCluster()
    for number, node in enumerate(made.nodes.values(), 1):
        node.disk.incarnation = number
        node.start()
    made["n1"].replica.admission.directories.seen |= {"n2": 2, "n3": 3}
    for name in ("n2", "n3"):
        made["n1"].replica.announcer.version_seen(name, NEWEST_VERSION)
    made.elect()
    made.tick(8)
    assert all(node.disk.history.history for node in made.nodes.values())
    return made


def dial(caller, callee, target: str = "") -> pb.Refused | None:
    target = target or callee.node_id
    refused = callee.validate_hello(caller.hello(target))
    if refused is None:
        caller.validate_accepted(callee.accepted(caller.node_id), target)
    else:
        caller.refused_by(target, refused)
    return refused


def earlier_release(node: LocalNode, **fields) -> FakeHandshake:
    defaults = {"cluster_id": node.cluster.cluster_id, "incarnation": node.disk.incarnation}
    return FakeHandshake(node_id=node.name, fingerprint=node.cluster.fingerprint(), **defaults | fields)


def test_members_accept_each_other(cluster):
    assert dial(side(cluster["n2"]), side(cluster["n1"])) is None
    assert dial(side(cluster["n1"]), side(cluster["n2"])) is None


@pytest.mark.parametrize("has_data", [True, False])
@pytest.mark.parametrize("protocol", [1, 3])
def test_a_caller_without_a_claim_is_refused_and_shows_whether_the_cluster_exists(cluster, protocol, has_data):
    new, hello = empty("n2", cluster["n1"].cluster), earlier_release(cluster["n1"]).hello("n2")
    hello.version, hello.oldest_version, hello.joining = protocol, 0, not has_data

    assert "stop all nodes and start them with the new release" in describe(side(new).validate_hello(hello))
    assert new.replica.admission.identity.knows_cluster is has_data


@pytest.mark.parametrize("has_data", [True, False])
def test_an_answer_without_a_claim_is_refused_and_shows_whether_the_cluster_exists(cluster, has_data):
    new, accepted = empty("n2", cluster["n1"].cluster), pb.Accepted(version=3, node="n1", joining=not has_data)

    with pytest.raises(PeerRefused, match="stop all nodes and start them with the new release"):
        side(new).validate_accepted(accepted, "n1")
    assert new.replica.admission.identity.knows_cluster is has_data


@pytest.mark.parametrize(
    ("name", "settings", "target", "field", "is_evidence"),
    [
        ("n2", {"cluster_id": "other"}, "n1", "cluster_id", False),
        ("n2", {"checksum_type": "crc64"}, "n1", "checksum_type", True),
        ("n2", {"initial_members": EDITED}, "n1", "initial_members.n", True),
        ("n2", {}, "n3", "target", True),
        ("n2", {}, "n1", "incarnation", True),
        ("n4", {"initial_members": {}}, "n1", "source", True),
        ("n1", {}, "n1", "source", False),
    ],
)
def test_a_refusal_names_the_field_and_shows_that_the_cluster_exists(
    cluster, name, settings, target, field, is_evidence
):
    caller = empty(name, replace(cluster["n1"].cluster, **settings))
    refused = dial(side(caller), side(cluster["n1"]), target)
    assert refused.field.startswith(field)
    assert repr(refused.found) in describe(refused)
    assert caller.replica.admission.identity.knows_cluster is is_evidence


@pytest.mark.parametrize("expected", [2, None])
def test_the_refusal_of_an_earlier_release_is_evidence_too(cluster, expected):
    caller = empty("n2", cluster["n1"].cluster)
    assert dial(side(caller), earlier_release(cluster["n1"], expected_incarnation=lambda _: expected))
    assert caller.replica.admission.identity.knows_cluster


def test_empty_nodes_are_no_evidence_for_each_other(cluster):
    one, other = empty("n1", cluster["n1"].cluster), empty("n2", replace(cluster["n1"].cluster, initial_members=EDITED))
    assert dial(side(one), side(other))
    assert not one.replica.admission.identity.knows_cluster
    assert not other.replica.admission.identity.knows_cluster


def test_a_certificate_is_good_for_its_own_node_and_a_refusal_of_it_reveals_nothing(cluster):
    refused = side(cluster["n1"]).validate_hello(side(cluster["n2"]).hello("n1"), "eve")
    assert describe(refused) == "source: found 'n2', expected 'eve, as in the certificate'"
    assert not refused.claim


def test_a_node_that_answers_for_another_is_refused(cluster):
    with pytest.raises(PeerRefused, match="node: found 'n3', expected 'n2'"):
        side(cluster["n1"]).validate_accepted(side(cluster["n3"]).accepted("n1"), "n2")


def test_an_empty_node_adopts_no_history_from_a_leader_that_refuses_it(cluster):
    wiped = empty("n2", cluster["n1"].cluster)
    with pytest.raises(PeerRefused, match="incarnation"):
        dial(side(cluster["n1"]), side(wiped))
    wiped.turn()
    assert (wiped.disk.history.history, wiped.disk.history.listed_by) == (None, "n1")


def test_a_member_that_insists_on_its_list_gets_one_hello_without_it(cluster):
    caller = side(cluster["n2"])
    assert caller.hello("n1").members_fingerprint
    refused = encode_refusal(FieldMismatch("initial_members.n3", "h:3", "(nothing)"), 1)
    refused.claim = side(cluster["n1"]).accepted("n2").claim
    caller.refused_by("n1", refused)
    assert not (hello := caller.hello("n1")).members_fingerprint
    assert side(cluster["n1"]).validate_hello(hello) is None
    caller.validate_accepted(side(cluster["n1"]).accepted("n2"), "n1")
    assert caller.hello("n1").members_fingerprint


def test_a_node_with_another_list_is_never_recorded(cluster):
    stranger = empty("n2", replace(cluster["n1"].cluster, initial_members=EDITED))
    assert dial(side(cluster["n1"]), side(stranger))
    assert dial(side(stranger), side(cluster["n1"]))
    assert cluster["n1"].replica.admission.directories.seen["n2"] == 2


@pytest.mark.parametrize(
    "changes",
    [
        {"node": "n3"},
        {"term": 2**62},
        {"term": -1},
        {"committed": [2**62, 1, 0]},
        {"committed": [5, 99, 0]},
        {"run": [1, [2**32]]},
        {"timeline": {"starts": [[1, 1, 1]] * 1000}},
        {"fence": {"kind": "fork", "reason": "x" * 10_000}},
    ],
    ids=lambda changes: next(iter(changes)),
)
def test_an_impossible_claim_is_malformed_and_changes_nothing(cluster, changes):
    hello = side(cluster["n2"]).hello("n1")
    hello.claim = json.dumps(json.loads(hello.claim) | changes).encode()
    with pytest.raises(MalformedMessage, match="claim"):
        side(cluster["n1"]).validate_hello(hello)
    cluster.tick(2)
    assert cluster["n1"].replica.core.is_leader


def test_a_claim_with_fields_of_a_later_release_is_read(cluster):
    hello = side(cluster["n2"]).hello("n1")
    hello.claim = json.dumps(json.loads(hello.claim) | {"later": [1]}).encode()
    assert side(cluster["n1"]).validate_hello(hello) is None
