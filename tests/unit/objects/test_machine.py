"""The state machine of replicated objects: results, exceptions, and what a snapshot holds."""

from __future__ import annotations

import os
import signal
import time
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta, timezone
from functools import partial
from io import BytesIO
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import replog
import replog.testing
from replog.errors import IncompatibleSchema, SnapshotCorrupt, WrongClass
from replog.objects.binding import method_of
from replog.objects.machine import ObjectMachine
from replog.statemachine import CommandError
from tests.unit.objects.samples import Accounts, Flags, Kind, Payment, alone, apply, hosting, snapshot


def test_arguments_and_results_keep_their_types() -> None:
    accounts = Accounts()
    machine = alone(accounts)
    payment = Payment(3, Kind.CARD, datetime(2026, 12, 17, tzinfo=UTC), {"food", "fun"})

    assert apply(machine, accounts.pay, "ann", payment) == 3

    assert accounts.payments == [payment]
    assert method_of(accounts.tags).decode_result(machine.query(method_of(accounts.tags).encode())) == {"food", "fun"}


def test_wrong_arguments_raise_at_the_caller_and_name_the_parameter() -> None:
    flags = Flags()

    with pytest.raises(TypeError, match=r"Flags\.put: Expected `bool`, got `int` - in `on`"):
        method_of(flags.put).encode("dark", 1)  # what a program without a type checker does
    with pytest.raises(TypeError, match=r"Flags\.put: Missing required argument 'on'"):
        method_of(flags.put).encode("dark")
    with pytest.raises(TypeError, match=r"Expected `object`, got `int` - in `payment`, which must be .*\.Payment$"):
        method_of(Accounts().pay).encode("ann", 1)
    with pytest.raises(TypeError, match=r"Flags\.put: .*surrogates not allowed"):
        method_of(flags.put).encode("\ud800", True)


@dataclass
class Refund(Payment):
    reason: str = ""


class Shelf(replog.Replicated):
    def __init__(self) -> None:
        self.sizes: set[frozenset[float]] = set()

    @replog.command
    def put(self, sizes: set[frozenset[float]], when: datetime | None = None) -> None:
        self.sizes = sizes


def test_an_argument_that_would_lose_something_on_its_way_is_refused() -> None:
    pay = method_of(Accounts().pay)

    with pytest.raises(TypeError, match=r"Accounts\.pay: `payment` is .*'reason': 'broken'.*, and as .*Payment the"):
        pay.encode("ann", Refund(3, reason="broken"))

    sizes = {frozenset({number, number + 2**40, number + 2**41}) for number in range(50)}  # of any order
    method_of(Shelf().put).encode(sizes, datetime.now().astimezone(timezone(timedelta(hours=3))))


def test_a_command_that_raises_in_the_middle_has_changed_nothing() -> None:
    accounts = Accounts()
    machine = alone(accounts)
    apply(machine, accounts.pay, "ann", Payment(3))
    before = snapshot(machine)

    result = apply(machine, accounts.move, "ann", "bob", amount=5)

    assert (result.kind, result.message) == ("NoMoney", "ann lacks 2")
    assert snapshot(machine) == before
    assert apply(machine, accounts.move, "ann", "bob", amount=2) is None
    assert accounts.accounts == {"ann": 1, "bob": 2}


@pytest.mark.parametrize(
    ("how", "said"),
    [
        ("new attribute", "other was set by a command, and not by __init__"),
        ("deleted attribute", "last was deleted by a command"),
        ("result", "the result of Accounts.spoil cannot be encoded: Encoding objects of type object is unsupported"),
        ("result of a wrong size", "the result of Accounts.spoil cannot be encoded: can't serialize ints"),
    ],
)
def test_a_command_that_would_spoil_the_state_or_its_answer_fails_and_changes_nothing(how: str, said: str) -> None:
    accounts = Accounts()
    machine = alone(accounts)
    before = snapshot(machine)

    result = apply(machine, accounts.spoil, how)

    assert isinstance(result, CommandError)
    assert said in result.message
    assert snapshot(machine) == before


