"""Quorum arithmetic for commits and votes (paper 5.2, 5.3 and 6).

Joint consensus needs a majority of each half. An empty half agrees to everything, so a simple
membership is a joint one with an empty second half.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from enum import Enum

from replog.types import INDEX_MAX, Index, NodeId


class VoteResult(Enum):
    WON = "won"
    PENDING = "pending"
    LOST = "lost"


def majority_index(values: Sequence[Index]) -> Index:
    """The largest number that a majority of `values` has reached; INDEX_MAX when there are none.

    ::

        sorted  3 5 8 9      a majority of 4 is 3, so the third largest: 5
                  ^
    """
    count = len(values)
    if count == 3:  # the common case: the median, without sorting
        a, b, c = values
        if a > b:
            a, b = b, a
        if c < a:
            return a
        if c > b:
            return b
        return c
    if count == 0:
        return INDEX_MAX
    return sorted(values)[(count - 1) // 2]


def failures_tolerated(up: Collection[NodeId], voters: Collection[NodeId], outgoing: Collection[NodeId] = ()) -> int:
    """How many of the voters that are `up` may fail, in the worst case, with a quorum left."""
    spare = [sum(node in up for node in half) - (len(half) // 2 + 1) for half in (voters, outgoing) if half]
    return max(0, min(spare, default=0))


def committed_index(
    match: Mapping[NodeId, Index], voters: Collection[NodeId], outgoing: Collection[NodeId] = ()
) -> Index:
    """The largest index that a majority of `voters` and a majority of `outgoing` hold.

    A node that is not in `match` holds nothing.
    """
    return min(
        majority_index([match.get(voter, 0) for voter in voters]),
        majority_index([match.get(voter, 0) for voter in outgoing]),
    )


def majority_result(votes: Mapping[NodeId, bool], voters: Collection[NodeId]) -> VoteResult:
    """Whether a majority of `voters` has granted its vote, or still can."""
    if not voters:
        return VoteResult.WON
    needed = len(voters) // 2 + 1
    yes = sum(1 for voter in voters if votes.get(voter) is True)
    missing = sum(1 for voter in voters if voter not in votes)
    if yes >= needed:
        return VoteResult.WON
    if yes + missing >= needed:
        return VoteResult.PENDING
    return VoteResult.LOST


def vote_result(
    votes: Mapping[NodeId, bool], voters: Collection[NodeId], outgoing: Collection[NodeId] = ()
) -> VoteResult:
    """Won if both halves are won, lost as soon as one of them is lost.

    Only votes of voters count.
    """
    first, second = majority_result(votes, voters), majority_result(votes, outgoing)
    if VoteResult.LOST in (first, second):
        return VoteResult.LOST
    if VoteResult.PENDING in (first, second):
        return VoteResult.PENDING
    return VoteResult.WON
