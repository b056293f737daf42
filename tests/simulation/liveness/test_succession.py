"""After a silent leader, the followers campaign in a fixed order. All times are virtual."""

from __future__ import annotations

from statistics import median

import pytest

from replog.testing.shell import run
from tests.simulation.liveness.timed_cores import Links, TimedCores
from tests.simulation.test_failover import now, settled, writer
from tests.support.sweeps import sweep

ALL = ("n1", "n2", "n3", "n4", "n5")
SLOW = Links(round_trips=(0.05, 0.3))


def fail_over(seed, links, voters, first_successor="healthy", unordered=()):
    cores = TimedCores(seed, links, voters=voters, unordered=unordered)
    leader, (first, *_) = cores.settle()
    if first_successor == "down":
        first.crash()
    elif first_successor == "barred":
        first.core.bar_from_leading("a test", is_barred=True)
    elif first_successor == "behind":
        cores.cut.add((leader.node_id, first.node_id))
        leader.propose(["a"])
        cores.flush(leader)
    return cores.fail_over(leader)


@pytest.mark.parametrize(
    ("voters", "first_successor"),
    [(count, state) for count in (3, 5) for state in ("healthy", "behind", "barred")] + [(5, "down")],
)
def test_one_election_follows_the_minimum_timeout(voters, first_successor):
    pauses, terms = zip(*(fail_over(seed, Links(), voters, first_successor) for seed in range(12)), strict=True)

    assert set(terms) == {1}
    assert min(pauses) > 0.9  # the last heartbeat is up to 0.1 s old
    assert max(pauses) < (1.04 if first_successor == "healthy" else 1.14)


@pytest.mark.parametrize("voters", [3, 5])
def test_slow_links_do_not_split_the_vote(voters):
    assert {fail_over(seed, SLOW, voters)[1] for seed in range(20)} == {1}


@pytest.mark.parametrize("unordered", [("n1",), ("n1", "n3")])
def test_nodes_with_only_random_timeouts_take_part(unordered):
    mixed, earlier = (
        [fail_over(seed, Links(), 3, unordered=each)[0] for seed in range(20)] for each in (unordered, ALL)
    )

    assert median(mixed) < median(earlier)
    assert max(mixed) < 2.05


@pytest.mark.long
def test_lossy_links_cause_hardly_more_campaigns_than_with_random_timeouts():
    def campaigns(seed, unordered):
        cores = TimedCores(seed, Links(round_trips=(0.05, 0.3), loss=0.1), unordered=unordered)
        cores.run(300)
        return cores.pre_votes.total()

    ordered, earlier = (sum(campaigns(seed, unordered) for seed in range(6)) for unordered in ((), ALL))

    assert ordered < 1.3 * earlier  # it would be more than twice as many if every follower took its turn


def test_a_follower_that_alone_misses_the_leader_causes_no_election():
    cores = TimedCores(0, Links())
    leader, (first, _) = cores.settle()
    term = cores.term

    cores.cut.add((leader.node_id, first.node_id))
    cores.run(10)

    assert cores.pre_votes[first.node_id] > 1
    assert (cores.leader(), cores.term) == (leader, term)


@pytest.mark.long
@pytest.mark.parametrize("kind", sweep(["native", "embedded", "etcd"]))
@pytest.mark.parametrize("count", [3, 5])
def test_writes_resume_soon_after_the_minimum_timeout(kind, count):
    async def main(seed):
        async with settled(count) as (cluster, leader, followers), writer(kind, cluster, followers[seed % 2]) as write:
            for _ in range(5 + seed * 7):  # thrifty replication leaves the logs unequal
                await write()
            cluster.kill(leader, power=True)
            killed = now()
            await write()
            return now() - killed

    pauses = [run(main(seed), seed=seed) for seed in range(4)]

    assert max(pauses) < 1.12, pauses
