"""The verdict on one part, row by row."""

from dataclasses import replace

import pytest

from replog.replica.audit.comparison import POINTS_KEPT, Comparison, Disputes, PartVerdict
from replog.replica.messages import Doubt, Point

VOTERS = frozenset("abc")


def verdict(**reported):
    """Each node's value, or its value and the index from which it is late."""
    comparison = Comparison()
    for node, each in reported.items():
        value, late_from = each if isinstance(each, tuple) else (each, 0)
        comparison.add(node, Point(9, {"part": value}, late_from))
    (found,) = comparison.verdicts(9, ["part"], VOTERS)
    return "".join(found.right), "".join(found.wrong), found.has_majority


@pytest.mark.parametrize(
    ("reported", "expected"),
    [
        ({"a": 1, "b": 1, "c": 1}, ("abc", "", True)),
        ({"a": 1, "b": 2, "c": 1}, ("ac", "b", True)),
        ({"a": 1, "b": 2, "c": 3}, ("", "abc", False)),
        ({"a": 1, "b": 2}, ("", "ab", False)),
        ({"a": 1, "b": 2, "x": 2, "y": 2}, ("", "abxy", False)),
        ({"a": 1, "b": 1, "x": 2}, ("ab", "x", True)),
        ({"a": 1, "b": (2, 5), "c": (2, 5)}, ("a", "bc", False)),
        ({"a": (1, 6), "b": (2, 5), "c": (2, 5)}, ("a", "bc", False)),
        ({"a": (1, 5), "b": (2, 5), "c": (2, 5)}, ("bc", "a", True)),
        ({"a": 1, "b": 2, "c": (2, 5)}, ("bc", "a", True)),
    ],
    ids=[
        "all agree",
        "a minority",
        "all differ",
        "one is silent",
        "learners have no vote",
        "a learner differs",
        "a late majority",
        "a later majority",
        "all are equally late",
        "a late node breaks a tie",
    ],
)
def test_who_is_right(reported, expected):
    assert verdict(**reported) == expected


def test_votes_from_before_a_change_without_an_entry_do_not_count():
    comparison = Comparison()
    for node, value in (("a", 1), ("b", 1), ("c", 1), ("a", 2)):
        comparison.add(node, Point(9, {"part": value, "other": 0}))
    changed, other = comparison.verdicts(9, ["part", "other"], VOTERS)
    assert (changed.right, changed.wrong, changed.has_majority) == (("a",), (), False)
    assert other.has_majority


def test_a_point_with_a_digest_outlives_the_frequent_ones_without():
    comparison = Comparison()
    comparison.add("a", Point(1, {"part": 1}, is_digest=True))
    for index in range(2, 10 * POINTS_KEPT):
        comparison.add("a", Point(index, {"results": 1}))
    assert sum(bool(comparison.at(index)) for index in range(10 * POINTS_KEPT)) == POINTS_KEPT
    assert comparison.at(1)


@pytest.mark.parametrize(
    ("points", "expected"),
    [
        ([(1, 0, Doubt.NONE), (2, 0, Doubt.NONE), (2, 0, Doubt.COPY)], ((), False)),
        ([(1, 0, Doubt.NONE), (1, 0, Doubt.NONE), (2, 0, Doubt.COPY)], (("a", "b"), True)),
        ([(1, 0, Doubt.COPY), (2, 5, Doubt.NONE), (2, 0, Doubt.OUTVOTED)], (("a",), False)),
    ],
    ids=["a copy makes no majority", "a copy is outvoted", "a copy outranks a late and an outvoted node"],
)
def test_a_state_in_doubt_has_no_vote(points, expected):
    comparison = Comparison()
    for node, (value, late_from, doubt) in zip("abc", points, strict=True):
        comparison.add(node, Point(9, {"part": value}, late_from, doubt=doubt))

    (found,) = comparison.verdicts(9, ["part"], VOTERS)

    assert (found.right, found.has_majority) == expected


def test_a_dispute_names_its_command_although_digests_have_taken_over():
    disputes, command = Disputes(10), "the changes after 8 by Shop.order"
    disputed = PartVerdict(index=9, part=command, right=(), wrong=("a", "b", "c"), has_majority=False)
    disputes.note(disputed, 0, is_complete=False)
    disputes.note(replace(disputed, index=10, part="Shop.orders"), 0, is_complete=True)
    disputes.end_changes(10)

    assert (disputes.tick(1).part, disputes.cause) == ("Shop.orders", command)


def test_a_dispute_ends_when_its_parties_agree_even_without_a_majority():
    disputes, disputed = Disputes(10), PartVerdict(index=9, part="part", right=(), wrong=("a", "b"), has_majority=False)
    disputes.note(disputed, 0, is_complete=True)
    disputes.note(replace(disputed, right=("a",), wrong=()), 1, is_complete=True)
    assert disputes.tick(1) is not None

    disputes.note(replace(disputed, right=("a", "b"), wrong=()), 2, is_complete=True)
    disputes.tick(2)

    assert disputes.since is None
