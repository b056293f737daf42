"""The rules of each cluster version are frozen.

If this fails, `apply` has changed: keep the old behaviour for the released versions, and put the
new one behind a new cluster version. Never regenerate the outcomes of a released version.
"""

import json
from pathlib import Path

import pytest

from replog.cluster_version import NEWEST_VERSION, VERSION_2
from replog.objects import Queue
from replog.objects.machine import ObjectMachine
from replog.objects.recipes.locks import LOCKS_NAME
from tests.data.compat import golden
from tests.support.sweeps import sweep


@pytest.mark.parametrize("version", sweep(range(VERSION_2, NEWEST_VERSION + 1), always=[NEWEST_VERSION]))
@pytest.mark.parametrize("restores", [False, True], ids=["in one run", "across snapshots"])
def test_a_log_replays_as_in_the_release_of_its_version(version, restores):
    recorded = json.loads((Path(golden.__file__).parent / f"format-{version}/golden.json").read_text())

    found = golden.outcomes(version, restores=restores)

    for machine, expected in recorded.items():
        assert found[machine] == expected, machine


@pytest.mark.parametrize(
    ("version", "expected"), [(13, (["a"], {1: 900}, {}, [1, 0])), (14, (["\0void:a"], {}, {1: 900}, [2, 1]))]
)
def test_a_recovery_voids_locks_and_jobs_from_cluster_version_14_on(version, expected):
    jobs = Queue[str]()
    jobs.put_all(["running", "ready"])
    jobs.get(900)
    machine = ObjectMachine(jobs)
    machine.set_cluster_version(version)
    locks = machine.hosted[LOCKS_NAME].instance
    locks._enter("l", "a", 900, 1, "", is_reader=False)

    machine.after_recovery(1)

    assert ([*locks.queues["l"].places], jobs.ends, jobs.rests, [job.attempt for job in jobs.jobs.values()]) == expected
