"""No rollback changes a value that a caller has seen, even if a second run gives another one."""

from __future__ import annotations

import random
import time
import uuid
from dataclasses import dataclass, field

import pytest

import replog
from replog.cluster_version import VERSION_11, VERSION_16
from replog.objects.old_rules.shadowed import REPEATED_CALLS
from replog.system.shifted_clocks import shifted_clocks
from tests.support.object_states import shadowed
from tests.unit.objects.samples import alone, apply


@dataclass
class Stamp:
    at: int = field(default_factory=lambda: int(time.time()))


class Stamps(replog.Replicated):
    def __init__(self) -> None:
        self.stamps: list[int] = []

    @replog.command
    def add(self) -> None:
        self.stamps.append(Stamp().at)

    @replog.command
    def redeem(self, expires: float) -> None:
        if time.time() > expires:
            raise ValueError
        self.stamps.append(0)


VERSION = {}


@pytest.fixture(autouse=True, params=[VERSION_11, VERSION_16])
def cluster_version(request):
    VERSION["default"] = request.param


def hosted(instance, version=None):
    machine = alone(instance)
    machine.set_cluster_version(version or VERSION["default"])
    return instance, machine


def test_a_later_check_leaves_an_earlier_timestamp_alone():
    stamps, machine = hosted(Stamps())
    apply(machine, stamps.add)
    acknowledged = list(stamps.stamps)

    with shifted_clocks(lambda: 5):
        apply(machine, stamps.add)

    assert stamps.stamps[: len(acknowledged)] == acknowledged


def test_a_node_does_not_refuse_a_working_command_for_a_deadline_that_has_not_passed():
    stamps, machine = hosted(Stamps())

    assert apply(machine, stamps.redeem, time.time() + 86_400) is None


class Tickets(replog.Replicated):
    def __init__(self, size: int) -> None:
        self.ids: list[str] = []
        self.tags: set[int] = set(range(0, 640, 16))
        self.counts: dict[int, int] = dict.fromkeys(range(size), 0)
        self.ticks: int = 0

    @replog.command
    def issue(self, is_random: bool) -> None:
        time.monotonic()
        self.ids.append(uuid.uuid4().hex if is_random else "")

    @replog.command
    def fail(self) -> None:
        if 1 not in self.tags:
            self.tags.add(1)
        self.ids.pop(0)
        raise ValueError

    @replog.command
    def gamble(self) -> None:
        self.counts[random.randrange(len(self.counts))] += random.getrandbits(60)

    @replog.command
    def spoil(self) -> None:
        self.ticks = "no int"

    @replog.command
    def sweep(self) -> None:
        for tag in set(self.tags):
            self.counts[tag // 16] += 1
            if tag % 48 == 32:
                raise ValueError

    def advance(self, time: int) -> None:
        self.ticks += 1
        raise ValueError


def with_random_ids(size, *, is_random=True):
    tickets, machine = hosted(Tickets(size))
    for number in range(REPEATED_CALLS + 3):
        assert apply(machine, tickets.issue, is_random and number >= REPEATED_CALLS) is None
    return tickets, machine


def state_of(tickets):
    return {name: value.copy() if name != "ticks" else value for name, value in vars(tickets).items()}


@pytest.mark.parametrize(
    ("how", "size"),
    [("spoil", 50), *((how, size) for how in ("fail", "gamble", "advance") for size in (50, 11_000))],
)
def test_each_kind_of_rollback_keeps_the_values_that_have_escaped_the_checks(how, size):
    tickets, machine = with_random_ids(size)
    acknowledged = state_of(tickets)

    if how == "advance":
        with pytest.raises(ValueError, match=r"^$"):
            machine.advance(1)
    else:
        assert apply(machine, getattr(tickets, how)).kind

    assert vars(tickets) == acknowledged


@pytest.mark.parametrize("has_raised", [False, True])
def test_a_command_is_not_refused_for_the_values_of_another(has_raised):
    class Counted(Tickets):
        @replog.command
        def count(self, step: int) -> None:
            self.ticks += 1 // step

    tickets, machine = hosted(Counted(5))
    for number in range(REPEATED_CALLS + 1):
        if has_raised:
            apply(machine, tickets.count, 0)
        apply(machine, tickets.issue, number == REPEATED_CALLS)

    assert apply(machine, tickets.count, 1) is None


def test_a_loop_over_a_set_is_rolled_back_wherever_it_fails():
    tickets, machine = with_random_ids(11_000, is_random=False)
    apply(machine, tickets.sweep)
    apply(machine, tickets.issue, False)
    tickets.tags = set(range(624, -1, -16))  # equal, but in another order than in the shadow copy
    if machine.cluster_version >= VERSION_16:  # both get the same order whenever one is copied
        shadowed(machine.hosted["Tickets"]).shadow.reset()
        apply(machine, tickets.issue, False)
    before = state_of(tickets)

    assert apply(machine, tickets.sweep).kind == "ValueError"
    assert vars(tickets) == before
