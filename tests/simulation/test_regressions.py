"""Bugs that seed sweeps have found, each with a directed test that fails when the bug is put back.

A seed reproduces a run only with the same code, so the seeds that found them are not kept.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from random import Random

import pytest

from replog.cluster_version import NEWEST_VERSION, VERSION_16
from replog.errors import WalCorrupt
from replog.raft.rules.membership import AddLearner
from replog.replica.sessions.format import SessionChange, SessionOperation
from replog.replica.sessions.table import CLIENT_SESSION_MIN, Limits, Sessions
from replog.storage.changes import LogWrite
from replog.testing.disks.virtual import PowerCut, VirtualDisk
from replog.testing.simulator import liveness
from replog.testing.simulator.profiles import FaultProfile
from replog.testing.simulator.run import run
from replog.testing.simulator.simulator import Plan, Simulator
from replog.types import HardState
from replog.wal.options import LengthEncoding
from tests.machinery.mutants import Edit, edited
from tests.machinery.mutants import log as log_scenarios
from tests.simulation import test_killed_between_rename_and_sync as rename
from tests.simulation import test_length_across_sectors as length
from tests.simulation import test_snapshot_of_a_node_that_joins as joining
from tests.unit.replica.sessions import test_session_limits as session_limits
from tests.unit.replica.sessions import test_sessions as sessions

TABLE = "replog.replica.sessions.table"


def kills_around_the_rename_of_the_hard_state() -> None:
    """The disk is full at the restart, which otherwise rewrites and syncs the hard state anyway."""
    for operations in range(8):
        disk = VirtualDisk(Random(operations))
        storage = rename.open_storage(disk)
        disk.fuse = operations
        with suppress(PowerCut):
            storage.persist(LogWrite(hard_state=HardState(term=5, vote="n1")))
        disk.process_exit()
        disk.free_bytes = -10_000
        seen = rename.open_storage(disk).recovered.hard_state
        disk.power_cut(0.0)

        assert rename.open_storage(disk).recovered.hard_state == seen


def torn_writes_with_a_length_across_sectors() -> None:
    for seed in range(1, 20):
        length.test_a_torn_write_is_recovered_wherever_its_length_lies(LengthEncoding.UINT32, 1, seed)


def session_dated_ahead_expires() -> None:
    table = Sessions(Limits(idle_ms=100, idle_ms_min=50))
    opening = [SessionChange(SessionOperation.OPEN, CLIENT_SESSION_MIN, 40)]
    table.change(opening)
    table.advance(100)
    table.change(opening)

    assert CLIENT_SESSION_MIN not in table


def snapshot_in_the_turn_that_commits_a_membership() -> None:
    with Simulator(Plan(seed=1, faults=FaultProfile(nodes=1))) as simulator:
        node = simulator.add_node("n1")
        node.configure_node(snapshot_entries=1)
        simulator.add_node("n2", joins=True)
        simulator.start_node("n1")
        simulator.seconds(1)
        node.change(partial(node.replica.core.change_membership, [AddLearner(node="n2", address="n2:7000")]))
        simulator.seconds(0.2)

        assert "n2" in node.replica.state.snapshots.stored.meta.membership.nodes


def one_node_is_lost_and_another_has_a_torn_write() -> None:
    with Simulator(Plan(seed=1, faults=FaultProfile(nodes=3), without=("S14",))) as simulator:
        simulator.session_limits = Limits()
        simulator.start_cluster()
        simulator.seconds(1)
        leader = simulator.leader
        torn = simulator.others(leader)[0]
        log_scenarios._commit_batch(simulator, leader)
        leader.stop(power=False)
        torn.stop(power=False)
        log_scenarios._lose_sector(torn)
        assert simulator.start_node(torn.node)
        simulator.seconds(0.01)

        assert not liveness.has_quorum(simulator)


def single_voter_loses_its_first_write() -> None:
    """It restarts with another release, and so writes other entries in the same term."""
    with Simulator(Plan(seed=1, faults=FaultProfile(nodes=1))) as simulator:
        node = simulator.add_node("n1")

        def lose_the_write() -> None:
            node._storage.writing.clear()
            node.stop(power=True)

        node.crash_in_write = lose_the_write
        for version in (NEWEST_VERSION, VERSION_16):
            node.configure_node(cluster_version_max=version)
            simulator.start_node("n1")
            simulator.seconds(0.5)

        assert node.crash_in_write is None
        assert node.replica.applied_index


REGRESSIONS = {
    "a restart trusts a hard state whose rename is not synced": (
        Edit("replog.storage.opening", "Opened.__init__", "fs.sync_dir(directory)", "pass"),
        kills_around_the_rename_of_the_hard_state,
    ),
    "a torn length across two sectors counts as corruption": (
        Edit("replog.wal.recovery.torn_write", "_may_be_lost", "return is_zero", "return False and is_zero"),
        torn_writes_with_a_length_across_sectors,
    ),
    "a joining node takes a snapshot without a membership": (
        Edit("replog.replica.snapshots.coordinator", "Snapshots.take", " or not self._applier.membership.voters", ""),
        joining.test_no_snapshot_is_taken_before_a_membership_is_known,
    ),
    "a session that is dated ahead opens again after it has expired": (
        Edit(TABLE, "Sessions._end", ", held.drawn + 1", ""),
        session_dated_ahead_expires,
    ),
    "the retained results depend on the batches": (
        Edit("replog.replica.sessions.session", "Session.acknowledge", "first + len(results) > number + 1", "False"),
        sessions.test_what_is_kept_does_not_depend_on_how_the_commands_were_cut_into_batches,
    ),
    "a temporary refusal makes the client take a new session": (
        Edit(TABLE, "Sessions.refusal", "drawn < self._drawn_min", "not self._drawn_min <= drawn <= now + 60_000"),
        session_limits.test_a_client_that_names_a_time_to_come_has_to_wait_for_it,
    ),
    # False alarms of the checkers
    "S15 checks a snapshot in the middle of a turn": (
        Edit(
            "replog.testing.simulator.node",
            "SimulatedNode._observed_turn",
            "self._storage.snapshots.append(effect)",
            "world.properties.on_snapshot(record, effect.meta)",
        ),
        snapshot_in_the_turn_that_commits_a_membership,
    ),
    "L1 counts a node whose torn write may have been acknowledged": (
        Edit("replog.testing.simulator.liveness", "has_quorum", " if not core.may_have_lost_entries", ""),
        one_node_is_lost_and_another_has_a_torn_write,
    ),
    "S3 remembers the lost term of a single voter": (
        Edit("replog.testing.properties.safety", "Monitor.write", "if core.is_leader and", "if False and"),
        single_voter_loses_its_first_write,
    ),
}


@pytest.mark.parametrize("bug", REGRESSIONS, ids=lambda bug: bug.replace(" ", "_"))
def test_the_directed_test_passes_and_fails_with_the_bug_put_back(bug: str) -> None:
    edit, scenario = REGRESSIONS[bug]

    scenario()

    with edited(edit), pytest.raises((AssertionError, WalCorrupt)):
        scenario()


def test_an_announcement_after_a_slow_sync_does_not_look_like_a_fast_clock() -> None:
    """A new leader appends it in the turn that has synced its first entry."""
    faults = FaultProfile(nodes=3, clients=1, operations_per_second=20, sync_us_max=20_000)

    assert run(Plan(seed=2, fault_seconds=0.7, heals=False, faults=faults)).broken is None
