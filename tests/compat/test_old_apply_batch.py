"""State machines written for ``apply_batch(first_index, term, payloads)``."""

import pytest

from replog import BytesSnapshot, StateMachine
from replog.testing import virtual_time
from replog.testing.shell import VirtualCluster
from tests.compat.support import deprecated


class Total(StateMachine):
    def __init__(self):
        self.total, self.time = 0, None

    def apply(self, entry):
        self.total, self.time = self.total + len(entry.payload), entry.time
        return b"%d" % self.total

    def snapshot(self):
        return BytesSnapshot(b"%d" % self.total)

    def restore(self, source):
        self.total = int(source.read())


def own_loop(self, first, term, commands):
    totals = [self.total + len(b"".join(commands[: count + 1])) for count in range(len(commands))]
    self.total = totals[-1]
    return [b"%d" % total for total in totals]


def through_the_base(self, first_index, term, payloads):
    return StateMachine.apply_batch(self, first_index, term, payloads=payloads)


def with_an_option(self, first_index, term, payloads, check=True):
    assert check is True
    return own_loop(self, first_index, term, payloads)


@pytest.fixture(params=[own_loop, through_the_base, with_an_option])
def old_machine(request):
    mixin = type("Batching", (), {"apply_batch": request.param})
    with deprecated("term, time, payloads"):
        old = type("Old", (mixin, Total), {})
    return type("Inheriting", (old,), {})


@virtual_time
async def test_it_runs_in_a_cluster(old_machine):
    async with VirtualCluster(old_machine) as cluster:
        node = cluster.nodes[await cluster.leader()]
        assert await node.propose_many([b"a", b"bc"]) == [b"1", b"3"]
        assert node.status().application_failures == ()


def test_both_signatures_can_be_called(old_machine):
    machine = old_machine()
    assert machine.apply_batch(1, 1, [b"a"]) == [b"1"]
    assert machine.apply_batch(2, 1, 50, [b"a"]) == [b"2"]


def test_the_base_class_gets_the_time_that_the_old_override_did_not_see():
    with deprecated("apply_batch"):
        machine = type("Old", (Total,), {"apply_batch": through_the_base})()
    machine.apply_batch(1, 1, 50, [b"a"])
    assert machine.time == 50


def test_the_default_accepts_the_old_call():
    with deprecated("term, time, payloads"):
        assert Total().apply_batch(1, 1, [b"a", b"bc"]) == [b"1", b"3"]
