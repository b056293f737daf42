"""The example store passes its own tests, and is what the manual shows."""

import importlib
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


@pytest.fixture
def take_request(monkeypatch):
    monkeypatch.syspath_prepend(DIRECTORY)
    yield importlib.import_module("resp").take_request
    del sys.modules["resp"], sys.modules["api"]


def test_its_parser_reads_a_pipeline_that_arrives_byte_by_byte(take_request):
    received, requests = bytearray(), []
    for byte in b"*3\r\n$3\r\nSET\r\n$0\r\n\r\n$6\r\n\r\n$1\r\n\r\n\r\n*1\r\n$4\r\nPING\r\n":
        received.append(byte)
        requests += filter(None, [take_request(received, 100)])

    assert (requests, received) == ([[b"SET", b"", b"\r\n$1\r\n"], [b"PING"]], b"")


@pytest.mark.parametrize(
    "data", [b"PING\r\n", b"*0\r\n", b"*9\r\n", b"*1\r\n$101\r\n", b"*1\r\n:1\r\n", b"*" + b"1" * 20]
)
def test_its_parser_refuses_what_is_malformed_or_too_large(take_request, data):
    with pytest.raises(ValueError, match="expected"):
        take_request(bytearray(data), 100)
