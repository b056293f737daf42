"""What a replica does once it has met a higher epoch, and how one with an empty disk waits for
the others; without sockets and in exact ticks.
"""

from __future__ import annotations

import dataclasses

import pytest
from msgspec.structs import replace

from replog.errors import NodeStopped
from replog.history import Fence, Timeline
from replog.raft import Role
from replog.raft.messages import AppendEntries
from replog.replica.admission.table import superseded
from replog.replica.effects import Fenced, Observe, Persist
from replog.replica.messages import ClaimMessage
from replog.storage.entry_frames import EntryFrameCodec
from replog.types import EntryKind
from tests.unit.replica.harness import LocalCluster

LONG_TICKS = 600


def without(cluster: LocalCluster, name: str) -> None:
    """`name` is not there."""
    cluster.passes = lambda message: name not in (message.source, message.target)


# -- fenced by a newer epoch ---------------------------------------------------------------------


def test_a_higher_epoch_is_durable_first_and_then_everybody_is_sent_away_and_nothing_leaves() -> None:
    cluster = LocalCluster()
    leader = cluster.elect()
    leader.replica.admission.identity.raise_fence(superseded(0, 3))
    leader.effects.clear()
    leader.inputs.payloads, leader.inputs.waiters = [b"x"], ["proposal"]
    leader.inputs.reads = ["read"]

    sent = leader.turn()

    persist = leader.effects[0]
    assert isinstance(persist, Persist)
    assert persist.change.epoch == 3
    assert sent == []
    assert {type(leader.failures[waiter]) for waiter in ("proposal", "read")} == {NodeStopped}
    told = [
        event
        for effect in leader.effects
        if isinstance(effect, Observe)
        for event in effect.events
        if isinstance(event, Fenced)
    ]
    assert len(told) == 1
    assert (leader.replica.core.role, leader.replica.core.leader) == (Role.FOLLOWER, None)
    assert not leader.replica.has_work


def test_a_node_that_is_shut_out_neither_votes_nor_acknowledges_nor_campaigns_in_every_later_life() -> None:
    cluster = LocalCluster()
    cluster.elect()
    for name in ("n2", "n3"):
        cluster[name].replica.admission.identity.raise_fence(superseded(0, 1))
    cluster.stabilize()
    for name in ("n2", "n3"):
        cluster[name].start()
        assert cluster[name].replica.admission.identity.fence.epoch == 1

    waiter = cluster.propose("n1", b"x")[0]
    cluster.tick(15)
    assert waiter not in cluster["n1"].answers
    assert not cluster["n1"].replica.core.is_leader, "nobody answers it any more"

    cluster.tick(100)
    assert not any(node.replica.core.is_leader for node in cluster.nodes.values())
    assert all(b"x" not in cluster[name].machine.commands for name in ("n2", "n3"))


# -- leaders -------------------------------------------------------------------------------------


def of_version(version: int) -> LocalCluster:
    cluster = LocalCluster()
    for name, node in cluster.nodes.items():
        for other in cluster.nodes.keys() - {name}:
            node.replica.announcer.version_seen(other, version)
    return cluster


def test_a_new_leader_presents_its_claim_before_its_first_append() -> None:
    cluster, sent = of_version(5), []
    cluster.passes = lambda message: not sent.append(message)
    cluster.elect()
    kinds = [type(each) for each in sent if (each.source, each.target) == ("n1", "n2")]
    assert kinds[kinds.index(AppendEntries) - 1] is ClaimMessage


def test_a_follower_ignores_a_leader_until_it_has_its_claim_and_asks_for_it() -> None:
    cluster = of_version(5)
    cluster.passes = lambda message: not (type(message) is ClaimMessage and message.target == "n3")
    cluster.elect()
    cluster.tick(5)
    assert (cluster["n3"].replica.core.last_index, cluster["n3"].replica.core.leader) == (0, None)
    cluster.passes = lambda _: True
    cluster.tick(10)
    assert cluster["n3"].replica.core.last_index == cluster["n1"].replica.core.last_index


