"""Bugs in fast failover and in leases on demand."""

from __future__ import annotations

from typing import Final

from replog.testing.mutants import failover_scenarios as scenarios
from replog.testing.mutants.kills import Scenario, Seed
from replog.testing.mutants.planting import Edit, Mutant

_FAILOVER: Final = "replog.raft.rules.failover"
_LEASE: Final = "replog.raft.rules.lease"
_ELECTION: Final = "replog.raft.rules.election"

FAILOVER: tuple[Mutant, ...] = (
    Mutant(
        name="early vote during a lease",
        breaks="a follower that takes its leader for dead ignores the lease that it has promised",
        edits=(
            Edit(
                _FAILOVER,
                "on_peer_down",
                "min(state.quiet_ticks_left, state.lease_ticks_left)",
                "state.lease_ticks_left = 0",
            ),
        ),
        kills=(
            Seed(profile="resets", seed=0, breaks=("S12",)),
            Scenario(scenarios.connections_are_reset_during_a_lease, ("S12",)),
        ),
    ),
    Mutant(
        name="waived lease used",
        breaks="a leader keeps the lease that it has waived",
        edits=(Edit(_LEASE, "waive_unless_used", "reads.lease_start = None", "pass"),),
        kills=(Scenario(scenarios.connections_are_reset_after_a_lease, ("S12",)),),
    ),
    Mutant(
        name="lease from a lost round",
        breaks="a reply to a waiver confirms an earlier round that asked for a lease",
        edits=(Edit(_LEASE, "waive_unless_used", "reads.round_times.clear()", "del reads.round_times[-1]"),),
        kills=(Scenario(scenarios.last_lease_round_is_lost, ("S12",)),),
    ),
    Mutant(
        name="outdated waiver accepted",
        breaks="a delayed waiver cancels a later promise",
        edits=(Edit(_LEASE, "on_heartbeat", "is_of_this_run and position > state.lease_round", "is_of_this_run"),),
        kills=(Scenario(scenarios.waiver_arrives_after_a_later_promise, ("S12",)),),
    ),
    Mutant(
        name="waiver from before a restart accepted",
        breaks="a delayed waiver cancels a promise that the previous process made",
        edits=(Edit(_LEASE, "on_heartbeat", "if is_of_this_run and ", "if "),),
        kills=(Scenario(scenarios.waiver_arrives_after_a_restart, ("S12",)),),
    ),
    Mutant(
        name="lease forgotten with the term",
        breaks="a follower that has learned of a higher term votes during the lease that it has promised",
        edits=(Edit(_ELECTION, "on_vote_request", "owes_lease(state)", "False"),),
        kills=(Scenario(scenarios.term_arrives_before_the_vote_request, ("S12",)),),
    ),
    Mutant(
        name="lease of the old voters used",
        breaks="a leader keeps its lease when the voters change",
        edits=(Edit("replog.raft.rules.reconfiguration", "index_voters", "state.reads.lease_start = None", "pass"),),
        kills=(Scenario(scenarios.voters_change_during_a_lease, ("S12",)),),
    ),
    Mutant(
        name="sticky only during a lease",
        breaks="a follower that still hears its leader joins an early election",
        edits=(Edit(_ELECTION, "refuses_by_stickiness", "state.quiet_ticks_left > 0", "state.lease_ticks_left > 0"),),
        kills=(Scenario(scenarios.one_link_breaks, ("L2",)),),
    ),
    Mutant(
        name="outage taken for a dead leader",
        breaks="followers that lost all their connections depose the leader when the network returns",
        edits=(Edit(_FAILOVER, "shares_outage", "lost_at is None", "True"),),
        kills=(Scenario(scenarios.all_links_break_and_the_followers_reconnect_first, ("L2",)),),
    ),
    Mutant(
        name="crossing pre-votes granted",
        breaks="two early pre-candidates grant each other's request, so neither wins",
        edits=(Edit(_FAILOVER, "outranks", "return is_equal and ", "return False and "),),
        kills=(Scenario(scenarios.pre_votes_cross, ("L1",)),),
    ),
)
