"""A cluster replays every version, and serves only from the oldest served one on.

Each scenario has a mutant that it must catch. `tests.support.old_versions` stands in for the
earlier releases; the real ones are in `tests/compat` and `tests/fault/operations`.
"""

import asyncio
import json
from contextlib import suppress
from dataclasses import replace

import pytest

from replog import BytesSnapshot, ReplogError, StateMachine
from replog.client import connections
from replog.cluster_version import NEWEST_VERSION, VERSION_4, VERSION_15, VERSION_16
from replog.node import welcome
from replog.replica.admission.judge import ClaimJudge
from replog.replica.capabilities import Capabilities
from replog.replica.peers.announcer import Announcer
from replog.replica.served_version import ServedVersion
from replog.replica.state import ReplicatedState
from replog.storage import hard_state
from replog.storage.quorum_recovery import execute_lost_quorum_recovery, plan_lost_quorum_recovery
from replog.testing.shell import run
from tests.machinery.mutants.planting import edit, edited
from tests.simulation.disks.support import cluster_of, until, whole, wipe
from tests.simulation.disks.test_one_history import NO_UNANIMITY
from tests.simulation.restore.history import History
from tests.support.founding import stop_waiting
from tests.support.old_versions import allowing_old_versions
from tests.support.sweeps import sweep

HOW_TO_UPGRADE = "stop all nodes and start them with the new release, or first roll them to 0.18.0"


class Versions(StateMachine):
    """Records the cluster version under which it applies each command."""

    def __init__(self):
        self.version, self.applied = 2, {}

    def set_cluster_version(self, version):
        self.version = version

    def apply(self, entry):
        self.applied[entry.payload.decode()] = self.version
        return b"%d" % self.version

    def query(self, request):
        return b"%d" % self.version

    def snapshot(self):
        return BytesSnapshot(json.dumps(self.applied).encode())

    def restore(self, source):
        self.applied = json.loads(source.read())

    def state_digest(self):
        return json.dumps(self.applied).encode()


async def start(cluster, version, *names, **options):
    cluster._node_options |= {"cluster_version_max": version, **options}
    await cluster.start(*names)


async def write(cluster, name, text="new"):
    """Return the cluster version under which the command was applied."""
    return int(await cluster.nodes[name].propose(text.encode(), timeout=30))


async def old_cluster(version, **options):
    cluster = cluster_of(Versions)
    await start(cluster, version, **options)
    names = await whole(cluster)
    assert await write(cluster, names[0], "old") == version
    await asyncio.sleep(1)
    return cluster, names


def applied(cluster):
    first, *others = [node.state_machine.applied for node in cluster.nodes.values()]
    assert others == [first] * len(others), "the nodes differ"
    return first


# -- old clusters ---------------------------------------------------------------------------------


async def other_code_replays_a_killed_cluster(version=VERSION_15):
    """The raise waits until the leader trusts its state, which the closed gate must not hinder."""
    cluster, (leader, follower, _) = await old_cluster(version, code_version="1")
    await write(cluster, leader, "last")
    for name in cluster.names:
        cluster.kill(name)
    announce, is_trusted = Announcer._log, []

    def check_and_announce(announcer, payload):
        trust = announcer._trust
        is_trusted.append(not (trust.is_unverified or trust.provisional.is_provisional))
        announce(announcer, payload)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Announcer, "_log", check_and_announce)
        await start(cluster, NEWEST_VERSION, leader, follower, code_version="2")
        reading = asyncio.ensure_future(cluster.nodes[leader].query(b"", timeout=30))
        assert await write(cluster, leader) == VERSION_16, "a command has run under an old version"
        assert int(await reading) == VERSION_16, "a read has run under an old version"

    assert is_trusted == [True], "the version has risen over an untrusted state"
    await asyncio.sleep(1)
    assert applied(cluster) == {"old": version, "last": version, "new": VERSION_16}
    await cluster.stop()


async def two_empty_nodes_meet_an_old_one(version=VERSION_15):
    cluster, (old, *emptied) = await old_cluster(version)
    for name in emptied:
        wipe(cluster, name)

    await start(cluster, NEWEST_VERSION, *emptied)
    await asyncio.sleep(20)

    assert [cluster.nodes[name].status().last_index for name in emptied] == [0, 0], "they have founded a cluster"
    assert cluster.nodes[old].state_machine.applied == {"old": version}
    await cluster.stop()


