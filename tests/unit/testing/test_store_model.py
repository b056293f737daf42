"""Histories of a multi-version store, made by hand: what is right passes, each fault is found."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from replog.testing.command import main
from replog.testing.histories import HistoryMalformed, Operation, Verdict, check_store
from replog.testing.histories.history import NEVER, dump

A1, A2, A_GONE = ["a", "1", 2, 2, 1, 0], ["a", "2", 3, 2, 2, 0], ["a", None, 4]
B2 = ["b", "2", 3, 3, 1, 0]
MOVE = [["a", "value", "=", "1"]], [["put", "a", "2"], ["put", "b", "2"]], [["scan"]]


def op(kind: str, args: Any, result: Any, start: float, end: float = NEVER) -> Operation:
    outcome: Any = "unknown" if end == NEVER else "ok"
    return Operation(
        client="c", key="g/", kind=kind, args=tuple(args), result=result, start=start, end=end, outcome=outcome
    )


def watch(upto: int, *items: Any, since: int = 2, at: float = 90) -> Operation:
    return op("watch", [since], [upto, [*items]], at, at)


PUT = op("put", ["a", "1"], 2, 0, 1)
MOVED = op("txn", MOVE, [3, True, [None, None]], 2, 3)
SEEN = watch(3, A1, A2, B2)


def is_explained(*history: Operation) -> bool:
    checked = check_store(history)
    assert checked.verdict is not Verdict.UNDECIDED
    return checked.verdict is Verdict.LINEARIZABLE


@pytest.mark.parametrize(
    ("asked", "answer"),
    [
        (["scan"], [3, [A2, B2]]),
        (["get", "b"], [3, [B2]]),
        (["get", "b"], [17, [B2]]),  # somebody has written elsewhere
        (["scan", 2], [3, [A1]]),
        (["get", "b", 2], [3, []]),
    ],
)
def test_a_read_sees_one_revision_of_all_keys(asked: list[Any], answer: list[Any]) -> None:
    seen = replace(SEEN, result=[20, SEEN.result[1]])

    assert is_explained(PUT, MOVED, seen, op("range", [asked], answer, 4, 5))


@pytest.mark.parametrize(
    ("asked", "answer"),
    [
        (["scan"], [3, [A2]]),  # half of a transaction
        (["scan"], [2, [A1]]),  # older than an answer before it
        (["scan"], [2, [A2, B2]]),  # not what there was at that revision
        (["scan", 2], [3, [A2, B2]]),
        (["scan", 3], [3, [A1]]),
    ],
)
def test_a_read_that_no_revision_explains_is_found(asked: list[Any], answer: list[Any]) -> None:
    assert not is_explained(PUT, MOVED, SEEN, op("range", [asked], answer, 4, 5))


@pytest.mark.parametrize(
    "seen",
    [
        [watch(3, A1, A2)],  # loses one event of a transaction
        [watch(3, A2, B2)],
        [watch(3, A1, A1, A2, B2)],
        [watch(3, A2, B2, A1)],
        [watch(2, A1), watch(3, A1, A2, B2, since=3)],
        [watch(3, A1, A2, B2), watch(4, A_GONE, since=4)],  # nobody has deleted it
        [watch(3, A1, A2, B2, at=1.5)],  # before the transaction was asked for
        [SEEN, watch(3, A1, ["a", "3", 3, 2, 2, 0], B2)],
    ],
)
def test_a_watch_that_loses_repeats_mixes_or_invents_events_is_found(seen: list[Operation]) -> None:
    last = op("range", [["scan"]], [seen[-1].result[0], [A2, B2]], 95, 96)

    assert not is_explained(PUT, MOVED, *seen, last)


def test_a_transaction_takes_the_branch_that_its_conditions_choose() -> None:
    late = op("txn", MOVE, [3, False, [[A2, B2]]], 4, 5)

    assert is_explained(PUT, MOVED, SEEN, late)
    assert not is_explained(PUT, MOVED, SEEN, replace(late, result=[3, True, [None, None]]))
    assert not is_explained(PUT, replace(MOVED, result=[3, False, [[A1]]]), SEEN)


def test_a_write_without_an_answer_was_done_if_a_watch_has_seen_it() -> None:
    lost = replace(MOVED, result=None, end=NEVER, outcome="unknown")

    assert is_explained(PUT, lost, SEEN)
    assert is_explained(PUT, lost, watch(3, A1))
    assert not is_explained(PUT, replace(lost, start=95), SEEN)


HELD = ["a", "1", 2, 2, 1, 7]
GRANT = op("grant", [7, 10], 1, 0, 1)
HOLD = op("put", ["a", "1", 7], 2, 2, 3)


@pytest.mark.parametrize(("ends", "is_late"), [(9.9, False), (10.1, True)])
def test_a_lease_ends_with_its_keys_and_never_early(ends: float, is_late: bool) -> None:
    end = watch(3, HELD, ["a", None, 3], at=ends)

    assert is_explained(GRANT, HOLD, end) == is_late


def test_a_lease_ends_also_when_only_a_watch_has_seen_it() -> None:
    granted = op("grant", [7, 2], 1, 0, 1)
    put = op("put", ["a", "1", 7], None, 1)
    seen = [watch(2, ["a", "1", 2, 2, 1, 7], at=1.5), watch(3, ["a", None, 3], since=3, at=5)]

    assert is_explained(granted, put, *seen)


def test_a_renewal_gives_a_lease_its_full_time_again() -> None:
    renewal = op("renew", [7], 10, 5, 6)

    assert is_explained(GRANT, HOLD, renewal, watch(3, HELD, ["a", None, 3], at=15.1))
    assert not is_explained(GRANT, HOLD, renewal, watch(3, HELD, ["a", None, 3], at=14))


@pytest.mark.parametrize(
    "missed",
    [
        op("renew", [7], 0, 5, 6),
        op("put", ["b", "2", 7], "LeaseUnknown", 5, 6),
        op("txn", ([], [["put", "b", "2", 7]], []), "LeaseUnknown", 5, 6),
        op("revoke", [7], "LeaseUnknown", 5, 6),
    ],
)
def test_no_client_is_told_that_a_lease_has_ended_while_it_lives(missed: Operation) -> None:
    assert not is_explained(GRANT, watch(1, since=1), missed)
    assert is_explained(GRANT, watch(1, since=1), replace(missed, start=11, end=12))
    assert is_explained(GRANT, watch(1, since=1), op("revoke", [7], 1, 2, 3), missed)


@pytest.mark.parametrize(
    ("history", "says"),
    [
        ([PUT], "no watch has seen revision 2"),
        ([PUT, MOVED, watch(2, A1)], "no watch has seen revision 3"),
        ([PUT, watch(2, A1), watch(5, since=4)], "no watch has seen the revisions 3 to 3"),
        ([replace(PUT, kind="get"), SEEN], "kind 'get' is not in the store model"),
        ([SEEN, op("put", ["a"], 2, 0, 1)], "does not match the store model"),
        ([replace(SEEN, result=None)], "does not match the store model"),
        ([replace(SEEN, args=())], "does not match the store model"),
        ([watch(2, ["a", None])], "does not match the store model"),
        ([SEEN, replace(MOVED, args=())], "does not match the store model"),
        ([SEEN, replace(MOVED, result=[3])], "does not match the store model"),
    ],
)
def test_a_history_that_cannot_be_checked_is_refused(history: list[Operation], says: str) -> None:
    with pytest.raises(HistoryMalformed, match=says):
        check_store(history)


def test_the_command_checks_such_a_history_in_a_file(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file = tmp_path / "history.jsonl"
    history = [GRANT, HOLD, op("put", ["b", "1", 7], "LeaseUnknown", 12, 13), op("delete", ["a"], 0, 12, 13)]

    file.write_text("".join(dump([*history, watch(3, HELD, ["a", None, 3], at=10.1)])))
    assert main(["check", str(file)]) == 0

    file.write_text("".join(dump([*history, watch(3, HELD, ["a", None, 3], at=9)])))
    assert main(["check", str(file)]) == 1
    assert "model store" in capsys.readouterr().out
