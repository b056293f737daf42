"""Message faults occur at their rates, and the seed decides which messages they hit."""

from __future__ import annotations

from random import Random

from replog.raft.messages import Heartbeat
from replog.replica.messages import Message
from replog.testing.shell import VirtualLoop
from replog.testing.simulator.clock import SECOND, VirtualClock
from replog.testing.simulator.coverage import Coverage
from replog.testing.simulator.messages import MessageFaults
from replog.testing.simulator.profiles import FaultProfile


class Bench:
    def __init__(self, seed: int = 1) -> None:
        self.clock = VirtualClock(VirtualLoop())
        self.arrived: list[tuple[str, str, int]] = []
        self.coverage = Coverage()
        self.messages = MessageFaults(self.clock, Random(seed), self.coverage, self._deliver)

    def _deliver(self, message: Message) -> None:
        self.arrived.append((message.source, message.target, message.term))

    def send(self, source: str, target: str, count: int = 1) -> None:
        for term in range(count):
            message = Heartbeat(source=source, target=target, term=term, committed_index=0)
            if self.messages.passes(message):
                self._deliver(message)
        self.clock.run_until(self.clock.now_us + 10 * SECOND)


def test_a_link_without_faults_keeps_its_order() -> None:
    bench = Bench()

    bench.send("a", "b", 200)

    assert [term for _, _, term in bench.arrived] == list(range(200))


def test_a_link_that_drops_drops_about_its_share() -> None:
    bench = Bench()
    bench.messages.rates = FaultProfile(drop=0.3)

    bench.send("a", "b", 1000)

    assert 600 < len(bench.arrived) < 800
    assert bench.coverage.counts["messages dropped"] == 1000 - len(bench.arrived)


def test_a_link_duplicates_reorders_and_replays() -> None:
    bench = Bench()
    bench.messages.rates = FaultProfile(duplicate=0.2, reorder=0.2, replay=0.1)

    bench.send("a", "b", 500)

    terms = [term for _, _, term in bench.arrived]
    assert len(terms) > 550
    assert terms != sorted(terms)
    assert set(terms) == set(range(500))
    assert bench.coverage.counts["messages replayed"] > 0


def test_an_isolated_node_neither_sends_nor_receives() -> None:
    bench = Bench()
    bench.messages.isolated.add("a")

    for source, target in ("ab", "ba", "bc"):
        bench.send(source, target)

    assert bench.arrived == [("b", "c", 0)]


def test_a_partition_may_be_one_way_and_leave_a_bridge() -> None:
    network = VirtualLoop().network
    network.link("a", "c")

    network.part(["a"], ["b"], one_way=True)
    assert network.cuts() == [("a", "b")]
    network.part(["a"], ["b"])
    assert network.cuts() == [("a", "b"), ("b", "a")]


def test_the_same_seed_gives_the_same_run() -> None:
    def run(seed: int) -> list[tuple[str, str, int]]:
        bench = Bench(seed)
        bench.messages.rates = FaultProfile(drop=0.2, duplicate=0.2, reorder=0.3, replay=0.2)
        bench.send("a", "b", 100)
        return bench.arrived

    assert run(3) == run(3)
    assert run(3) != run(4)


def test_events_at_one_time_happen_in_the_order_they_were_scheduled() -> None:
    clock, seen = VirtualClock(VirtualLoop()), list[int]()
    for number in range(5):
        clock.after(10, seen.append, number)
    clock.after(5, seen.append, 99)

    clock.run_until(10)

    assert seen == [99, 0, 1, 2, 3, 4]
    assert clock.events == 7, "with the callback that stops the loop"
