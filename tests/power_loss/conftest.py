"""The fixtures of the tests that cut the power."""

import os
import shutil
import sys
import time
from contextlib import asynccontextmanager
from pathlib import Path
from random import Random

import pytest

from tests.power_loss.rack import running_rack
from tests.power_loss.services import SERVICES
from tests.power_loss.shim import build_library
from tests.power_loss.traffic import Traffic
from tests.power_loss.trial import Trial
from tests.support.sweeps import FIRST_SEED


@pytest.fixture(autouse=True)
def clock_of_async_tests():
    """The nodes run in other processes, so these tests keep the real clock."""


@pytest.fixture(autouse=True, scope="package")
def loop_devices():
    if sys.platform != "linux" or os.geteuid() != 0 or not Path("/dev/loop-control").exists():
        pytest.skip("needs root and loop devices on Linux")
    if missing := [tool for tool in ("gcc", "mkfs.ext4", "mount", "nsenter", "unshare") if not shutil.which(tool)]:
        pytest.skip(f"needs {', '.join(missing)}")


@pytest.fixture(scope="package")
def shim_library(tmp_path_factory):
    return build_library(tmp_path_factory.mktemp("shim"))


@pytest.fixture
def random(request):
    """The seed chooses the nodes, points and pages of the cuts. It cannot fix the nodes' timing."""
    seed = FIRST_SEED or time.time_ns()
    print(f"REPLOG_SWEEP_SEED={seed}")
    return Random(f"{seed} {request.node.name}")


@pytest.fixture
def start_trial(tmp_path, shim_library, random):
    """Return a context manager that runs a service under traffic, with these node settings."""

    @asynccontextmanager
    async def start(service_name, **node_settings):
        service, node = SERVICES[service_name], {"disk_reserve_bytes": 1 << 20, **node_settings}
        async with (
            running_rack(tmp_path / "cluster", shim_library, node, service.settings, random) as rack,
            Traffic(lambda: service.client(rack.cluster), Random(random.random())) as traffic,
        ):
            trial = Trial(rack, traffic, random)
            await trial.await_writes(20)
            yield trial

    return start
