"""Stale reads with a bound on the age of the state."""

from __future__ import annotations

import pytest

from replog.config import NodeConfig
from replog.errors import ReplogError, Unavailable
from replog.node.staleness import bound_age


class Follower:
    """Its state is 3 s old, until a leader confirms a read."""

    config = NodeConfig(node_id="n2", data_dir="unused")

    def __init__(self, refusal: ReplogError | None = None) -> None:
        self.age, self.refusal = 3.0, refusal
        self.asked: list[float | None] = []
        self.reads = self

    def staleness_seconds(self) -> float:
        return self.age

    async def read_barrier(self, *, timeout: float | None = None) -> int:
        self.asked.append(timeout)
        if self.refusal is not None:
            raise self.refusal
        self.age = 0.02
        return 1


async def open_gate() -> None:
    return


async def test_a_state_that_is_new_enough_costs_no_round_trip() -> None:
    follower = Follower()

    await bound_age(follower, 3.0, open_gate)

    assert not follower.asked


async def test_a_state_that_seems_too_old_is_renewed_for_no_longer_than_it_may_be_old() -> None:
    follower = Follower()

    await bound_age(follower, 0.2, open_gate)

    assert follower.asked == [0.2]


async def test_without_a_leader_the_read_is_refused_by_age_and_bound() -> None:
    with pytest.raises(Unavailable, match=r"the state of n2 is 3\.000 s old, the read allows 0\.200 s"):
        await bound_age(Follower(Unavailable("nobody leads")), 0.2, open_gate)