async def a_node_is_upgraded_alone(version=VERSION_15):
    """It is refused with the way to upgrade, and has logged nothing that forbids a rollback."""
    cluster, (leader, upgraded, other) = await old_cluster(version)
    await cluster.stop(upgraded)

    await start(cluster, NEWEST_VERSION, upgraded)
    await write(cluster, leader, "meanwhile")
    await asyncio.sleep(5)

    assert "meanwhile" not in cluster.nodes[upgraded].state_machine.applied, "it follows an old leader"
    assert HOW_TO_UPGRADE in cluster.nodes[upgraded].not_ready_reason()
    assert HOW_TO_UPGRADE in cluster.nodes[other].status().peer_errors[upgraded]
    await cluster.stop(upgraded)
    assert hard_state.load(cluster.disks[upgraded], "data").cluster_version == version
    await start(cluster, version, upgraded)
    await whole(cluster)
    assert applied(cluster) == {"old": version, "meanwhile": version}
    await cluster.stop()


async def a_directory_without_a_history_returns_after_the_raise(version=VERSION_4):
    options = {"trailing_entries": 0, "snapshots_retained": 1, "segment_bytes_max": 4096}
    cluster, (*first, late) = await old_cluster(version, **options)
    for node in cluster.nodes.values():
        await node.take_snapshot()  # before version 5, that erases the id of the history
    await cluster.stop()

    await start(cluster, NEWEST_VERSION, *first)
    await until(lambda: not cluster.nodes[first[0]].not_ready_reason(), "a majority serves", 20)
    assert await write(cluster, first[0]) == VERSION_16
    await start(cluster, NEWEST_VERSION, late)
    await whole(cluster)

    assert await write(cluster, late, "all") == NEWEST_VERSION
    await whole(cluster)
    assert applied(cluster) == {"old": version, "new": VERSION_16, "all": NEWEST_VERSION}
    assert len({node.status().history_id for node in cluster.nodes.values()} - {""}) == 1
    assert not any(node.status().repairs for node in cluster.nodes.values())
    await cluster.stop()


async def a_leader_of_0_18_waits_for_a_member():
    with allowing_old_versions() as earlier, pytest.MonkeyPatch.context() as patch:
        patch.setattr(welcome, "OLDEST_SERVED_VERSION", 0)  # which 0.18.0 does not send
        earlier |= {"n1", "n2"}
        cluster = cluster_of(Versions)
        await start(cluster, VERSION_16, "n1", "n2")
        for node in cluster.nodes.values():
            stop_waiting(node)
        leader = await cluster.leader()
        (follower,) = earlier - {leader}
        assert await write(cluster, leader, "old") == 2
        earlier.remove(follower)
        await cluster.stop(follower)
        await start(cluster, NEWEST_VERSION, follower)
        await asyncio.sleep(5)
        if await cluster.leader() != leader:
            raise RuntimeError("the scenario needs the leader to outlast the restart of its follower")

        reason = cluster.nodes[follower].not_ready_reason()
        assert f"from 2 to 16. If the leader {leader} runs replog 0.18.0" in reason, "the follower is ready"
        async with cluster.client([cluster.addresses[leader]]) as client:
            proposals = [access.propose(b"early", timeout=3) for access in (client, cluster.nodes[follower])]
            error, _ = await asyncio.gather(*proposals, return_exceptions=True)
            assert cluster.nodes[leader].state_machine.applied == {"old": 2}, "a command has reached the leader"
            assert "is below cluster version 16, which this client needs" in str(error)

            await start(cluster, NEWEST_VERSION, "n3")
            await whole(cluster)
            assert await client.propose(b"new") == b"16"
        await cluster.stop()


