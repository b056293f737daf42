"""At cluster version 6, replicated objects do what the release of that version did."""

import subprocess
import sys

import pytest

from tests import ROOT
from tests.compat.releases import extract

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def release(tmp_path_factory):
    return extract("36436bf3", tmp_path_factory.mktemp("release"))


def output(tree, program, *arguments):
    """Run `program` with the package in `tree`. It can import `golden`."""
    start = f"import sys; sys.path[:0] = {str(tree)!r}, {str(ROOT / 'tests/data/compat')!r}\n"
    return subprocess.check_output([sys.executable, "-c", start + program, *arguments], text=True)


def test_widened_code_has_the_same_results_snapshots_and_digests(release):
    program = "import golden; print(*golden.widening(6, 2**53), *golden.widening(6, 2**53, restores=True), sep='\\n')"

    assert output(ROOT, program) == output(release, program)
