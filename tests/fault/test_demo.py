"""The demo holds on a healthy cluster, and notices every fault that is planted."""

import json
import os
import subprocess
import sys
from typing import Any

import pytest

from tests import ROOT

pytestmark = [pytest.mark.long, pytest.mark.fault, pytest.mark.slow]


def run_demo(fault: str = "") -> tuple[int, dict[str, Any]]:
    environment = {name: value for name, value in os.environ.items() if not name.startswith("REPLOG_")}
    planted = ["--plant", fault] if fault else []
    done = subprocess.run(
        [sys.executable, "-m", "cluster", "demo", "--json", *planted],
        cwd=ROOT,
        env=environment,
        capture_output=True,
        text=True,
        timeout=280,
    )
    lines = done.stdout.splitlines()
    assert len(lines) == 1, done.stdout + done.stderr
    report: dict[str, Any] = json.loads(lines[0])
    return done.returncode, report


def test_the_demo_holds() -> None:
    code, report = run_demo()

    assert (code, report["ok"], report["failures"]) == (0, True, [])
    assert report["lost"] == 0
    assert report["repaired_nodes"] == ["n1", "n2", "n3"]
    assert report["acknowledged"] > 1000
    assert set(report["read_back"].values()) != {0}
    assert report["etcd_counts"] == report["read_back"]
    assert report["old_leader"] != report["new_leader"]
    assert report["failover_seconds"] > 0


def test_the_demo_notices_a_divergence_before_a_restart_hides_it() -> None:
    code, report = run_demo("drop-entry@n2")

    assert (code, report["ok"]) == (1, False), report
    assert "states differed" in report["failures"][0]
    assert not report["restart_all_seconds"]


def test_the_demo_notices_a_disk_that_lies_about_its_syncs() -> None:
    code, report = run_demo("ack-before-sync")

    assert code == 1, report
    assert not report["ok"]
    assert report["failures"]
