"""At cluster version 6, replicated objects do what the release of that version did."""

import pickle
import subprocess
import sys
from posixpath import dirname

import pytest

from replog.cluster_version import NEWEST_VERSION
from replog.testing import virtual_time
from replog.testing.shell import VirtualCluster
from tests import ROOT
from tests.compat.releases import RELEASES, extract
from tests.data.compat import golden
from tests.data.compat.golden import Routes

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def release(tmp_path_factory):
    return extract("36436bf3", tmp_path_factory.mktemp("release"))


def output(tree, program, *arguments):
    """Run `program` with the package in `tree`. It can import `golden`."""
    start = f"import sys; sys.path[:0] = {str(tree)!r}, {str(ROOT / 'tests/data/compat')!r}\n"
    return subprocess.check_output([sys.executable, "-c", start + program, *arguments], text=True)


def test_results_snapshots_and_digests_are_the_same(release):
    logs = "[golden.widening(6, 2**53), golden.widening(6, 2**53, restores=True), golden.digests(6)]"

    assert f"{eval(logs, {'golden': golden})}\n" == output(release, f"import golden; print({logs})")


CRASH = """
import pathlib, pickle
from golden import Routes
from replog.testing import virtual_time
from replog.testing.shell import VirtualCluster

@virtual_time
async def main():
    cluster = VirtualCluster(Routes)
    await cluster.start()
    await cluster.advance(5)
    for stop in 8, 0:
        await cluster.nodes["n1"].call(Routes().visit, "a", stop)
        await cluster.advance(3)
    files = {}
    for name, disk in cluster.disks.items():
        cluster.kill(name)
        files[name] = {path: (file := disk.open(path)).pread(file.size(), 0) for path in disk.paths()}
    pathlib.Path(sys.argv[1]).write_bytes(pickle.dumps(files))

main()
"""


@virtual_time
async def test_its_record_is_replayed_and_the_version_raised_without_a_divergence(release, tmp_path):
    output(release, CRASH, str(tmp_path / "files"))
    cluster = VirtualCluster(Routes)
    for name, files in pickle.loads((tmp_path / "files").read_bytes()).items():
        for path, data in files.items():
            cluster.disks[name].make_dirs(dirname(path))
            cluster.disks[name].create(path).pwrite(data, 0)

    async with cluster:
        for stop in (1, 2):
            await cluster.advance(5)
            await cluster.nodes["n1"].call(Routes().visit, "b", stop)
            await cluster.restart("n2")
        await cluster.advance(5)

        for node in cluster.nodes.values():
            assert node.state_machine.own_objects[0].last[0] == [8, 0, 1, 2]
            assert (node.status().cluster_version, node.status().divergences) == (NEWEST_VERSION, 0)


def test_errors_keep_their_modules_which_are_part_of_a_failed_commands_result(tmp_path):
    program = """
from replog import errors
print(*(f"{each.__module__}.{each.__qualname__}" for each in vars(errors).values()
        if isinstance(each, type) and issubclass(each, Exception)))
"""
    released = output(extract(RELEASES[-1], tmp_path), program).split()

    assert released
    assert set(released) <= set(output(ROOT, program).split())
