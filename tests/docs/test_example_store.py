"""The example store passes its own tests, and is what the manual shows."""

import re
import subprocess
import sys

import pytest

from tests import ROOT
from tests.compat import surface
from tests.docs.test_doc_samples import samples

DIRECTORY = ROOT / "examples" / "lmdb_store"
SOURCE = "".join(path.read_text(encoding="utf-8") for path in DIRECTORY.glob("*.py"))


@pytest.mark.long
def test_its_own_tests_pass():
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "."]
    done = subprocess.run(command, cwd=DIRECTORY, capture_output=True, text=True, timeout=280)

    assert "3 passed" in done.stdout, done.stdout


def test_the_manual_quotes_it():
    fragments = samples("docs/state-machines.md", "py") + samples("docs/reference/state-machines.md", "py")
    of_other_classes = ("def long_poll_condition", "def start_query", "def state_files", "import redis")
    quoted = [each for each in fragments if not each.startswith(of_other_classes)]

    assert quoted
    assert [each for each in quoted if " ".join(each.split()) not in " ".join(SOURCE.split())] == []


def test_it_imports_only_public_names():
    imports = re.findall(r"from (replog\S*) import (.*)", SOURCE)
    used = {f"python {module}.{name}" for module, names in imports for name in names.split(", ")}

    assert used - surface.listed() <= {"python replog.statemachine.beyond_loss"}  # the manual gives this path
