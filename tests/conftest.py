"""Settings, fixtures and hooks for all tests. No test is ever retried."""

from __future__ import annotations

import asyncio
import gc
import importlib.util
import os
import signal
import sys
import time
from collections.abc import Generator
from operator import itemgetter
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings
from hypothesis.internal import constants_ast
from hypothesis.internal.conjecture import providers
from pytest_asyncio import is_async_test

from replog.errors import ConfigError
from replog.text import advice, loggers
from tests import ROOT
from tests.support import steps
from tests.support.old_versions import allowing_old_versions
from tests.support.own_clock import own_the_clock
from tests.support.stall_free_clock import StallFreeClock

# An example's duration depends on the machine's load. `--hypothesis-profile=fresh` tries new ones.
settings.register_profile("fresh", derandomize=False, deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.register_profile("replog", settings.get_profile("fresh"), derandomize=True)
settings.load_profile("replog")
# Hypothesis would parse all of replog for constants to try, which takes each worker ten seconds on
# a fresh clone, and would make every edit change its examples.
providers.is_local_module_file = constants_ast._is_local_file = lambda _path: False

# Tests start hundreds of processes, and each would compile all of replog for itself.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
# Test nodes must not export traces to the developer's collector, or warn of etcd's variables.
for _variable in [name for name in os.environ if name.startswith(("OTEL_", "ETCD_"))]:
    del os.environ[_variable]
sys.dont_write_bytecode = False

# A shell ignores SIGINT in background jobs. The processes that tests interrupt would inherit that.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)

_REAL = tuple(str(Path(__file__).parent / name) for name in ("integration", "fault"))
_ON_THE_REAL_CLOCK = tuple(str(Path(__file__).parent / name) for name in ("performance", "fault", "containers", "soak"))
_LONG = tuple(
    Path(__file__).parent / "simulation" / name
    for name in ("audit", "disks", "events", "joining", "liveness", "restore", "rollout")
)
"""Their tests each simulate a cluster for a second or more. The gate has a selection of them."""


@pytest.fixture(autouse=True)
def lines_of_one_test(monkeypatch: pytest.MonkeyPatch) -> None:
    """How many lines of a kind are written is counted for a process, which runs many tests."""
    monkeypatch.setattr(loggers, "quota", loggers.LineQuota())
    monkeypatch.setattr(advice, "_advised", set())


@pytest.fixture(autouse=True, scope="session")
def data_home(tmp_path_factory: pytest.TempPathFactory) -> None:
    """`replog init` must not create directories for backups in the developer's home."""
    os.environ["XDG_DATA_HOME"] = str(tmp_path_factory.mktemp("data-home"))


@pytest.fixture
def old_versions() -> Generator[set[str]]:
    """A node with a `cluster_version_max` below 16 acts as the release of that version."""
    with allowing_old_versions() as names:
        yield names


@pytest.fixture
async def own_clock() -> None:
    """For each test in memory that counts iterations of the loop, or has short deadlines."""
    own_the_clock()


@pytest.fixture
async def stall_free_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    loop = asyncio.get_running_loop()
    if isinstance(loop, asyncio.SelectorEventLoop):  # uvloop's clock cannot be replaced
        monkeypatch.setattr(time, "sleep", StallFreeClock(loop).sleep)


@pytest.fixture(autouse=True)
def clock_of_async_tests(request: pytest.FixtureRequest) -> None:
    """Not for tests that count function calls, or whose nodes run in other processes."""
    is_exempt = "own_clock" in request.fixturenames or str(request.path).startswith(_ON_THE_REAL_CLOCK)
    if is_async_test(request.node) and not is_exempt:
        request.getfixturevalue("stall_free_clock")


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """What is imported stays. To look for garbage in it takes a fifth of the time."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


def pytest_runtest_logstart() -> None:
    """Keep what earlier tests have left in caches out of this test's garbage collections.

    A worker's heap grows to hundreds of megabytes, and each full collection would take seconds.
    """
    gc.collect()
    gc.freeze()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if not hasattr(report, "wasxfail") and item.get_closest_marker("platform") is None:
        fail_if_skipped(report)
    return report


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    report = yield
    fail_if_skipped(report)
    return report


@pytest.hookimpl(wrapper=True)
def pytest_pyfunc_call():
    """The disk engine cannot be installed on every Python version."""
    try:
        return (yield)
    except ConfigError as error:
        if "replog[disk]" in str(error) and importlib.util.find_spec("rocksdict") is None:
            pytest.skip("rocksdict is not installed")
        raise


def fail_if_skipped(report: pytest.TestReport | pytest.CollectReport) -> None:
    """CI installs every tool, so a skip there means that a check was silently lost."""
    if report.skipped and os.environ.get("FAIL_ON_SKIP"):
        _, _, reason = report.longrepr
        report.outcome, report.longrepr = "failed", f"{reason} (FAIL_ON_SKIP is set)"


@pytest.hookimpl(wrapper=True)
def pytest_timeout_set_timer() -> Generator[None, object, object]:
    """Repeat the alarm: an event loop swallows the timeout's exception if it hits a callback."""
    result = yield
    if sys.platform != "win32":
        signal.setitimer(signal.ITIMER_REAL, signal.getitimer(signal.ITIMER_REAL)[0], 20)
    return result


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--step", choices=list(steps.PREFIXES), help="run the tests of this step of .ci/run; overrides -m")


def pytest_configure(config: pytest.Config) -> None:
    if config.getoption("step"):
        config.option.markexpr = ""


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    if (step := config.getoption("step")) and collection_path.is_file():
        file = collection_path.relative_to(ROOT).as_posix().removeprefix("tests/")
        if not steps.may_hold_tests_of(step, file):
            return True
    return None  # False would overrule pytest's own reasons to ignore a path


def pytest_itemcollected(item: pytest.Item) -> None:
    if item.path.parent in _LONG:
        item.add_marker("long")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if step := config.getoption("step"):
        config.hook.pytest_deselected(items=[item for item in items if step_of(item) != step])
        items[:] = [item for item in items if step_of(item) == step]
    if hasattr(config, "workerinput"):  # several processes share the tests, and the machine
        # Slow ones first, so that no worker is left alone with one at the end.
        slow = [item for item in items if item.get_closest_marker("slow") is not None]
        quick = [item for item in items if item.get_closest_marker("slow") is None]
        items[:] = [*in_turns(slow), *in_turns(quick)]


def step_of(item: pytest.Item) -> str | None:
    return steps.step_of(item.nodeid.removeprefix("tests/"), {marker.name for marker in item.iter_markers()})


def has_real_nodes(item: pytest.Item) -> bool:
    return str(item.path).startswith(_REAL)


def in_turns(items: list[pytest.Item]) -> list[pytest.Item]:
    """Tests with real nodes mostly wait, and the others compute: together they use all cores."""
    waiting = [item for item in items if has_real_nodes(item)]
    computing = [item for item in items if not has_real_nodes(item)]
    places = [((number + 0.5) / len(some), item) for some in (waiting, computing) for number, item in enumerate(some)]
    return [item for _, item in sorted(places, key=itemgetter(0))]
