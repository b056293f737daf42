"""The successor of a leader is a voter that can serve, and not one with a long backlog to apply."""

import asyncio

import pytest

import replog
from replog.testing.shell import VirtualCluster, run
from replog.testing.shell.hosts import HOST
from tests.machinery.mutants.planting import Edit, edited

pytestmark = pytest.mark.slow
_PRIORITIES = "replog.replica.peers.priorities"


class Paced(replog.StateMachine, replog.AppliesInSteps):
    """On the `slow` nodes, the command "slow" takes 20 ms of virtual time."""

    def __init__(self, slow):
        self.is_slow, self.count = HOST.get().name in slow, 0

    def apply(self, entry):
        self.count += 1
        return b"%d" % self.count

    def command_steps(self, entry):
        clock = asyncio.get_running_loop().time
        ends = clock() + 0.02 * (self.is_slow and entry.payload == b"slow")
        while clock() < ends:
            asyncio.get_running_loop().block(0.005)
            yield
        return self.apply(entry)

    def snapshot(self):
        return replog.BytesSnapshot(b"%d" % self.count)

    def restore(self, source):
        self.count = int(source.read())


class Blocking(Paced):
    """The command "slow" blocks the event loop of the `slow` nodes for 0.2 s."""

    def command_steps(self, entry):
        if self.is_slow and entry.payload == b"slow":
            asyncio.get_running_loop().block(0.2)
        return self.apply(entry)
        yield


async def outage(fault, slow=("n1",), kind=Paced):
    """Returns how long a write takes after the leader n2 has left, and how many terms that took."""
    async with VirtualCluster(lambda: kind(slow)) as cluster, cluster.client(timeout=60) as client:
        if (leader := await cluster.leader()) != "n2":
            await cluster.nodes[leader].transfer_leadership("n2")
        await asyncio.sleep(2)
        await client.propose_many([b"slow"] * 500)
        await asyncio.sleep(1)
        began, term = asyncio.get_running_loop().time(), cluster.nodes["n2"].status().term

        if fault == "silence":
            cluster.cut("n2")
        elif fault == "crash":
            cluster.kill("n2")
        else:
            await cluster.nodes["n2"].transfer_leadership("n1" if fault == "transfer to it" else None)

        assert await client.propose(b"quick") == b"501"
        return asyncio.get_running_loop().time() - began, cluster.nodes["n3"].status().term - term


FAULTS = {"silence": (1.5, 1), "crash": (1, 2), "handover": (0.5, 1), "transfer to it": (1, 2)}
"""The limits on the seconds and terms. After a crash, the turns are close and can cross."""


def check(fault):
    (seconds, terms), (seconds_max, terms_max) = run(outage(fault), seed=1), FAULTS[fault]
    assert seconds < seconds_max
    assert terms <= terms_max


@pytest.mark.parametrize("fault", FAULTS)
def test_a_voter_without_a_backlog_takes_over(fault):
    check(fault)


@pytest.mark.parametrize("fault", ["silence", "crash"])
def test_blocking_commands_do_not_delay_the_election(fault):
    assert run(outage(fault, kind=Blocking), seed=1)[0] < 2.5


@pytest.mark.long
def test_commands_that_continue_through_an_election_are_found():
    edit = Edit("replog.replica.peers.backlog", "Backlog.waits_for_election", "return is_silent", "return False")
    with edited(edit):
        assert run(outage("silence", kind=Blocking), seed=1)[0] > 4


@pytest.mark.parametrize("fault", ["silence", "crash"])
def test_if_all_have_a_backlog_one_of_them_stays_leader(fault):
    assert run(outage(fault, slow=("n1", "n3")), seed=1)[1] == 1


@pytest.mark.long
@pytest.mark.parametrize(
    ("edit", "fault"),
    [
        (Edit(_PRIORITIES, "Priorities._tick", "if self.backlog.is_long:", "if False:"), "silence"),
        (Edit(_PRIORITIES, "Priorities.receive", "if has_backlog:", "if False:"), "handover"),
        (
            Edit(_PRIORITIES, "Priorities._tick", "self._leave_backlog_to_another(inputs.ticks)", "pass"),
            "transfer to it",
        ),
    ],
    ids=["the backlog is not announced", "it is not heard", "the winner keeps leading"],
)
def test_the_scenarios_find_a_mutant(edit, fault):
    with edited(edit), pytest.raises(AssertionError):
        check(fault)
