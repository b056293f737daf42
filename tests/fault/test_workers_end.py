"""Whoever starts workers takes them along, however it ends."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests import ROOT

SECONDS_MAX = 40.0

pytestmark = [pytest.mark.long, pytest.mark.slow, pytest.mark.fault]


def family(marker: str) -> set[int]:
    """Living processes that have the marker in their environment, as every process has it from the
    one that started it."""
    found = set()
    for entry in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            if (
                marker.encode() in (entry / "environ").read_bytes()
                and (entry / "stat").read_text().rpartition(")")[2].split()[0] not in "ZX"
            ):
                found.add(int(entry.name))
    return found


def wait(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + SECONDS_MAX
    while not condition():
        assert time.monotonic() < deadline, f"not within {SECONDS_MAX:.0f} s: {what}"
        time.sleep(0.02)


@contextlib.contextmanager
def started(arguments: list[str], output: Path) -> Iterator[subprocess.Popen[bytes]]:
    """A process whose family is marked with the name of its output. Nothing of it is left behind,
    whatever the test finds."""
    environment = {**os.environ, "PYTHONPATH": str(ROOT), "REPLOG_TEST_FAMILY": str(output)}
    with output.open("wb") as log:
        process = subprocess.Popen(
            [sys.executable, *arguments], stdout=log, stderr=log, cwd=ROOT, env=environment, process_group=0
        )
    try:
        yield process
    finally:
        for pid in family(str(output)):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        process.wait()


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT, signal.SIGKILL])
def test_a_sweep_that_is_stopped_takes_its_workers_along(number: signal.Signals, tmp_path: Path) -> None:
    output = tmp_path / "output"
    arguments = [
        "-m",
        "tests.machinery",
        "sweep",
        "--minutes",
        "5",
        "--processes",
        "2",
        "--profile",
        "calm",
        "--fault-seconds",
        "60",
    ]
    with started(arguments, output) as sweep:
        wait(
            "two workers at work", lambda: sum(cpu_seconds(pid) > 1.5 for pid in family(str(output)) - {sweep.pid}) >= 2
        )

        os.killpg(sweep.pid, number) if number == signal.SIGINT else sweep.send_signal(number)

        assert sweep.wait(SECONDS_MAX) == (-number if number == signal.SIGKILL else 128 + number)
        wait("the workers' end", lambda: not family(str(output)))
    said = output.read_text()
    assert "Traceback" not in said
    assert number == signal.SIGKILL or f"stopped by {number.name}; totals so far:\n" in said


def cpu_seconds(pid: int) -> float:
    try:
        fields = Path(f"/proc/{pid}/stat").read_text(errors="replace").rpartition(")")[2].split()
    except OSError:
        return 0.0
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def test_the_processes_that_compare_a_state_machine_end_with_their_parent(tmp_path: Path) -> None:
    """Even if the state machine never comes to an end."""
    output = tmp_path / "output"
    (tmp_path / "commands").write_text("1\n")
    (tmp_path / "endless.py").write_text(
        "from tests.unit.testing.machines import Counter\nclass Endless(Counter):\n    def apply(self, entry):\n        while True: pass\n"
    )
    arguments = ["-m", "replog.testing", "determinism", f"{tmp_path}/endless.py:Endless", f"{tmp_path}/commands"]
    with started(arguments, output) as comparing:
        wait("a process at work", lambda: any(cpu_seconds(pid) > 2.0 for pid in family(str(output)) - {comparing.pid}))

        comparing.kill()

        comparing.wait()
        wait("their end", lambda: not family(str(output)))
