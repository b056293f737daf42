"""No public name or argument of the latest release disappears unannounced."""

import pytest

import replog
from tests import ROOT
from tests.compat.breaks import is_announced
from tests.compat.python_api import breakages, load

pytestmark = [pytest.mark.long, pytest.mark.timeout(600), pytest.mark.xdist_group("python_api")]


@pytest.fixture(scope="module")
def unannounced_breaks(latest_release):
    trees = load(latest_release), latest_release, load(ROOT)
    return lambda: {path: why for path, why in breakages(*trees).items() if not is_announced(path)}


def test_the_api_of_the_latest_release_is_still_there(unannounced_breaks):
    assert unannounced_breaks() == {}


def test_removals_are_noticed(unannounced_breaks, monkeypatch):
    _ = replog.blocking.Node, replog.ThreadedNode  # their first import copies the signatures of `Node`
    monkeypatch.delattr(replog.wal, "Reader")
    monkeypatch.delattr(replog.Node, "submit")
    monkeypatch.setattr(replog.Node, "propose", lambda self, command: None)
    monkeypatch.setattr(replog.kv.KeyValueClient, "close", lambda self, reason: None)

    assert set(unannounced_breaks()) >= {
        "replog.wal.Reader",
        "replog.Node.submit",
        "replog.Node.propose(timeout)",
        "replog.kv.KeyValueClient.close(reason)",
    }
