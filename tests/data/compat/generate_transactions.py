"""Writes the fixture of the objects' transactions. It is frozen with data format 17.

    python -m tests.data.compat.generate_transactions

Nodes compare the checksums of a command's changes, so those must not depend on the release.
"""

import heapq
import json
from collections import OrderedDict, deque
from dataclasses import dataclass, field
from datetime import UTC, datetime
from decimal import Decimal
from io import BytesIO
from pathlib import Path

import replog
from replog.cluster_version import VERSION_17
from replog.objects import Queue
from replog.objects.binding import method_of
from replog.objects.machine import ObjectMachine

FIXTURE = Path(__file__).with_name("transactions-17.json")


@dataclass
class Order:
    total: Decimal
    tags: set[str] = field(default_factory=set)


class Shop(replog.Replicated):
    def __init__(self, mails) -> None:
        self.mails = mails
        self.orders: OrderedDict[tuple[str, int], Order] = OrderedDict()
        self.due: list[tuple[int, str]] = []
        self.recent: deque[datetime] = deque(maxlen=2)
        self.seats: set[str] = set("edcba")

    @replog.command
    def order(self, name: str, number: int) -> str:
        self.orders[name, number] = Order(Decimal("1.50"), {name, "new", "paid"})
        heapq.heappush(self.due, (-number, name))
        self.recent.append(datetime(2030, 1, number, tzinfo=UTC))
        self.mails.put(name)
        return self.seats.pop()

    @replog.command
    def ship(self) -> None:
        number, name = heapq.heappop(self.due)
        self.orders.move_to_end((name, -number), last=False)
        self.orders[name, -number].tags.remove("new")
        self.orders[name, -number].total += 1

    def advance(self, time: int) -> None:
        self.mails.put(f"it is {time}")


def new_machine():
    mails = Queue[str]()
    machine = ObjectMachine([Shop(mails), mails], announced=True)
    machine.set_cluster_version(VERSION_17)
    return machine


def outcomes(machine):
    """The result and the checksum of each call."""
    shop = machine.own_objects[0]
    calls = [(shop.order, "ann", 1), (shop.order, "bob", 3), (shop.order, "cy", 2), (shop.ship,), (shop.ship,)]
    found = []
    for index, (method, *arguments) in enumerate(calls, 10):
        machine._replog_begin_window()
        (result,) = machine.apply_batch(index, 1, 0, [method_of(method).encode_exact(*arguments)])
        found.append([result.hex(), dict(machine._replog_window_effects())])
    machine._replog_before_advance(20)
    machine.advance(5)
    return found


if __name__ == "__main__":
    written = new_machine()
    fixture = {"outcomes": outcomes(written)}
    written.snapshot().write(sink := BytesIO())
    FIXTURE.write_text(json.dumps(fixture | {"snapshot": sink.getvalue().hex()}, indent=1) + "\n")
