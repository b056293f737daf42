"""The parts of `Simulator` that all components of a run share."""

from __future__ import annotations

from typing import Protocol

from replog.testing.properties.ledger import Ledger
from replog.testing.properties.monitor import Monitor
from replog.testing.simulator.world.clock import VirtualClock
from replog.testing.simulator.world.coverage import Coverage
from replog.testing.simulator.world.faults import Weather
from replog.testing.simulator.world.kv_workload import Workload


class World(Protocol):
    clock: VirtualClock
    coverage: Coverage
    ledger: Ledger
    properties: Monitor
    weather: Weather
    workload: Workload