async def the_leader_crashes_before_the_raise_commits(version=VERSION_15):
    """The three tails differ. Surviving entries keep their rules, whoever raises the version."""
    cluster, (longest, middle, shortest) = await old_cluster(version)
    cluster.kill(shortest)
    await write(cluster, longest, "acknowledged")
    cluster.kill(middle)
    with suppress(ReplogError):
        await cluster.nodes[longest].propose(b"uncertain", timeout=0.1)
    cluster.kill(longest)
    announce, crashed = Announcer._log, []

    def announce_and_crash(announcer, payload):
        announce(announcer, payload)
        if not crashed:
            crashed.append(name := announcer._config.node_id)
            cluster.cut(name)
            asyncio.get_running_loop().call_later(0.05, cluster.kill, name)

    async def keep_writing(name):
        with suppress(ReplogError):
            await write(cluster, name, f"through {name}")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Announcer, "_log", announce_and_crash)
        first = [(longest, shortest), (middle, shortest), (longest, middle)][asyncio.get_running_loop().seed % 3]
        await start(cluster, NEWEST_VERSION, *first)
        writing = asyncio.gather(*map(keep_writing, first))
        await until(lambda: crashed and crashed[0] not in cluster.nodes, "the leader has crashed", 20)
        await cluster.start(*{*cluster.names} - {*first})
        await writing
    (survivor,) = {*first} - {*crashed}
    assert await write(cluster, survivor) >= VERSION_16
    cluster.heal()
    await cluster.start(*crashed)
    await whole(cluster)

    versions = dict(applied(cluster))
    assert versions.pop("old") == versions.pop("acknowledged") == versions.pop("uncertain", version) == version
    assert min(versions.values()) >= VERSION_16, "a command has run under an old version"
    assert {node.status().cluster_version for node in cluster.nodes.values()} == {NEWEST_VERSION}
    await cluster.stop()


# -- new clusters ---------------------------------------------------------------------------------


async def a_cluster_is_founded_without_a_member():
    cluster = cluster_of(Versions)
    await start(cluster, NEWEST_VERSION, "n1", "n2")
    for node in cluster.nodes.values():
        stop_waiting(node)
    assert await write(cluster, "n1") == NEWEST_VERSION, "the first command has run under an earlier version"

    await start(cluster, VERSION_16, "n3")
    await asyncio.sleep(3)
    assert "17 or newer: upgrade replog on the node that lacks it" in cluster.nodes["n3"].not_ready_reason()
    await cluster.stop("n3")
    await start(cluster, NEWEST_VERSION, "n3")
    await whole(cluster)
    await cluster.stop()


async def a_founder_lacks_the_newest_version():
    """It holds the version back, also if it is absent when the next leader decides."""
    cluster = cluster_of(Versions)
    await start(cluster, NEWEST_VERSION, "n1", "n2")
    await start(cluster, VERSION_16, "n3")
    await whole(cluster)
    await cluster.stop("n3")
    await asyncio.sleep(3)

    assert await write(cluster, "n1") == VERSION_16, "the founder is excluded"
    await cluster.start("n3")
    await whole(cluster)
    await cluster.stop()


async def a_backup_is_restored_without_a_member(version=VERSION_16):
    cluster, (leader, *_) = await old_cluster(version)
    await cluster.nodes[leader].take_snapshot()
    await write(cluster, leader, "last")
    history = History.of(cluster.nodes[leader])
    await cluster.stop()
    history.restore(cluster)

    await start(cluster, NEWEST_VERSION, "n1", "n2")

    versions = await asyncio.gather(write(cluster, "n1"), write(cluster, "n2"))
    assert versions == [NEWEST_VERSION] * 2, "the first command has run under an earlier version"
    await cluster.start("n3")
    await whole(cluster)
    assert applied(cluster) == {"old": version, "last": version, "new": NEWEST_VERSION}
    await cluster.stop()


async def a_cluster_is_recovered(version=VERSION_16):
    cluster, (leader, *_) = await old_cluster(version)
    await cluster.stop()
    disk = cluster.disks[leader]
    execute_lost_quorum_recovery(plan_lost_quorum_recovery("data", fs=disk), fs=disk)
    cluster.config = replace(cluster.config, initial_members={})

    await start(cluster, NEWEST_VERSION, leader)

    assert await write(cluster, leader) == NEWEST_VERSION, "the first command has run under an earlier version"
    assert applied(cluster) == {"old": version, "new": NEWEST_VERSION}
    await cluster.stop()


