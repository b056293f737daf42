"""The CPU time for which a new schema pauses writes, beside that of a snapshot and a restore."""

import gc
import time
from collections.abc import Callable
from dataclasses import field, make_dataclass
from datetime import UTC, datetime
from io import BytesIO
from typing import Any, Final

import replog
from cluster.bench.tables import Lines, header
from replog.cluster_version import NEWEST_VERSION
from replog.objects.machine import ObjectMachine
from replog.statemachine.digests import finish

ORDERS: Final = 100_000
KINDS: Final = ("Four fields", "With two lines and a time", "The same, with `__post_init__`")
CHANGES: Final = ("Added field", "Renamed field", "Migration")
_Line: Any = make_dataclass("Line", [("item", str), ("count", int)])


def _order_class(kind: str, change: str) -> Any:
    city = "town" if change == "Renamed field" else "city"
    fields: list[Any] = [("number", int), ("customer", str), (city, str), ("cents", int)]
    fields += [("lines", list[_Line]), ("placed", datetime)] if kind != KINDS[0] else []
    fields += [("tax", int, field(default=0))] if change in ("Added field", "Migration") else []
    hooks = {"__post_init__": lambda order: order.cents >= 0} if kind == KINDS[2] else {}
    cls = make_dataclass("Order", fields, namespace=hooks)
    return cls if city == "city" else replog.renamed_from(town="city")(cls)


def _machine(kind: str, change: str = "", count: int = 0) -> ObjectMachine:
    order: Any = _order_class(kind, change)

    class Shop(replog.Replicated):
        def __init__(self) -> None:
            self.orders: dict[int, order] = {}

        @replog.command
        def cancel(self, number: int) -> None:
            del self.orders[number]

        if change == "Migration":

            @replog.migration(2)
            def fill(self) -> None:
                for each in self.orders.values():
                    each.tax = each.cents // 5

    machine = ObjectMachine(shop := Shop())
    machine.set_cluster_version(NEWEST_VERSION)
    if count:
        machine.announce(machine.announcement(["n1"], {"n1": machine.known_commands()}, follows_code=True) or b"")
    for number in range(count):
        rest = ([_Line("tea", 1), _Line("rice", 2)], datetime.fromtimestamp(number, UTC)) if kind != KINDS[0] else ()
        shop.orders[number] = order(number, f"customer {number}", "Lyon", number % 9000, *rest)
    return machine


def _seconds(work: Callable[[], object]) -> float:
    gc.collect()
    began = time.process_time()
    work()
    return time.process_time() - began


def _round_trip(kind: str, count: int) -> tuple[bytes, float]:
    old, sink = [_machine(kind, count=count)], BytesIO()
    seconds = _seconds(lambda: old[0].snapshot().write(sink))
    old[0] = _machine(kind)
    return sink.getvalue(), seconds + _seconds(lambda: old[0].restore(BytesIO(sink.getvalue())))


def _pause(kind: str, change: str, snapshot: bytes) -> float:
    """The next leader digests its state, rehearses the switch, and then applies it."""
    new = _machine(kind, change)
    new.restore(BytesIO(snapshot))

    def switch() -> None:
        assert finish(new._replog_whole_digest()).parts  # noqa: SLF001 - as a node calls it
        assert new.announce(new._replog_schema_switch("n1", ["n1"], 1))  # noqa: SLF001 - as a node calls it

    return _seconds(switch)


async def schema_changes(count: int = ORDERS) -> Lines:
    yield header(f"{count:,} orders", "Snapshot and restore, s", *(f"{each}, s" for each in CHANGES))
    for kind in KINDS:
        snapshot, seconds = _round_trip(kind, count)
        pauses = [_pause(kind, change, snapshot) for change in CHANGES]
        yield f"| {kind} | {' | '.join(f'{each:.2f}' for each in (seconds, *pauses))} |"