CALLS = st.lists(
    st.tuples(st.sampled_from(["pay", "move"]), st.sampled_from("abc"), st.sampled_from("abc"), st.integers(0, 5)),
    max_size=30,
)


@pytest.mark.long
@settings(max_examples=40)
@given(calls=CALLS, cut=st.integers(0, 30), batch=st.integers(1, 30))
def test_batches_snapshots_and_failures_lead_to_the_state_of_the_plain_class(
    calls: list[tuple[str, str, str, int]], cut: int, batch: int
) -> None:
    model = Accounts()
    accounts = Accounts()
    machine = alone(accounts)
    payloads = []
    for name, source, target, amount in calls:
        if name == "pay":
            payloads.append(method_of(model.pay).encode(source, Payment(amount)))
            model.pay(source, Payment(amount))
        else:
            payloads.append(method_of(model.move).encode(source, target, amount=amount))
            if model.accounts.get(source, 0) >= amount and source in model.accounts:
                model.move(source, target, amount=amount)

    for at in range(0, cut, batch):
        machine.apply_batch(at, 1, 0, payloads[at : min(at + batch, cut)])
    body = snapshot(machine)
    accounts = Accounts()
    machine = alone(accounts)
    machine.restore(BytesIO(body))
    machine.apply_batch(cut, 1, 0, payloads[cut:])

    assert vars(accounts) == vars(model)


class NewFlags(Flags):
    """The same class in a newer version of an application."""

    def __init__(self) -> None:
        super().__init__()
        self.changes: int = 7


def test_an_attribute_of_a_newer_version_begins_as_init_sets_it_and_is_not_dropped_by_an_older_one() -> None:
    old, new = ObjectMachine({"flags": Flags()}), ObjectMachine({"flags": NewFlags()})

    new.restore(BytesIO(snapshot(old)))

    assert vars(new.hosted["flags"].instance) == {"flags": {}, "changes": 7}
    with pytest.raises(IncompatibleSchema, match=r"flags\.changes is stored.*removed\('changes'\)"):
        old.restore(BytesIO(snapshot(new)))


def test_an_object_is_not_dropped_by_a_node_that_does_not_have_it() -> None:
    old, new = ObjectMachine([Flags()]), alone([Flags(), Accounts()])

    with pytest.raises(IncompatibleSchema, match=r"the object Accounts is stored.*removed\('Accounts'\)"):
        old.restore(BytesIO(snapshot(new)))


class Alarm(replog.Replicated):
    """It fails when it goes off."""

    def __init__(self) -> None:
        self.rings_at: int = 100
        self.time: int = 0

    def advance(self, time: int) -> None:
        self.time = time
        if time >= self.rings_at:
            raise ZeroDivisionError

    def wakes_at(self) -> int:
        return self.rings_at

    @replog.command
    def set(self, time: int) -> None:
        self.rings_at = time


def test_an_object_that_fails_in_advance_changes_nothing_and_is_not_woken_without_a_pause() -> None:
    alarm = Alarm()
    machine = ObjectMachine([alarm, Flags()])
    assert machine.wakes_at() == 100

    machine.advance(50)
    with pytest.raises(ZeroDivisionError):
        machine.advance(100)

    assert alarm.time == 50
    assert machine.wakes_at() == 1100


class Forgetful(replog.Replicated):
    """It cannot say when it wants to be woken."""

    def __init__(self, how: str) -> None:
        self.how: str = how
        self.asked: int = 0

    def advance(self, time: int) -> None: ...

    def wakes_at(self) -> Any:
        if self.how == "raises":
            raise ZeroDivisionError("no idea")
        if self.how == "changes":
            self.asked += 1
        return 2.5

    @replog.query
    def count(self) -> int:
        return self.asked


@pytest.mark.parametrize(
    ("how", "said"),
    [
        ("raises", "no idea"),
        ("changes", r"Forgetful\.wakes_at is read-only, and must not change the state"),
        ("returns a float", r"Forgetful.* found float 2\.5 in wakes_at, allowed: an int or None"),
    ],
)
def test_an_object_that_cannot_say_when_to_wake_it_changes_nothing_and_keeps_no_other_from_waking(
    how: str, said: str
) -> None:
    forgetful = Forgetful(how)
    machine = hosting([forgetful, Alarm()])

    with pytest.raises((ZeroDivisionError, TypeError), match=said):  # the node's log has it, once
        machine.wakes_at()

    assert machine.wakes_at() == 100
    assert forgetful.asked == 0