@pytest.mark.parametrize(("lags", "requests"), [(False, 0), (True, 1)])
def test_a_new_leader_is_verified_without_waiting_for_a_heartbeat(lags, requests) -> None:
    cluster, sent = of_version(7), []
    cluster.elect()
    cluster.passes = lambda message: not lags or message.target != "n3"
    cluster.propose("n1", b"x")
    cluster.tick(3)
    cluster.passes = lambda message: not sent.append(message) and (message.source, message.target) != ("n1", "n3")
    cluster["n1"].replica.core.transfer_leadership("n2")
    cluster.turn("n1")
    cluster.stabilize()
    assert [node.replica.core.last_entry.term for node in cluster.nodes.values()] == [2, 2, 2]
    assert sum(type(each) is ClaimMessage and each.source == "n3" for each in sent) == requests


def test_a_leader_is_not_followed_without_a_sample() -> None:
    cluster = of_version(7)
    cluster.elect()
    cluster.tick(3)
    cluster.passes = lambda message: message.target != "n3"
    cluster["n1"].replica.core.transfer_leadership("n2")
    cluster.tick(2)
    claim = dataclasses.replace(cluster["n2"].replica.admission.claims.claim("n3"), samples=())
    cluster["n3"].inputs.messages = [ClaimMessage(source="n2", target="n3", term=2, claim=claim)]
    cluster["n3"].turn()
    assert cluster["n3"].replica.admission.leaders.verified_term != 2


def test_a_leader_that_has_just_disconnected_is_not_taken_for_an_earlier_release() -> None:
    cluster, sent = of_version(7), []
    cluster.elect()
    cluster.tick(3)
    cluster.passes = lambda message: message.target != "n3" or sent.append(message)
    cluster["n1"].replica.core.transfer_leadership("n2")
    cluster.tick(2)
    appends = [each for each in sent if type(each) is AppendEntries and each.source == "n2"]
    follower = cluster["n3"]
    follower.inputs.messages += appends
    follower.replica.announcer.disconnected("n2")
    follower.turn()
    assert appends
    assert follower.replica.core.last_entry.term == 1


def test_a_sample_does_not_cover_entries_that_arrive_in_the_same_turn() -> None:
    cluster, sent = of_version(7), []
    cluster.elect()
    cluster.tick(3)
    leader, follower = cluster["n2"].replica, cluster["n3"].replica
    cluster.passes = lambda message: message.target != "n3" or sent.append(message)
    cluster.propose("n1", b"x")
    cluster.tick(2)
    late = [each for each in sent if type(each) is AppendEntries]
    cluster["n1"].replica.core.transfer_leadership("n2")
    cluster.tick(2)
    leader.admission.claims.sample_for(follower.admission.claims.claim("n2"))
    claim = ClaimMessage(source="n2", target="n3", term=2, claim=leader.admission.claims.claim("n3"))
    before = follower.core.last_index
    cluster["n3"].inputs.messages = [*late, claim]
    cluster["n3"].turn()
    assert (follower.core.last_index > before, claim.claim.is_leader) == (True, True)
    assert follower.admission.leaders.verified_term == 1


def test_a_log_that_has_passed_a_committed_entry_without_it_never_leads() -> None:
    cluster = of_version(5)
    cluster.elect()
    cluster["n1"].replica.core.transfer_leadership("n2")
    cluster.tick(3)
    node = cluster["n3"]
    own = node.replica.admission.claims.claim("n1")
    longer = dataclasses.replace(own.timeline.upto(1), last_index=50)
    witness = dataclasses.replace(own, node="n1", term=1, timeline=Timeline(), committed=longer.stamp(50))
    node.replica.admission.judge.overhear(witness, is_dialled=False)
    cluster.passes = lambda message: type(message) is not ClaimMessage and "n2" not in (message.source, message.target)
    cluster.tick(60, only=["n3"])
    assert node.replica.core.role is Role.FOLLOWER
    assert "entry 50 is committed" in node.replica.admission.status.missing_commit()


