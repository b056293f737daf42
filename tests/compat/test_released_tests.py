"""The rule that selects a release's tests of the public API."""

import pytest

from tests import ROOT
from tests.compat import released_tests
from tests.compat.released_tests import Selector

FILES = {
    "unit/test_sample.py": """
from replog import Node
from replog.replica import Replica
from tests.integration.harness import start
from tests.unit import support
from tests.unit.support import make_node, make_replica

KINDS = [Replica]

def test_public_name(tmp_path): Node.__name__
def test_public_helper(): make_node()
async def test_harness(): start()

def test_internal_name(): Replica()
def test_internal_helper(): make_replica()
def test_internal_helper_module(): support.make_replica()
def test_internal_fixture(replica): pass
def test_local_import(): import replog.replica
def test_private_attribute(): Node()._group
def test_patch(monkeypatch): pass
@parametrize("kind", KINDS)
def test_internal_parameter(kind): pass
""",
    "unit/support.py": """
from replog import Node
from replog.replica import Replica
def make_node(): return Node()
def make_replica(): return Replica()
""",
    "unit/conftest.py": "def replica(node): return node._replica",
    "integration/harness.py": "def start(node): node._start()",
}


def test_only_tests_that_use_no_internals_are_selected(tmp_path):
    for name, text in FILES.items():
        (path := tmp_path / "tests" / name).parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)

    selected = Selector(tmp_path, lambda name: name == "replog.Node").public_tests("unit")

    assert list(selected) == [
        f"tests/unit/test_sample.py::test_{name}" for name in ("public_name", "public_helper", "harness")
    ]


@pytest.mark.long
def test_the_fake_node_is_the_present_one(tmp_path, monkeypatch):
    monkeypatch.setattr(released_tests, "RELEASES", ["eaf9726b"])  # its fake lacks a later internal attribute
    fake = "tests/integration/served_node.py"

    released_tests.prepare(tmp_path)

    assert (tmp_path / fake).read_bytes() == (ROOT / fake).read_bytes()
