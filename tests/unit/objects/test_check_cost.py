"""The checks of a command's first calls do a bounded amount of work."""

import tracemalloc
from dataclasses import dataclass, field
from io import BytesIO
from uuid import UUID

import pytest
from msgspec import Raw
from msgspec.msgpack import encode

import replog
from replog.cluster_version import VERSION_4, VERSION_5
from replog.objects.old_rules.shadowed import CHECKED_CALLS
from replog.statemachine import CommandError
from tests.support.object_states import shadowed
from tests.unit.objects.samples import alone, apply


class Visits(replog.Replicated):
    def __init__(self, size: int) -> None:
        self.numbers: list[int] = list(range(size))

    @replog.command
    def visit(self, spoils: bool) -> None:
        self.numbers[0] = "no int" if spoils else 0


@pytest.mark.parametrize("size", [100, 1_000, 3_000])
def test_the_checks_of_a_command_decode_about_ten_thousand_values_in_total(size):
    decoded = []

    @dataclass(frozen=True)
    class Row:
        number: int

        def __post_init__(self):
            decoded.append(None)

    class Table(replog.Replicated):
        def __init__(self) -> None:
            self.rows: list[Row] = [Row(each) for each in range(size)]

        @replog.command
        def visit(self) -> None: ...

    machine = alone(table := Table())
    machine.set_cluster_version(VERSION_5)
    decoded.clear()

    for _ in range(CHECKED_CALLS):
        apply(machine, table.visit)

    assert 0 < 2 * len(decoded) <= 10_000


@pytest.mark.parametrize(
    ("version", "size", "call", "is_refused"),
    [
        (VERSION_4, 9_000, 3, True),
        (VERSION_5, 9_000, 1, True),
        (VERSION_5, 9_000, 2, False),
        (VERSION_5, 900, 10, True),
        (VERSION_5, 90, 100, True),
    ],
)
def test_the_size_of_the_state_decides_how_many_calls_are_checked(version, size, call, is_refused):
    machine = alone(visits := Visits(size))
    machine.set_cluster_version(version)
    for _ in range(call - 1):
        apply(machine, visits.visit, False)

    assert isinstance(apply(machine, visits.visit, True), CommandError) is is_refused


@pytest.mark.parametrize("order", [("numbers", "lists"), ("lists", "numbers")])
def test_whether_a_call_is_checked_does_not_depend_on_the_order_of_the_survey(order):
    """Within one container, that order differs between processes."""

    class Shared(replog.Replicated):
        numbers: list[int]
        lists: list[list[int]]

        def __init__(self) -> None:
            for name in order:
                setattr(self, name, [0] * 6_000 if name == "numbers" else [[]])

        @replog.command
        def add(self, is_alias: bool) -> None:
            self.lists.append(self.lists[0] if is_alias else [])

    machine = alone(shared := Shared())
    machine.set_cluster_version(VERSION_5)
    apply(machine, shared.add, False)

    assert apply(machine, shared.add, True) is None


def test_a_snapshot_takes_no_more_copies_than_a_node_reserves():
    values = replog.objects.Dict[int, bytes]()
    machine = alone([values])
    for number in range(100):
        apply(machine, values.set, number, bytes(50_000))
    writer, sink = machine.snapshot(), BytesIO()  # the first copy
    tracemalloc.start()
    try:
        writer.write(sink)
        copies = 1 + tracemalloc.get_traced_memory()[1] // sink.tell()
    finally:
        tracemalloc.stop()
    assert copies == 3


def test_the_default_of_an_added_field_is_evaluated_once_and_stored_in_each_record():
    """Otherwise every later snapshot and digest would convert the records one by one in Python."""
    drawn = []

    @dataclass
    class Row:
        number: int
        note: str = ""
        id: UUID = field(default_factory=lambda: drawn.append(None) or replog.uuid4())

    class Table(replog.Replicated):
        def __init__(self) -> None:
            self.rows: dict[int, Row] = {}

        @replog.command
        def visit(self) -> None: ...

    hosted = alone(table := Table()).hosted["Table"]
    drawn.clear()

    hosted.replace({"rows": Raw(encode({each: {"number": each} for each in range(50)}))}, is_older=True)()

    assert len(drawn) == 50
    assert all(vars(row).keys() == {"number", "note", "id"} for row in table.rows.values())
    assert shadowed(hosted).shadow.instance.rows == table.rows
    assert shadowed(hosted).shadow.instance.rows[0] is not table.rows[0]
