"""Without each rule of a rollout, a scenario fails."""

from functools import partial

import pytest

from tests.machinery.mutants.planting import Edit, edited
from tests.simulation.disks.support import run_with_seeds
from tests.simulation.rollout.shop import as_object, as_opaque
from tests.simulation.rollout.test_evidence import a_digest_misses_the_change, a_state_cannot_be_stored
from tests.simulation.rollout.test_histories import history
from tests.simulation.rollout.test_hosts import a_command_reads_the_settings, three_releases_run_at_once
from tests.simulation.rollout.test_large_states import (
    a_canary_starts_with_a_backlog,
    a_supervisor_waits_for_readiness_and_kills_a_slow_stop,
    no_follower_has_space_for_the_snapshot,
    restores_outlast_an_election_timeout,
    the_last_exact_node_is_stopped_at_once,
)
from tests.simulation.rollout.test_programs import deployment
from tests.simulation.rollout.test_reads import direct_reads, direct_reads_without_a_digest
from tests.simulation.rollout.test_release_mistakes import (
    a_removal_is_rolled_back,
    a_renewal_is_rolled_back,
    branches_ship,
    stock_moves_to_a_new_object,
)
from tests.simulation.rollout.test_remedies import (
    the_acknowledging_node_is_awaited,
    the_previous_code_on_one_node_unblocks,
)
from tests.simulation.rollout.test_rollouts import Plan, rolling, the_followers_stop_directly_after_a_command
from tests.simulation.rollout.test_schemas import (
    a_command_reaches_the_new_leader_before_its_schema,
    a_migration_fails_its_rehearsal,
    the_last_old_node_is_read_directly,
)

