"""Replicated classes for tests, and a way to apply calls without a cluster."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import datetime
from enum import Enum
from io import BytesIO
from typing import Any, ParamSpec

import replog
from replog.cluster_version import NEWEST_VERSION, VERSION_16
from replog.objects.binding import method_of
from replog.objects.machine import ObjectMachine, Objects
from replog.statemachine import CommandError

P = ParamSpec("P")


class Flags(replog.Replicated):
    """What the documentation shows."""

    def __init__(self) -> None:
        self.flags: dict[str, bool] = {}

    @replog.command
    def put(self, name: str, on: bool) -> bool:
        before = self.flags.get(name, False)
        self.flags[name] = on
        return before

    @replog.query
    def get(self, name: str) -> bool:
        return self.flags.get(name, False)


class NoMoney(Exception):
    """An exception of the application, which makes its text itself."""

    def __init__(self, owner: str, lacking: int) -> None:
        super().__init__(f"{owner} lacks {lacking}")


class Kind(Enum):
    CASH = "cash"
    CARD = "card"


@dataclass
class Payment:
    amount: int
    kind: Kind = Kind.CASH
    at: datetime | None = None
    tags: set[str] = field(default_factory=set)


class Accounts(replog.Replicated):
    """Every kind of attribute, and commands that raise in the middle."""

    def __init__(self) -> None:
        self.accounts: dict[str, int] = {}
        self.payments: list[Payment] = []
        self.last: tuple[str, int] | None = None
        self.__count = 0

    @replog.command
    def pay(self, owner: str, payment: Payment) -> int:
        self.accounts[owner] = self.accounts.get(owner, 0) + payment.amount
        self.payments.append(payment)
        self.last = owner, payment.amount
        self.__count += 1
        return self.accounts[owner]

    @replog.command
    def move(self, source: str, target: str, *, amount: int = 1) -> None:
        """It changes first, and then finds that it must not."""
        self.accounts[source] -= amount
        self.accounts[target] = self.accounts.get(target, 0) + amount
        if self.accounts[source] < 0:
            raise NoMoney(source, -self.accounts[source])

    @replog.command
    def spoil(self, how: str) -> Any:
        """What a command must not do."""
        match how:
            case "new attribute":
                self.other = 3
            case "deleted attribute":
                del self.last
            case "result":
                self.accounts["spoiled"] = 1
                return object()
            case "group":
                raise ExceptionGroup("two", [ValueError("one")])
            case "ascii only":
                "ä".encode("ascii")
            case "result of a wrong size":
                return 2**70
        return None

    @replog.query
    def total(self) -> int:
        return sum(self.accounts.values())

    @replog.query
    def tags(self) -> set[str]:
        return {tag for payment in self.payments for tag in payment.tags}

    def count(self) -> int:
        """Without a decorator: for programs that hold the object."""
        return self.__count


def alone(objects: Objects) -> ObjectMachine:
    """A machine whose commands may be used at once."""
    return ObjectMachine(objects, announced=True)


def hosting(objects: Objects, version: int = NEWEST_VERSION) -> ObjectMachine:
    """Like `alone`, which stays at cluster version 2, but at `version`."""
    machine = alone(objects)
    machine.set_cluster_version(version)
    return machine


def under_old_rules(objects: Objects) -> ObjectMachine:
    """A machine at the last cluster version that undoes a command from a shadow copy."""
    return hosting(objects, VERSION_16)


def encoded(method: Callable[P, object], *args: P.args, **kwargs: P.kwargs) -> bytes:
    """The bytes of a call."""
    return method_of(method).encode(*args, **kwargs)


def apply(machine: ObjectMachine, method: Callable[P, object], *args: P.args, **kwargs: P.kwargs) -> Any:
    """Apply one call. Returns its result, or the `CommandError`."""
    (result,) = machine.apply_batch(1, 1, 0, [encoded(method, *args, **kwargs)])
    return result if isinstance(result, CommandError) else method_of(method).decode_result(result)


def snapshot(machine: ObjectMachine) -> bytes:
    sink = BytesIO()
    machine.snapshot().write(sink)
    return sink.getvalue()
