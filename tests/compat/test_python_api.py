"""No public name or argument of a released commit disappears."""

import pytest

import replog
from replog.deprecated import imports
from tests import ROOT
from tests.compat.python_api import breakages, load
from tests.compat.releases import RELEASES, extract, release_id

pytestmark = [pytest.mark.long, pytest.mark.timeout(600), pytest.mark.xdist_group("python_api")]

ACCEPTED = {
    **dict.fromkeys(imports.REMOVED, "they can be imported, and raise with advice when used"),
    "replog.StateMachine.apply_batch": "the old signature is adapted: test_old_apply_batch.py",
    "replog.statemachine.StateMachine.apply_batch": "as above",
    "replog.storage.DiskStorage.__init__": "instances have always come from DiskStorage.open",
    "replog.blocking.Changes.__init__": "one position has two names: test_old_names.py",
    "replog.testing.storage_suite.StorageSuite.test_": "the names of test cases, which pytest discovers",
}
"""Prefixes of reported paths that are not treated as a break, each with the reason."""


@pytest.fixture(scope="module")
def broken_since(tmp_path_factory):
    present = load(ROOT)

    def compare(commit):
        tree = extract(commit, tmp_path_factory.mktemp(commit))
        found = breakages(load(tree), tree, present)
        return {path: why for path, why in found.items() if not path.startswith(tuple(ACCEPTED))}

    return compare


@pytest.mark.parametrize("commit", RELEASES, ids=release_id)
def test_the_api_of_a_release_is_still_there(broken_since, commit):
    assert broken_since(commit) == {}


def test_removals_are_noticed(broken_since, monkeypatch):
    _ = replog.blocking.Node, replog.ThreadedNode  # their first import copies the signatures of `Node`
    monkeypatch.delattr(replog.wal, "Reader")
    monkeypatch.delattr(replog.Node, "submit")
    monkeypatch.delattr(replog.Node, "propose_local")  # a deprecated alias
    monkeypatch.delitem(imports.NAMES, "replog.storage.Write")
    monkeypatch.setattr(replog.Node, "propose", lambda self, command: None)
    monkeypatch.setattr(replog.kv.KeyValueClient, "close", lambda self, reason: None)

    assert {*broken_since("37cadf2"), *broken_since("62e0f62")} == {
        "replog.wal.Reader",
        "replog.Node.submit",
        "replog.Node.propose_local",
        "replog.storage.Write",
        "replog.Node.propose(timeout)",
        "replog.kv.client.KeyValueClient.close(reason)",
    }