@pytest.mark.parametrize("body", [b"", b"rubbish", b"\x83"])
def test_a_snapshot_that_is_none_is_refused_and_the_state_stays(body: bytes) -> None:
    flags = Flags()
    machine = alone(flags)
    apply(machine, flags.put, "dark", True)

    with pytest.raises(SnapshotCorrupt):
        machine.restore(BytesIO(body))

    assert flags.get("dark")


@pytest.mark.long
@settings(max_examples=40)
@given(st.binary(max_size=40))
def test_bytes_that_nobody_meant_are_refused(payload: bytes) -> None:
    machine = alone(Flags())

    (result,) = machine.apply_batch(1, 1, 0, [payload])

    assert isinstance(result, CommandError)
    with pytest.raises(replog.ReplogError):
        machine.query(payload)


def test_a_method_is_a_command_or_a_query() -> None:
    with pytest.raises(WrongClass, match="total: found two decorators"):
        replog.command(Accounts.total)


class Interrupted(replog.Replicated):
    def __init__(self) -> None:
        self.count = 0

    @replog.command
    def step(self, by_a_person: bool) -> int:
        if by_a_person:
            os.kill(os.getpid(), signal.SIGINT)
            time.sleep(20)
        raise KeyboardInterrupt


def _ends_the_program(_number: int, _frame: object) -> None:
    raise KeyboardInterrupt


@pytest.mark.parametrize("handler", [signal.default_int_handler, _ends_the_program, partial(_ends_the_program)])
def test_ctrl_c_ends_a_command_and_the_program_but_the_same_exception_of_a_command_is_its_result(handler: Any) -> None:
    machine = alone(Interrupted())
    before = signal.signal(signal.SIGINT, handler)
    try:
        assert apply(machine, Interrupted().step, False).kind == "KeyboardInterrupt"
        with pytest.raises(KeyboardInterrupt):
            apply(machine, Interrupted().step, True)
    finally:
        signal.signal(signal.SIGINT, before)


class OtherFlags(replog.Replicated):
    def __init__(self) -> None:
        self.flags: dict[str, bool] = {}

    @replog.query
    def get(self, name: str, default: bool) -> bool:
        return self.flags.get(name, default)

    @replog.query
    def all(self) -> dict[str, bool]:
        return self.flags


def test_a_client_that_fits_no_node_is_told_why() -> None:
    client = replog.named("Flags", OtherFlags())

    with replog.testing.cluster(lambda: {"Flags": Flags(), "other": Flags()}) as cluster:
        for use in (lambda: cluster.read(Accounts().total), lambda: cluster.call(Accounts().move, "a", "b")):
            with pytest.raises(
                replog.ReplogError, match=r"no object is called 'Accounts'; there are: Flags, other\..*named"
            ):
                use()
        with pytest.raises(replog.ReplogError, match=r"the node has no query Flags\.all; upgrade the nodes"):
            cluster.read(client.all)
        with pytest.raises(replog.ReplogError, match=r"Flags\.get has other parameters on the node"):
            cluster.read(client.get, "dark", True)


class CountedFlags(replog.Replicated):
    """A later version of `Flags`, with another type for the same attribute."""

    def __init__(self) -> None:
        self.flags: dict[str, list[int]] = {}

    @replog.query
    def get(self, name: str) -> list[int]:
        return self.flags[name]


def test_a_state_whose_type_a_new_version_has_changed_is_refused_with_what_to_do() -> None:
    flags = Flags()
    old, new = alone(flags), ObjectMachine(replog.named("Flags", CountedFlags()))
    apply(old, flags.put, "dark", True)

    with pytest.raises(IncompatibleSchema, match=r"CountedFlags\.flags does .*migration\(2, previous="):
        new.restore(BytesIO(snapshot(old)))
