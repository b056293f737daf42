"""Generated programs and values do on this release what they did on the earlier ones."""

import json
import os
import subprocess
import sys
from functools import cache

import pytest

from replog.cluster_version import NEWEST_VERSION, VERSION_16
from tests.compat import generated_objects as generated
from tests.compat.releases import RELEASES, extract
from tests.support.sweeps import exhaustive

VALUES, PROGRAMS = 300, 30
SHARE_SET_MEMBERS = ("dd21ca85", "ef75da4a")
"""These corrupt mutable set members and dict keys, in a way that depends on their snapshots."""
IN_CI = (RELEASES[1], SHARE_SET_MEMBERS[-1], RELEASES[-1])
"""One release for each way of passing values."""

calls_now = cache(generated.calls)


# The first release has no replicated objects.
@pytest.fixture(scope="module", params=[each if each in IN_CI else exhaustive(each) for each in RELEASES[1:]])
def release(request, tmp_path_factory):
    tree = extract(request.param, tmp_path_factory.mktemp(request.param))
    command = [sys.executable, "-P", generated.__file__, str(VALUES), str(PROGRAMS)]
    environment = {**os.environ, "PYTHONPATH": str(tree), "PYTHONHASHSEED": "1"}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    found = json.loads(done.stdout)
    assert found["package"].startswith(str(tree))
    return {**found, "commit": request.param}


@pytest.mark.long
@pytest.mark.xdist_group("generated_objects")
def test_a_value_arrives_unchanged_and_is_refused_only_if_it_was_converted(release):
    refused = 0
    for seed, then in enumerate(release["calls"]):
        for use, before in then["arrived"].items():
            if (now := calls_now(seed)["arrived"].get(use)) is None:
                assert before["warned"] or before["value"] != then["given"] or release["commit"] != RELEASES[-1], (
                    seed,
                    use,
                )
                refused += 1
            else:
                assert now["value"] == then["given"], (seed, use)
    assert refused >= 20


@pytest.mark.long
@pytest.mark.xdist_group("generated_objects")
def test_the_log_and_snapshot_of_a_release_give_the_state_that_it_reads_from_them(release):
    compared = 0
    for written, then in release["data"]:
        now, expected = generated.read(written), generated.expected(written["seed"])
        if then == expected or release["commit"] not in SHARE_SET_MEMBERS:
            assert now == then, written["seed"]
            compared += 1
        assert now["replayed"] == expected["replayed"], written["seed"]
    assert compared >= 5


@pytest.mark.parametrize("version", [VERSION_16, NEWEST_VERSION])
@pytest.mark.parametrize("seed", range(12))
def test_a_generated_program_ends_as_if_its_failed_commands_had_not_run(seed, version):
    assert generated.read(generated.write(seed, version)) == generated.expected(seed)