async def a_member_is_absent_during_an_upgrade():
    """A cluster that has taken a command waits for it, since it may return with 0.18.0."""
    cluster, (*upgraded, absent) = await old_cluster(VERSION_16)
    await cluster.stop()

    await start(cluster, NEWEST_VERSION, *upgraded)
    await asyncio.sleep(5)

    assert await write(cluster, upgraded[0]) == VERSION_16, "the member is excluded"
    await start(cluster, VERSION_16, absent)
    await whole(cluster)
    await cluster.stop()


NEVER_HOLDS = edit(ServedVersion.holds_commands, "version >= self._capabilities.supported_version()", "True")
IS_NEW = "return not written or (then.epoch, then.restored_at) != (now.epoch, now.restored_at)"
MUTANTS = [
    (other_code_replays_a_killed_cluster, NEVER_HOLDS, "old version"),
    (
        other_code_replays_a_killed_cluster,
        edit(Announcer.tick, "self._trust.allows(Use.ANNOUNCE)", "True"),
        "untrusted state",
    ),
    (
        two_empty_nodes_meet_an_old_one,
        edit(
            ClaimJudge._compare,
            "    own, peer = contact.own, contact.peer\n",
            "    own, peer = contact.own, contact.peer\n    if peer.version_max < 16:\n        return None\n",
        ),
        "founded a cluster",
    ),
    (a_node_is_upgraded_alone, edit(Capabilities.peer_version_min, "self.oldest_served", "2"), "old leader"),
    (
        a_directory_without_a_history_returns_after_the_raise,
        edit(Capabilities.version_of, "self.oldest_served", "2"),
        "a majority serves",
    ),
    (
        a_leader_of_0_18_waits_for_a_member,
        edit(ReplicatedState.lag, "self.served_version.obstacle()", "''"),
        "is ready",
    ),
    (
        a_leader_of_0_18_waits_for_a_member,
        edit(connections._version_objection, "if welcome.checks_order", "if True"),
        "reached the leader",
    ),
    (the_leader_crashes_before_the_raise_commits, NEVER_HOLDS, "old version"),
    (a_cluster_is_founded_without_a_member, edit(ServedVersion._is_cluster_new, "not written or ", ""), "earlier"),
    (
        a_founder_lacks_the_newest_version,
        edit(Capabilities.disconnected, "self._versions.pop", "self._last_offers.clear(); self._versions.pop"),
        "excluded",
    ),
    (
        a_backup_is_restored_without_a_member,
        edit(ServedVersion._is_cluster_new, IS_NEW, "return not written"),
        "earlier",
    ),
    (a_cluster_is_recovered, NEVER_HOLDS, "earlier"),
    (a_member_is_absent_during_an_upgrade, edit(ServedVersion._is_cluster_new, IS_NEW, "return True"), "excluded"),
]
SCENARIOS = list(dict.fromkeys(scenario for scenario, _, _ in MUTANTS))

pytestmark = pytest.mark.usefixtures("old_versions")


@pytest.mark.parametrize("seed", sweep(range(1, 13), in_ci=3))
@pytest.mark.parametrize("scenario", sweep(SCENARIOS, always=SCENARIOS[:3]))
def test_the_rule_holds(scenario, seed):
    run(scenario(), seed=seed)


@pytest.mark.long
@pytest.mark.parametrize("version", [2, 4, 5, 9, 14])
@pytest.mark.parametrize(
    "scenario",
    [
        two_empty_nodes_meet_an_old_one,
        a_directory_without_a_history_returns_after_the_raise,
        the_leader_crashes_before_the_raise_commits,
        a_backup_is_restored_without_a_member,
        a_cluster_is_recovered,
    ],
)
def test_the_rule_holds_for_earlier_versions(scenario, version):
    run(scenario(version), seed=version)


@pytest.mark.long
@pytest.mark.parametrize(("scenario", "mutant", "symptom"), MUTANTS)
def test_the_mutant_is_caught(scenario, mutant, symptom):
    def try_seeds():
        for seed in range(1, 7):
            run(scenario(), seed=seed)

    second_guard = [NO_UNANIMITY] if scenario is two_empty_nodes_meet_an_old_one else []
    with edited(mutant, *second_guard), pytest.raises(AssertionError, match=symptom):
        try_seeds()