def test_a_node_learns_from_a_follower_that_an_entry_in_its_log_is_committed() -> None:
    cluster = of_version(5)
    cluster.elect()
    cluster.tick(3)
    cluster.propose("n1", b"x")
    cluster.stabilize()
    admission, entry = cluster["n3"].replica.admission, cluster["n1"].replica.admission.claims.claim("n3").committed
    assert admission.claims.claim("n1").committed < entry
    witness = dataclasses.replace(cluster["n2"].replica.admission.claims.claim("n3"), committed=entry)
    admission.judge.overhear(witness, is_dialled=False)
    cluster["n3"].turn()
    assert cluster["n3"].disk.history.committed == entry


def test_refusing_one_peer_does_not_cut_a_follower_off_from_its_leader() -> None:
    cluster = of_version(5)
    cluster.elect()
    cluster.tick(3)
    fenced = dataclasses.replace(
        cluster["n2"].replica.admission.claims.claim("n3"), fence=Fence(kind="fork", reason="", spreads=False)
    )
    cluster["n3"].inputs.messages = [ClaimMessage(source="n2", target="n3", term=1, claim=fenced)]
    cluster.propose("n1", b"x")
    cluster.tick(3)
    assert cluster["n3"].replica.admission.leaders.refused == {"n2"}
    assert cluster["n3"].machine.commands == [b"x"]


@pytest.mark.parametrize(("payload", "is_fenced"), [(b"first", False), (b"other", True)])
def test_a_leader_that_resumes_from_an_image_cannot_rewrite_its_term(payload, is_fenced) -> None:
    cluster, sent = of_version(5), []
    cluster.elect()
    cluster.passes = lambda message: not sent.append(message)
    cluster.propose("n1", b"first")
    cluster.tick(2)
    first = next(each for each in sent if type(each) is AppendEntries and each.target == "n2" and each.entries)
    codec = EntryFrameCodec.of(cluster["n2"].cluster)
    again = codec.encode(first.prev_index + 1, first.term, EntryKind.COMMAND, [payload])
    cluster["n2"].inputs.messages = [replace(first, frames=again)]
    replies = cluster["n2"].turn()
    assert (cluster["n2"].disk.history.fence is not None, not replies) == (is_fenced, is_fenced)


# -- bootstrap -----------------------------------------------------------------------------------


def test_initial_members_wait_until_whoever_is_missing_has_come() -> None:
    cluster = LocalCluster()
    without(cluster, "n3")

    cluster.tick(LONG_TICKS, only=["n1", "n2"])
    assert [node.replica.core.term for node in cluster.nodes.values()] == [0, 0, 0]
    assert "waiting for all of initial_members" in cluster["n1"].replica.admission.status.bootstrap_pending()
    cluster.passes = lambda _message: True
    cluster.tick(60)

    assert sum(node.replica.core.is_leader for node in cluster.nodes.values()) == 1
    assert not cluster["n1"].replica.admission.status.bootstrap_pending()


def test_who_has_met_a_log_founds_nothing_however_long_it_waits() -> None:
    cluster = LocalCluster()
    without(cluster, "n3")
    cluster["n1"].replica.admission.identity.cluster_seen("n3")

    cluster.tick(LONG_TICKS, only=["n1", "n2"])

    assert not any(cluster[name].replica.core.is_leader for name in ("n1", "n2"))
    assert "n3 of the same cluster has a log" in cluster["n1"].replica.admission.status.bootstrap_pending()


def test_a_log_that_is_met_later_means_nothing_to_a_node_that_has_one() -> None:
    cluster = LocalCluster()
    cluster.elect()
    cluster.stabilize()

    cluster["n2"].replica.admission.identity.cluster_seen("n1")

    assert cluster["n2"].replica.admission.status.bootstrap_pending() == ""
