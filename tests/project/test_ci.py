"""CI cannot pass without running its tests."""

import json
import os
import re
import shutil
import subprocess
import sys

import pytest
import yaml

from tests import ROOT
from tests.support import steps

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


def ci(*arguments, environment=None, script=ROOT / ".ci/run"):
    return subprocess.run(["bash", script, *arguments], env=environment, capture_output=True, text=True, timeout=120)


def listed(*names):
    return ci("--list", *names).stdout.split()


def fake_tools(directory, failing="nothing"):
    """Return an environment in which the programs that steps call only print their arguments."""
    (programs := directory / "bin").mkdir()
    for environment in ("other-python", "applications"):
        (directory / environment).symlink_to(directory)
    newest = re.search(r"newest_python=(\S+)", (ROOT / ".ci/run").read_text())[1]
    for name in ("python3", "python", f"python{newest}", "ruff", "lint-imports", "micromamba"):
        (programs / name).write_text(
            f'#!/bin/sh\necho "ran $* for $REPLOG_SWEEP_SECONDS s"\n[ {name} != {failing} ] && [ "$2" != {failing} ]\n'
        )
        (programs / name).chmod(0o755)
    return {"PATH": f"{programs}:{os.environ['PATH']}", "REPLOG_VENV": str(directory)}


def test_an_unknown_step_is_refused_before_any_step_runs():
    done = ci("lint", "tset")

    assert (done.returncode, done.stdout) == (2, "")
    assert "Unknown step 'tset'" in done.stderr


@pytest.mark.parametrize(("failing", "step"), [("nothing", None), ("pytest", "faults"), ("ruff", "lint")])
def test_a_failed_command_fails_the_run_and_the_later_steps_still_run(tmp_path, failing, step):
    done = ci("lint", "faults", environment=fake_tools(tmp_path, failing))

    failed = set(re.findall(r"(?m)^(\S+) .* FAILED$", done.stdout))
    assert (done.returncode, failed) == ((1, {step, "total"}) if step else (0, set()))
    assert done.stdout.count("ran -m pytest") == 1


@pytest.mark.parametrize("failing", [None, "tests", "docs"])
def test_the_lanes_of_the_gate_run_side_by_side_and_a_failure_in_either_counts(tmp_path, failing):
    os.mkfifo(pipe := tmp_path / "pipe")  # neither step can open it without the other
    actions = dict.fromkeys(listed(), "dev_environment") | {"tests": f"echo met >{pipe}", "docs": f"cat {pipe}"}
    fakes = "".join(
        f"step_{step}() {{ {action}; [ {step} != {failing} ]; true; }}\n" for step, action in actions.items()
    )
    (script := tmp_path / "run").write_text((ROOT / ".ci/run").read_text().replace("# -- Main", f"{fakes}# -- Main"))

    done = ci(environment=fake_tools(tmp_path), script=script)

    assert "== docs\nmet\n" in done.stdout
    assert done.stdout.count("ran -m pip install") == 1
    assert done.returncode == bool(failing)
    assert set(re.findall(r"(?m)^(\S+) .* FAILED$", done.stdout)) == ({failing, "total"} if failing else set())


def test_a_step_over_its_budget_is_reported_and_passes(tmp_path):
    (script := tmp_path / "run").write_text(re.sub(r"lint:\d+", "lint:-1", (ROOT / ".ci/run").read_text()))

    done = ci("lint", environment=fake_tools(tmp_path), script=script)

    assert done.returncode == 0
    assert re.search(r"(?m)^lint .* over budget$", done.stdout)


def test_each_lane_of_the_gate_and_each_other_step_has_a_budget_of_at_most_20_minutes():
    script = (ROOT / ".ci/run").read_text()
    budgets = {step: int(re.search(rf"[ (]{step}:(\d+)", script)[1]) for step in listed("full")}

    for lane in ("foreground", "background"):
        assert sum(map(int, re.findall(r"\d+", re.search(rf"(?m)^{lane}=.*", script)[0]))) <= 20 * 60
    assert budgets.pop("soak") <= 35 * 60  # its length is its purpose
    assert max(budgets.values()) <= 20 * 60


