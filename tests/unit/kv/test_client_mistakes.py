"""The store's client names two common mistakes."""

import pytest

from replog.kv import KeyValueLock
from replog.kv.commands import Answer, Decided, Deleted, Found, Leased
from replog.kv.commands.results import CasResult


@pytest.mark.parametrize(
    ("failed", "succeeded"),
    [
        (CasResult(swapped=False, revision=2), CasResult(swapped=True, revision=2)),
        (Decided(succeeded=False, results=[]), Decided(succeeded=True, results=[])),
        (Found([], 0), Found([], 1)),
        (Deleted(0), Deleted(1)),
        (Leased(7, 0), Leased(7, 10)),
    ],
)
def test_a_result_and_its_answer_are_true_only_after_a_success(failed, succeeded):
    assert [*map(bool, (failed, Answer(1, failed), succeeded, Answer(1, succeeded)))] == [False, False, True, True]


def test_the_name_of_a_lock_is_bytes():
    with pytest.raises(TypeError, match="bytes"):
        KeyValueLock(None, "report")