_PROVISIONAL, _RULES = "replog.replica.audit.mixed.provisional", "replog.replica.rollout.rules"
_COORDINATOR = "replog.replica.rollout.coordinator"
_DIGEST = "replog.replica.audit.mixed.whole_digest"
_HOSTS = "replog.replica.rollout.hosts"
_EVOLUTION = "replog.objects.evolution"
LEADER_LAST = Plan(as_object, (1, 2, 0), pause=0.7)
MUTANTS = {
    "no code version is recorded": (
        partial(rolling, LEADER_LAST),
        Edit(
            "replog.node.local_state",
            "LocalState.open",
            "identity=identify_code(",
            "identity=OwnCode().identity or identify_code(",
        ),
    ),
    "any state matches a switch": (
        partial(rolling, LEADER_LAST._replace(kind=as_opaque)),
        Edit(_DIGEST, "match_parts", "own[name] != logged[name]", "False"),
    ),
    "a custom digest is enough evidence": (
        a_digest_misses_the_change,
        Edit(_DIGEST, "WholeDigest._step", "or not is_strict", "or True"),
    ),
    "two states without a snapshot are equal": (
        a_state_cannot_be_stored,
        Edit(_DIGEST, "WholeDigest._snapshot_failed", "self.snapshot_error = error", "pass"),
    ),
    "a snapshot forgets that it is provisional": (
        partial(rolling, LEADER_LAST._replace(kind=as_opaque)),
        Edit(
            "replog.replica.sessions.code",
            "CodeRecord.pack",
            "encode(self)",
            "encode(CodeRecord(version=self.version, since=self.since))",
        ),
    ),
    "a read needs no comparison": (
        direct_reads,
        Edit(_PROVISIONAL, "ProvisionalState.compare", "own.parts.get(name, value) != value", "False"),
    ),
    "results alone verify a read": (
        direct_reads_without_a_digest,
        Edit(
            _DIGEST,
            "WholeDigest._digest_snapshot",
            "bool(sink.checksum)",
            "False",
        ),
    ),
    "the gate reads on a node with other code": (
        a_canary_starts_with_a_backlog,
        Edit("replog.node.gate", "Gate._ask_leader", "trust.decides", "trust.provisional.is_provisional is False"),
    ),
    "a node is ready before the switch": (
        a_supervisor_waits_for_readiness_and_kills_a_slow_stop,
        Edit(_COORDINATOR, "Rollout.unfinished", "if self._has_rejoined or", "if True or"),
    ),
    "a transfer is no progress": (
        the_last_exact_node_is_stopped_at_once,
        Edit(_COORDINATOR, "Rollout._note_progress", "if has_advanced:", "if False:"),
    ),
    "starting over is progress": (
        no_follower_has_space_for_the_snapshot,
        Edit(
            _COORDINATOR,
            "Rollout._note_progress",
            "each.done_bytes > self._sent_bytes.get((since, each.peer), 0)",
            "True",
        ),
    ),
    "all followers fetch at once": (
        restores_outlast_an_election_timeout,
        Edit("replog.replica.rollout.fetching", "StateFetcher._is_next_to_fetch", "before * _TURN_MS", "0"),
    ),
    "a follower stops before it has applied its log": (
        the_followers_stop_directly_after_a_command,
        Edit("replog.node.operations", "_apply_rest", "replica.applied_index < core.last_index", "False"),
    ),
    "the acknowledging node is not awaited": (
        the_acknowledging_node_is_awaited,
        Edit(_RULES, "judge", "not witnesses and not is_complete", "False"),
    ),
    "the order of a dict is no difference": (
        partial(deployment, "order of a dict"),
        Edit(_DIGEST, "WholeDigest._step", "if parts and is_strict:", "if False:"),
    ),
    "commands do not wait for the schema": (
        a_command_reaches_the_new_leader_before_its_schema,
        Edit(
            "replog.replica.proposals",
            "Proposals.propose",
            "may_wait and",
            "not self._application.code.is_switch_due and may_wait and",
        ),
    ),
    "a migration is not rehearsed": (
        a_migration_fails_its_rehearsal,
        Edit("replog.objects.evolution.switches", "SchemaSwitches.rehearse", "switch.states.items()", "()"),
    ),
    "a failed migration is left out": (
        partial(history, ["failing migration"]),
        Edit(
            f"{_EVOLUTION}.switches", "SchemaSwitches._target", "lineage.active.schema.version if", "stored.version if"
        ),
    ),
    "a repeated run reaches the live objects": (
        partial(history, ["tax rate"], cluster_version_max=16),  # later versions have no shadow copy
        Edit("replog.objects.routing", "Router.repeat", "not self.is_enabled", "True"),
    ),
    "any migration can be undone by discarding": (
        partial(history, ["converting migration"]),
        Edit(f"{_EVOLUTION}.compatibility", "Code._held", "not later or", "True or"),
    ),
    "an added object skips its migrations": (
        partial(stock_moves_to_a_new_object, "alone"),
        Edit(f"{_EVOLUTION}.lineage", "ObjectLineage.start_version", "min(readers, default=newest + 1) - 1", "newest"),
    ),
    "a migration is known by its number": (
        partial(branches_ship, way="alone"),
        Edit(f"{_EVOLUTION}.history", "with_migrations", "version <= versions.get(name, 1)", "False"),
    ),
    "a removal is forgotten": (
        partial(a_removal_is_rolled_back, "alone"),
        Edit(f"{_EVOLUTION}.versions", "Versions.history_with", "*news.removals", ""),
    ),
    "a renewal is forgotten": (
        partial(a_renewal_is_rolled_back, "alone"),
        Edit(f"{_EVOLUTION}.versions", "Versions.announce", "[*news.removals, *self.never_stored]", "()"),
    ),
    "commands run on a view": (
        the_last_old_node_is_read_directly,
        Edit(
            "replog.replica.audit.trust",
            "StateTrust._suspend_at_view",
            "self.application.loader.view is not None",
            "False",
        ),
    ),
    "an edit of a per-host file is ignored": (
        a_command_reads_the_settings,
        Edit(_HOSTS, "updated", "node not in hosts.fingerprints and", ""),
    ),
    "any file can be per host": (
        three_releases_run_at_once,
        Edit(_HOSTS, "updated", "hosts.shared_files, repeated", "repeated"),
    ),
    "a peer's record is ignored": (
        the_previous_code_on_one_node_unblocks,
        Edit(_RULES, "judge", "each.differs_at > own.right_upto", "False"),
    ),
}


@pytest.mark.long
@pytest.mark.parametrize("name", MUTANTS)
def test_the_scenario_finds_its_mutant(name):
    scenario, edit = MUTANTS[name]
    run_with_seeds(scenario)
    with edited(edit), pytest.raises(AssertionError):
        run_with_seeds(scenario)
