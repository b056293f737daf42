"""Assigns each test to one step of `.ci/run`. `pytest --step NAME` runs the tests of a step.

A test's markers select a section of `STEPS`. Within the section, the longest prefix of the test's
id decides. A new file therefore runs with its folder, and one more line moves it into the gate.
"""

STEPS = {
    "default": {"tests": [""]},
    "long": {
        # The first two steps are part of the merge gate, which has a budget: measure what you add.
        "gate-simulations": [
            # Raft's safety properties under every fault profile.
            "simulation/test_gate.py::test_one_seed_of",
            "simulation/disks/test_async_appends.py",
            # The rules that keep a cluster from splitting, or from deleting the last good copy.
            "simulation/disks/test_one_history.py::test_the_rule_holds",
            "simulation/disks/test_replaced_disks.py::test_the_rule_holds",
            "simulation/repair/test_last_copy.py",
            "simulation/repair/test_lost_end.py",
            "simulation/restore/test_restore.py",
            # Divergence between replicas, and changes of the application's code.
            "simulation/audit/test_kept_states.py::test_an_outcome_that_could_not_be_compared_is_kept",
            "simulation/rollout/test_histories.py::test_generated_histories[0]",
            "simulation/rollout/test_programs.py::test_generated_releases[0]",
            "simulation/events/test_exactly_once.py::test_nothing_is_lost_or_repeated[1]",
            # Crashes at each disk operation.
            "unit/storage/test_storage_crashes.py",
            "unit/wal/recovery/test_torn_write.py",
            # Released logs give the same results, and released names still exist.
            "compat/test_cluster_version.py",
            "compat/test_golden_replay.py::test_a_log_replays_as_in_the_release_of_its_version[across snapshots-",
            "compat/test_pinned_",
            "compat/test_python_api.py::test_the_api_of_the_latest_release_is_still_there",
            "compat/test_subclass_names.py",
            "project/test_ci.py",
        ],
        "gate-processes": [
            "docs/test_doc_samples.py",
            "docs/test_documentation.py",
            "fault/operations/test_code_rollout.py",
            "fault/operations/test_operations_recovery.py",
            "fault/operations/test_rolling_upgrade.py::test_an_upgrade_node_by_node_costs_no_write[latest]",
            "fault/test_divergence.py",
            "fault/test_exactly_once.py",
            "fault/test_kills.py",
            "integration/contract/test_contract.py::test_the_service_meets_the_contract[follower-served-",
        ],
        "units": ["unit/", "property/", "fuzz/", "performance/"],
        "mock-hosts": ["unit/deploy/", "deployment/test_compose_"],
        "simulations": ["simulation/"],
        "recoveries": [
            "simulation/test_gate.py::test_all_properties_hold",
            "simulation/disks/",
            "simulation/repair/",
            "simulation/restore/",
            "simulation/sequences/",
        ],
        "model": ["model/"],
        "integration": ["integration/"],
        "programs": [
            "docs/",
            "docs/test_doc_samples.py::test_the_state_machine_checks",
            "integration/programs/",
            "project/",
            "support/",
        ],
        "faults": ["fault/", "fault/test_kills.py::test_a_follower_that_was_away"],
        "power-loss": ["power_loss/"],
        "compatibility": [
            "compat/",
            "fault/operations/test_code_rollout.py::test_another_",  # these need a second Python
            "fault/operations/test_objects_of_earlier_releases.py",
            "fault/operations/test_rolling_upgrade.py",
            "fault/operations/test_sqlite_upgrade.py",
            "fault/operations/test_upgrade_of_each_kind.py",
        ],
        "third-party": ["deployment/", "fault/programs/", "fault/test_backup_s3.py"],
        "project-images": ["deployment/test_project_"],
        "sql-applications": ["fault/sql_applications/"],
    },
    "exhaustive": {
        "more-seeds": ["simulation/", "unit/", "property/"],
        "all-rollouts": ["simulation/rollout/"],
        "more-bounds": ["model/"],
        "soak": ["soak/"],
        "more-processes": ["compat/", "fault/", "integration/"],
    },
    "containers": {
        "containers": ["containers/"],
        "kubernetes": ["deployment/"],
    },
    "exhaustive containers": {
        "compose-guide": ["containers/"],
        "compose-application": ["containers/test_compose_application.py"],
        "compose-release": ["containers/test_compose_tutorial.py::test_a_release"],
        "compose-tutorial": ["containers/test_compose_tutorial.py"],
        "hosts-tutorial": ["containers/test_hosts.py::test_the_tutorial"],
        "hosts-rollback": ["containers/test_hosts.py::test_a_wrong_release"],
        "hosts-application": ["containers/test_hosts.py::test_the_shop"],
        "hosts-operations": ["containers/test_hosts.py"],
        "memory-limits": ["containers/test_memory_limit.py", "containers/test_sql_memory.py"],
        "systemd-guide": ["containers/test_systemd_guide.py"],
        "kubernetes-guide": ["deployment/"],
    },
}
PREFIXES = {step: prefixes for section in STEPS.values() for step, prefixes in section.items()}


def step_of(test, markers):
    """Return the step of a test, whose id is relative to `tests/`, or None if it has no step."""
    if "containers" in markers:
        section = "exhaustive containers" if "exhaustive" in markers else "containers"
    elif "long" in markers:
        section = "exhaustive" if "exhaustive" in markers else "long"
    else:
        section = "default"
    matches = {prefix: step for step in STEPS[section] for prefix in PREFIXES[step] if test.startswith(prefix)}
    return matches[max(matches, key=len)] if matches else None


def may_hold_tests_of(step, file):
    """Return whether a step must import `file`. Importing all test files takes half a minute."""
    return any(file.startswith(prefix.partition("::")[0]) for prefix in PREFIXES[step])
