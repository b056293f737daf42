"""A command whose effect depends on the machine's clock or randomness is refused in every call."""

import dataclasses
import datetime as dt
import random
import time

import pytest

import replog
from tests.unit.objects.test_transactions import Node


@dataclasses.dataclass
class Stamped:
    at: float = dataclasses.field(default_factory=time.time)

    def touch(self):
        self.at = time.monotonic()


def imports_late():
    import time as clock

    return clock.time_ns()


def with_default(read=time.perf_counter):
    return read()


class Clock(replog.Replicated):
    def __init__(self):
        self.value = ""

    @replog.command
    def read(self) -> None:
        self.value = str(dt.datetime.now(dt.UTC).date())


class Base(replog.Replicated):
    def __init__(self, clock):
        self.clock = clock
        self.value = ""
        self.stamp = Stamped(0.0)


IMPORTS = "import email.utils, logging, os, secrets, uuid\nfrom random import random as coin; from time import time as unix_time"
SOURCES = [
    "uuid.uuid4()",
    "os.urandom(8)",
    "secrets.token_hex(8)",
    "secrets.choice('ab')",
    "random.random() < 0.001",
    "random.choice('ab')",
    "random.sample(range(3), 3)",
    "random.Random().random()",
    "coin() > 0.999",
    "time.time() > 1e9",
    "int(unix_time() // 1e8)",
    "time.strftime('%Y')",
    "time.localtime().tm_year",
    "dt.datetime.now(dt.UTC).year",
    "dt.date.today().weekday() > 4",
    "email.utils.formatdate()",
    "Stamped()",
    "self.stamp.touch()",
    "self.clock.read()",
    "imports_late()",
    "with_default()",
    "1 / (time.time() < 1e9)",
]


def node_with(body):
    names = dict(globals())
    exec(IMPORTS, names)
    source = (
        f"class Shop(Base):\n @replog.command\n def order(self, is_used: bool) -> str:\n  {body}\n  return self.value"
    )
    exec(source, names)
    return Node(names["Shop"](clock := Clock()), clock)


@pytest.mark.parametrize("source", SOURCES)
def test_a_call_that_stores_such_a_value_is_refused_and_others_stand(source):
    node = node_with(f"self.value = str({source}) if is_used else 'fixed'")
    for _ in range(3):
        assert node.call(node.store.order, False) == "fixed"

        with pytest.raises(TypeError, match=r"Shop\.order does not do the same on every node.*replog\.now"):
            node.call(node.store.order, True)

    assert (node.store.value, node.store.stamp, node.store.clock.value) == ("fixed", Stamped(0.0), "")


def test_a_command_may_log_such_values_and_logs_once(caplog):
    node = node_with(
        "logging.warning('%s %s', time.time(), random.random()); self.value += f'{replog.uuid4()} {replog.now().year}'"
    )
    plain = node_with("self.value += f'{replog.uuid4()} {replog.now().year}'")

    assert node.call(node.store.order, True) == plain.call(plain.store.order, True) == node.store.value

    (record,) = caplog.records
    assert abs(record.args[0] - time.time()) < 3600


def test_a_command_that_may_read_a_clock_keeps_its_own_exception():
    node = node_with("time.time(); self.value = 'x'; raise KeyError('own')")

    with pytest.raises(KeyError, match="own"):
        node.call(node.store.order, True)

    assert node.store.value == ""


class Unconfigured:
    """Like the lazy settings of a framework."""

    def __getattribute__(self, name):
        raise RuntimeError("not configured")


SETTINGS = Unconfigured()


def test_a_global_that_fails_on_any_lookup_does_not_fail_the_command():
    node = node_with("self.value = SETTINGS.name if is_used else 'fixed'")

    assert node.call(node.store.order, False) == "fixed"


def test_the_sources_are_left_as_they_were():
    def sources():
        return [time.time, vars(dt.datetime)["now"], random.random, dict(vars(random.choice.__self__))]

    before, node = sources(), node_with("self.value = str(unix_time() + random.random())")

    with pytest.raises(TypeError, match="does not do the same"):
        node.call(node.store.order, True)

    assert sources() == before
    assert type(node.store).order.__wrapped__.__globals__["unix_time"] is time.time
