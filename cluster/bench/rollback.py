"""The CPU time of commands and queries, in a small and in a large state.

Calls go to the state machine directly, so the log and the network do not hide the cost.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass
from statistics import median
from typing import Any, Final, NamedTuple

import replog
from cluster.bench.tables import Lines, header
from replog.cluster_version import NEWEST_VERSION
from replog.objects import Queue
from replog.objects.binding import method_of
from replog.objects.machine import ObjectMachine

SMALL_ITEMS: Final = 10
LARGE_ITEMS: Final = 200_000
_SECONDS: Final = 0.1
_ROUNDS: Final = 3


@dataclass
class Account:
    balance: int


class Prices(replog.Replicated):
    def __init__(self, size: int) -> None:
        self.prices: dict[str, int] = {f"key{each}": each for each in range(size)}

    @replog.command
    def put(self, key: str) -> None:
        self.prices[key] = 1

    @replog.command
    def change(self, key: str) -> None:
        self.prices[key] -= 1
        raise ValueError("too low")

    @replog.query
    def get(self, key: str) -> int:
        return self.prices[key]

    @replog.query
    def count(self, limit: int) -> int:
        return sum(each > limit for each in self.prices.values())


class Journal(replog.Replicated):
    def __init__(self, size: int) -> None:
        self.lines: list[Account] = [Account(each) for each in range(size)]

    @replog.command
    def add(self, key: str) -> None:
        self.lines.append(Account(len(key)))

    @replog.command
    def change(self, key: str) -> None:
        self.lines.append(Account(len(key)))
        raise ValueError("full")


class Bank(replog.Replicated):
    def __init__(self, size: int) -> None:
        self.accounts: dict[str, Account] = {f"key{each}": Account(0) for each in range(size)}

    @replog.command
    def change(self, key: str) -> None:
        self.accounts[key].balance -= 1
        raise ValueError("overdrawn")

    @replog.command
    def pay(self, key: str) -> None:
        self.accounts[key].balance += 1

    @replog.query
    def get(self, key: str) -> int:
        return self.accounts[key].balance

    @replog.query
    def count(self, limit: int) -> int:
        return sum(each.balance > limit for each in self.accounts.values())


def _queue(size: int) -> Queue[int]:
    made = Queue[int]()
    made.put_all(list(range(size)))
    return made


class Case(NamedTuple):
    name: str
    make: Callable[[int], replog.Replicated]
    method: str
    argument: Any = "key1"
    fails: bool = True


CASES: Final = (
    Case("`dict`: assigns", Prices, "put", fails=False),
    Case("`dict`: assigns, then raises", Prices, "change"),
    Case("`dict`: a query reads a number", Prices, "get", fails=False),
    Case("`dict`: a query scans the numbers", Prices, "count", 5, fails=False),
    Case("`dict` of dataclasses: assigns a field", Bank, "pay", fails=False),
    Case("`dict` of dataclasses: assigns a field, then raises", Bank, "change"),
    Case("`dict` of dataclasses: a query reads one", Bank, "get", fails=False),
    Case("`dict` of dataclasses: a query scans them", Bank, "count", 5, fails=False),
    Case("`list` of dataclasses: appends", Journal, "add", fails=False),
    Case("`list` of dataclasses: appends, then raises", Journal, "change"),
    Case("`Queue.put`", _queue, "put", 1, fails=False),
)


async def rollback(items: int = LARGE_ITEMS) -> Lines:
    yield header("Call", f"{SMALL_ITEMS:,} items, µs", f"{items:,} items, µs")
    hosted: dict[tuple[Any, int], ObjectMachine] = {}
    for case in CASES:
        hosted = {
            (case.make, size): hosted.get((case.make, size)) or _host(case.make(size)) for size in (SMALL_ITEMS, items)
        }
        small, large = (_microseconds(machine, case) for machine in hosted.values())
        yield f"| {case.name} | {small:,.1f} | {large:,.1f} |"


def _host(instance: replog.Replicated) -> ObjectMachine:
    machine = ObjectMachine(instance, announced=True)
    machine.set_cluster_version(NEWEST_VERSION)
    return machine


def _microseconds(machine: ObjectMachine, case: Case) -> float:
    """The median CPU time per call of several rounds."""
    method = method_of(getattr(machine.own_objects[0], case.method))
    payload = method.encode_exact(case.argument)
    batch = [payload] * (1 if case.fails or method.kind == "query" else 100)

    def run() -> None:
        result = machine.query(payload) if method.kind == "query" else machine.apply_batch(1, 1, 0, batch)[0]
        assert isinstance(result, bytes) != case.fails, result

    run()  # the first call creates the working copy
    rounds = []
    for _ in range(_ROUNDS):
        count, started = 0, time.process_time()
        while (spent := time.process_time() - started) < _SECONDS:
            run()
            count += len(batch)
        rounds.append(1e6 * spent / count)
    return median(rounds)
