"""Where the client looks for the leader."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from replog.client.leader_tracker import SKIP_SECONDS, LeaderTracker


class Clock:
    def __init__(self) -> None:
        self.seconds = 0.0

    def __call__(self) -> float:
        return self.seconds


def tracker_of(*addresses: str) -> tuple[LeaderTracker, Clock]:
    clock = Clock()
    return LeaderTracker(addresses, clock), clock


def test_it_begins_at_the_first_address() -> None:
    assert tracker_of("a:1", "b:1")[0].current == "a:1"


def test_without_a_hint_it_goes_round() -> None:
    tracker, _ = tracker_of("a:1", "b:1", "c:1")
    seen = []
    for _ in range(4):
        seen.append(tracker.current)
        assert not tracker.hinted(None, None, by=tracker.current)

    assert seen == ["a:1", "b:1", "c:1", "a:1"]


def test_a_hint_is_followed() -> None:
    tracker, _ = tracker_of("a:1", "b:1")

    assert tracker.hinted("x", "x:9", by="a:1")
    assert tracker.current == "x:9"


def test_a_configured_address_where_the_leader_was_met_goes_before_its_advertised_one() -> None:
    tracker, _ = tracker_of("a:1", "b:1")
    tracker.met("node-b", "b:1")
    tracker.met("node-b", "internal:1")

    assert tracker.hinted("node-b", "internal:1", by="a:1")
    assert tracker.current == "b:1"


def test_an_address_belongs_to_the_node_that_answered_there_last() -> None:
    tracker, _ = tracker_of("a:1", "b:1")
    tracker.met("node-b", "b:1")
    tracker.met("node-c", "b:1")

    assert tracker.hinted("node-b", "new:1", by="a:1")
    assert tracker.current == "new:1"


def test_a_hint_to_where_nothing_answers_is_followed_again_after_a_while() -> None:
    tracker, clock = tracker_of("a:1", "b:1")
    tracker.hinted("x", "x:9", by="a:1")
    tracker.failed("x:9")

    assert tracker.current == "a:1"
    assert not tracker.hinted("x", "x:9", by="a:1")
    assert tracker.current == "b:1"
    clock.seconds += SKIP_SECONDS
    assert tracker.hinted("x", "x:9", by="b:1")


def test_a_node_that_hints_at_itself_is_left() -> None:
    tracker, _ = tracker_of("a:1", "b:1")

    assert not tracker.hinted("node-a", "a:1", by="a:1")
    assert tracker.current == "b:1"


def test_an_old_failure_does_not_turn_it_away_from_a_new_address() -> None:
    tracker, _ = tracker_of("a:1", "b:1")
    tracker.hinted("node-b", "b:1", by="a:1")
    tracker.move_on_from("a:1")

    assert tracker.current == "b:1"


def test_one_address_alone_is_kept() -> None:
    tracker, _ = tracker_of("a:1")
    tracker.failed("a:1")

    assert tracker.current == "a:1"


def test_addresses_that_failed_are_passed_over_while_others_are_left() -> None:
    tracker, clock = tracker_of("a:1", "b:1", "c:1")
    tracker.failed("b:1")
    tracker.move_on_from("a:1")
    assert tracker.current == "c:1"
    tracker.move_on_from("c:1")
    assert tracker.current == "a:1"

    clock.seconds += SKIP_SECONDS
    tracker.move_on_from("a:1")
    assert tracker.current == "b:1"


def test_members_it_was_told_of_are_tried_when_all_else_fails() -> None:
    tracker, _ = tracker_of("a:1", "b:1")
    tracker.learned(["", "c:1"])
    tracker.move_on_from("a:1")
    assert tracker.current == "b:1"
    tracker.failed("b:1")
    tracker.failed("a:1")

    assert tracker.current == "c:1"


@pytest.mark.long
@pytest.mark.parametrize("told", [[], ["told:1"]])
@settings(deadline=None)
@given(
    steps=st.lists(
        st.tuples(st.sampled_from(["failed", "turn", "none", "hint", "met", "later"]), st.integers(0, 3)), max_size=60
    )
)
def test_every_configured_address_is_tried_again_whatever_happened(
    told: list[str], steps: list[tuple[str, int]]
) -> None:
    addresses = ["a:1", "b:1", "c:1"]
    tracker, clock = tracker_of(*addresses)
    tracker.learned(told)
    for step, number in steps:
        match step:
            case "failed":
                tracker.failed(tracker.current)
            case "turn":
                tracker.move_on_from(tracker.current)
            case "none":
                tracker.hinted(None, None, by=tracker.current)
            case "met":
                tracker.met(f"node-{number}", tracker.current)
            case "later":
                clock.seconds += number / 2
            case _:
                tracker.hinted(f"node-{number}", f"hint-{number}:1", by=tracker.current)

    seen = set()
    for _ in range(12):
        seen.add(tracker.current)
        tracker.failed(tracker.current)
    assert seen.issuperset(addresses)
