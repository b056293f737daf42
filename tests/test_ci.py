"""CI cannot pass without running its tests."""

import os
import shutil
import subprocess
import sys

import pytest

from tests import ROOT

SKIPS = """
import pytest

@pytest.mark.skipif(True, reason="needs a tool")
def test_tool(): pass

@pytest.mark.platform
def test_platform(): pytest.skip("another filesystem")
"""


@pytest.mark.long
@pytest.mark.parametrize(("setting", "summary"), [("", "3 skipped"), ("1", "1 skipped, 2 errors")])
def test_a_skipped_test_or_module_fails_in_ci(tmp_path, setting, summary):
    shutil.copy(ROOT / "tests" / "conftest.py", tmp_path)
    (tmp_path / "test_skips.py").write_text(SKIPS)
    (tmp_path / "test_module.py").write_text("import pytest\npytest.importorskip('not_installed')\n")

    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "-Wignore", "--continue-on-collection-errors"],
        cwd=tmp_path,
        env={**os.environ, "PYTHONPATH": str(ROOT), "FAIL_ON_SKIP": setting},
        capture_output=True,
        text=True,
    )

    assert done.stdout.splitlines()[-1].startswith(summary), done.stdout
    assert done.returncode == bool(setting)


def test_an_unknown_step_is_refused_before_any_step_runs():
    done = subprocess.run(["bash", ROOT / ".ci" / "run", "lint", "tset"], capture_output=True, text=True)

    assert (done.returncode, done.stdout) == (2, "")
    assert "Unknown step 'tset'" in done.stderr


@pytest.mark.parametrize(("failing", "step"), [("nothing", None), ("pytest", "sweeps (wait)"), ("ruff", "lint")])
def test_a_run_fails_if_a_command_in_the_foreground_or_the_background_does(tmp_path, failing, step):
    (programs := tmp_path / "bin").mkdir()
    for name in ("python3", "python", "ruff", "lint-imports"):
        (programs / name).write_text(f'#!/bin/sh\necho "ran $*"\n[ {name} != {failing} ] && [ "$2" != {failing} ]\n')
        (programs / name).chmod(0o755)
    environment = {"PATH": f"{programs}:{os.environ['PATH']}", "REPLOG_VENV": str(tmp_path)}

    done = subprocess.run(["bash", ROOT / ".ci/run", "sweeps", "lint"], env=environment, capture_output=True, text=True)

    failed = [line.removesuffix("FAILED").strip() for line in done.stdout.splitlines() if line.endswith("FAILED")]
    assert (done.returncode, failed) == ((1, [step]) if step else (0, []))
    assert ("ran -m pytest" in done.stdout) == (step != "lint")
