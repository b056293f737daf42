"""What holds for all tests.

Tests with real sockets and processes have deadlines, and a machine can be too busy to meet one.
Such a test is run once more, and the summary has its first error (`RERUN`). All others fail the
first time, also those of whole clusters in virtual time. Most are deterministic. Those of
containers share one cluster, which a test that has failed may have left in any state.
"""

from __future__ import annotations

import gc
import os
from collections.abc import Generator
from operator import itemgetter
from pathlib import Path
from types import CodeType, FunctionType

import pytest
from hypothesis import HealthCheck, settings

from replog import log_lines
from tests.own_clock import own_the_clock

# How long an example takes says how busy the machine is.
settings.register_profile("replog", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("replog")

os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
"""Tests start hundreds of processes, and each would compile all of replog for itself."""

_REAL = tuple(str(Path(__file__).parent / name) for name in ("integration", "fault"))


@pytest.fixture(autouse=True)
def lines_of_one_test(monkeypatch: pytest.MonkeyPatch) -> None:
    """How many lines of a kind are written is counted for a process, which runs many tests."""
    monkeypatch.setattr(log_lines, "quota", log_lines.Quota())


@pytest.fixture
async def own_clock() -> None:
    """For each test in memory that counts iterations of the loop, or has short deadlines."""
    own_the_clock()


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """What is imported stays. To look for garbage in it takes a fifth of the time."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    for item in items:
        if has_real_nodes(item) and item.get_closest_marker("flaky") is None:
            item.add_marker(pytest.mark.flaky(reruns=1))
    if hasattr(config, "workerinput"):  # several processes share the tests, and the machine
        # Slow ones first, so that no worker is left alone with one at the end.
        slow = [item for item in items if item.get_closest_marker("slow") is not None]
        quick = [item for item in items if item.get_closest_marker("slow") is None]
        items[:] = [*in_turns(slow), *in_turns(quick)]


def has_real_nodes(item: pytest.Item) -> bool:
    function = getattr(item, "function", None)
    return str(item.path).startswith(_REAL) and "VirtualCluster" not in names_in(function)


def names_in(function: object) -> set[str]:
    """The global names that a function uses, and those of its module that it calls."""
    names, codes = set[str](), [function.__code__] if isinstance(function, FunctionType) else []
    while codes:
        code = codes.pop()
        codes += [each for each in code.co_consts if isinstance(each, CodeType)]
        for name in set(code.co_names) - names:
            called = function.__globals__.get(name)  # type: ignore[attr-defined]
            if isinstance(called, FunctionType) and called.__module__ == function.__module__:
                codes.append(called.__code__)
        names.update(code.co_names)
    return names


def in_turns(items: list[pytest.Item]) -> list[pytest.Item]:
    """Tests with real nodes mostly wait, and the others compute: together they use all cores."""
    waiting = [item for item in items if has_real_nodes(item)]
    computing = [item for item in items if not has_real_nodes(item)]
    places = [((number + 0.5) / len(some), item) for some in (waiting, computing) for number, item in enumerate(some)]
    return [item for _, item in sorted(places, key=itemgetter(0))]
