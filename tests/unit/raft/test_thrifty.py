"""A busy leader asks the quickest majority at once, and the others with the next tick."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from replog.raft import AppendEntries, Heartbeat, HeartbeatReply, RaftCore, ReadIndexRequest
from replog.raft.rules.thrifty import SMALL_BYTES_MAX
from replog.types import Role
from tests.machinery.cores.cluster import members
from tests.unit.raft.support import (
    TIMEOUT,
    accept,
    answer,
    drain,
    heartbeat,
    leader,
    make,
    one,
    only,
    pre_vote_request,
    tick,
)

TO_ALL = 6


def a_leader(voters: str = "123", learners: str = "", *, spares: bool = True) -> RaftCore:
    core = make(
        membership=members(voters, learners),
        thrifty_after_requests=TO_ALL if spares else 0,
        announce_commit_immediately=False,
        heartbeat_ticks=5,
    )
    tick(leader(core, commit=True))
    drain(core)
    return core


def write(core: RaftCore, order: str = "2345") -> str:
    """Who gets the next command. They answer in `order`."""
    core.propose(count=1, size_bytes=10, frames="frames")
    asked = "".join(message.target for message in only(AppendEntries, drain(core)))
    for node in sorted(asked, key=order.index):
        core.receive(accept(core, node, core.last_index))
    assert core.committed_index == core.last_index
    return asked


def read(core: RaftCore, order: str = "2345") -> str:
    """The same for a read."""
    core.read_index(1)
    beats = only(Heartbeat, drain(core))
    for beat in sorted(beats, key=lambda beat: order.index(beat.target)):
        core.receive(answer(beat))
    assert [each.index for each in core.ready().reads] == [core.committed_index]
    return "".join(beat.target for beat in beats)


Ask = Callable[..., str]
both = pytest.mark.parametrize("ask", [write, read])


def busy(core: RaftCore, ask: Ask) -> RaftCore:
    for _ in range(2 * TO_ALL):
        ask(core)
    return core


@both
def test_the_first_requests_go_to_all_and_the_next_ones_to_the_quickest(ask: Ask) -> None:
    core = a_leader("12345")

    assert [ask(core, "5324") for _ in range(TO_ALL + 2)] == ["2345"] * TO_ALL + ["35"] * 2


@both
def test_each_tick_chooses_anew(ask: Ask) -> None:
    core = busy(a_leader(), ask)

    tick(core)
    drain(core)

    assert [ask(core, "32") for _ in range(3)] == ["23", "23", "3"]


@both
def test_it_can_be_switched_off(ask: Ask) -> None:
    assert ask(busy(a_leader(spares=False), ask)) == "23"


def test_learners_are_never_spared() -> None:
    assert write(busy(a_leader("123", "4"), write)) == "24"


@pytest.mark.parametrize(
    "event",
    [
        pytest.param(tick, id="a tick"),
        pytest.param(
            lambda core: core.receive(ReadIndexRequest(source="3", target="1", term=1, context=1)), id="one reads there"
        ),
        pytest.param(lambda core: core.peer_lost("2"), id="the other one is lost"),
        pytest.param(lambda core: core.transfer_leadership("3"), id="it is to lead"),
        pytest.param(lambda core: core.propose(count=1, size_bytes=SMALL_BYTES_MAX + 1, frames="f"), id="much comes"),
        pytest.param(lambda core: core.receive(replace(accept(core, "3", 1), wants_commit=True)), id="one waits there"),
    ],
)
def test_who_was_spared_gets_all_in_one_append(event: Callable[[RaftCore], object]) -> None:
    core = busy(a_leader(), write)

    event(core)

    entries = one(AppendEntries, [message for message in drain(core) if message.target == "3"]).entries
    assert entries is not None
    assert (entries.first_index, entries.last_index) == (TO_ALL + 2, core.last_index)


def test_a_read_whose_follower_is_silent_is_confirmed_by_another_one_after_a_tick() -> None:
    core = busy(a_leader(), read)
    assert one(Heartbeat, core.read_next(7) or ()).target == "2"
    assert not core.has_ready()

    tick(core)
    core.receive(answer(only(Heartbeat, drain(core))[1]))

    assert [each.context for each in core.ready().reads] == [7]


def test_the_short_way_confirms_a_read_by_a_majority_of_its_own_round_and_term() -> None:
    core = busy(a_leader("12345"), read)
    first, second = map(answer, only(Heartbeat, core.read_next(7) or ()))

    assert core.confirm_reads(first) == []
    assert not core.confirm_reads(first)
    assert core.confirm_reads(replace(second, round=second.round - 1)) is None
    assert core.confirm_reads(replace(second, term=second.term + 1)) is None
    assert [each.context for each in core.confirm_reads(second) or ()] == [7]


def test_a_deposed_leader_begins_no_read_the_short_way() -> None:
    core = busy(a_leader(), read)

    core.receive(heartbeat("3", "1", core.term + 1))
    drain(core)

    assert core.read_next(7) is None


def test_the_short_way_answers_only_the_leader_of_a_term_that_is_durable() -> None:
    core = make(log=[1])
    beat = heartbeat("2", "1", 2)
    core.receive(beat)
    assert core.answer_heartbeat(beat) is None
    drain(core)

    assert isinstance(core.answer_heartbeat(beat), HeartbeatReply)
    for other in (replace(beat, term=1), replace(beat, source="3"), replace(beat, committed_index=1)):
        assert core.answer_heartbeat(other) is None


def test_who_must_refuse_a_follower_that_is_behind_campaigns_soon_itself() -> None:
    core = make(log=[1, 1], timeout=2 * TIMEOUT, thrifty_after_requests=TO_ALL)
    tick(core, TIMEOUT)

    core.receive(pre_vote_request("3", "1", 2, (1, 1)))
    tick(core, 2)

    assert core.role is Role.PRE_CANDIDATE


def test_nobody_is_hurried_into_a_campaign_while_a_lease_may_count_on_it() -> None:
    """A node that is one term behind proposes our own term, and so passes leader stickiness."""
    core = make(log=[1, 2], thrifty_after_requests=TO_ALL, quiet_after_start=True)

    core.receive(pre_vote_request("3", "1", 2, (1, 1)))
    tick(core, TIMEOUT - 1)

    assert core.role is Role.FOLLOWER