def test_the_searches_of_the_gate_do_not_depend_on_time(tmp_path):
    done = ci("gate-simulations", "gate-processes", environment={**fake_tools(tmp_path), "REPLOG_SWEEP_SECONDS": "9"})

    assert re.findall(r"ran -m pytest .* for (\d+) s", done.stdout) == ["0", "0"]


def test_a_full_run_has_every_step_and_the_manual_describes_it():
    defined = re.findall(r"(?m)^step_([\w-]+)\(\)", (ROOT / ".ci/run").read_text())
    manual = (ROOT / "docs/internals/verification.md").read_text(encoding="utf-8")

    assert sorted(listed("full")) == sorted(defined)
    assert [step for step in defined if f"| `{step}` |" not in manual] == []


def test_each_step_runs_the_tests_that_are_assigned_to_it(tmp_path):
    names = [step for step in steps.PREFIXES if step != "tests"]  # that one runs the README's command

    done = ci(*names, environment=fake_tools(tmp_path))

    assert re.findall(r"ran -m pytest .*--step (\S+)", done.stdout) == names


WRITE_STEPS = """
import json, pathlib, sys, pytest

class Plugin:
    def pytest_collection_finish(self, session):
        from tests.conftest import step_of
        found = {item.nodeid.removeprefix("tests/"): step_of(item) for item in session.items}
        pathlib.Path(sys.argv[1]).write_text(json.dumps(found))

sys.exit(pytest.main(["--collect-only", "-qq", *sys.argv[2:]], plugins=[Plugin()]))
"""


def collect(directory, *options):
    """Return the step of each test that pytest selects with these options."""
    subprocess.run(
        [sys.executable, "-c", WRITE_STEPS, directory / "steps", *options], cwd=ROOT, check=True, timeout=600
    )
    return json.loads((directory / "steps").read_text())


@pytest.mark.long
@pytest.mark.slow
def test_no_test_is_left_out_of_the_steps(tmp_path):
    found = collect(tmp_path, "-m", "")

    assert [test for test, step in found.items() if step is None] == []
    assert set(found.values()) == set(steps.PREFIXES)
    for step, prefixes in steps.PREFIXES.items():
        tests = {test for test in found if found[test] == step}
        assert all(steps.may_hold_tests_of(step, test.partition("::")[0]) for test in tests)
        if step.startswith("gate-"):  # a test that is renamed must not drop out of the gate
            assert [prefix for prefix in prefixes if not any(test.startswith(prefix) for test in tests)] == []
        if step == "gate-processes":
            assert set(collect(tmp_path, "--step", step)) == tests


def test_the_workflows_get_one_job_for_each_step(tmp_path):
    script = yaml.safe_load((ROOT / ".github/workflows/steps.yml").read_text())["jobs"]["list"]["steps"][-1]["run"]
    environment = {"PATH": os.environ["PATH"], "STEPS": "gate model", "GITHUB_OUTPUT": str(tmp_path / "output")}

    subprocess.run(["bash", "-ec", script], cwd=ROOT, env=environment, check=True, timeout=120)

    assert json.loads((tmp_path / "output").read_text().removeprefix("names=")) == [*listed(), "model"]


def test_the_contributors_guide_names_existing_steps_for_every_package():
    section = (ROOT / "CONTRIBUTING.md").read_text().split("### Which steps a change needs")[1].split("\n#")[0]
    columns = zip(*re.findall(r"(?m)^\|(.*)\|(.*)\|$", section), strict=True)
    changed, needed = (set(re.findall(r"`(.*?)`", "".join(column))) for column in columns)

    assert {path.parent.name for path in ROOT.glob("replog/*/__init__.py")} <= changed
    assert needed == set(listed("full")) - set(listed())


def test_the_first_check_of_contributing_names_tests_that_exist():
    folders = re.findall(r"(tests/\w+)/\{(.+?)\}", (ROOT / "CONTRIBUTING.md").read_text())
    paths = [f"{folder}/{name}" for folder, names in folders for name in names.split(",")]

    assert paths
    assert [path for path in paths if not (ROOT / path).exists()] == []
