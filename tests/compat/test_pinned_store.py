"""At cluster version 5, the key-value store writes what the release of that version wrote."""

import subprocess
import sys

import pytest

from tests import ROOT
from tests.compat.releases import extract

pytestmark = pytest.mark.long

PROGRAM = """
import io
from replog.kv.store import KeyValueStore

store, sink = KeyValueStore(), io.BytesIO()
store.set_cluster_version(5)
store.snapshot().write(sink)
print(sink.getvalue())
"""


def test_a_snapshot_has_the_same_bytes(tmp_path):
    then, now = (
        subprocess.check_output([sys.executable, "-c", PROGRAM], cwd=tree)
        for tree in (extract("25d8c4bc", tmp_path), ROOT)
    )

    assert now == then
