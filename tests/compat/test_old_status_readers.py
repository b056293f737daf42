"""The `replog status` of the latest release reads the status of a node, with its findings."""

import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from replog.sqlite import SQLiteStateMachine
from tests.compat.releases import RELEASES, extract
from tests.integration.sql.conftest import sql_node

PROGRAM = """
import os, pathlib, pkgutil, sys, tomllib, replog

assert replog.__file__.startswith(os.getcwd())
scripts = tomllib.loads(pathlib.Path("pyproject.toml").read_text())["project"]["scripts"]
sys.exit(pkgutil.resolve_name(scripts["replog"])())
"""


@pytest.fixture(scope="module")
def hanging_node(tmp_path_factory):
    released = threading.Event()

    class Hanging(SQLiteStateMachine):
        def execute(self, db, entry):
            released.wait()
            return b""

    with sql_node(tmp_path_factory.mktemp("hanging") / "n1", Hanging) as node, ThreadPoolExecutor() as pool:
        pool.submit(node.propose, b"hang", timeout=60)
        try:
            deadline = time.monotonic() + 120
            while not any(each.kind == "slow_call" for each in node.status().repairs):
                assert time.monotonic() < deadline, "the node does not report the command"
                time.sleep(0.1)
            yield node
        finally:
            released.set()


@pytest.mark.long
def test_the_released_status_command_names_a_slow_call(hanging_node, tmp_path):
    options = ["--endpoints", hanging_node.bound_address, "--timeout", "60"]
    tree = extract(RELEASES[-1], tmp_path, ["replog*", "pyproject.toml"])

    output = subprocess.run(
        [sys.executable, "-c", PROGRAM, "status", *options], cwd=tree, text=True, timeout=120, stdout=subprocess.PIPE
    ).stdout

    assert "has been running for" in output
