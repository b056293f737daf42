"""The store's client names two common mistakes."""

import warnings

import pytest

from replog.kv import KeyValueLock
from replog.kv.commands.results import CasResult


def test_taking_a_failed_swap_for_true_is_logged_once_for_each_line(caplog):
    assert CasResult(swapped=True, revision=2)
    with warnings.catch_warnings(action="error"):
        assert all(bool(CasResult(swapped=False, revision=each)) for each in range(3))
        assert CasResult(swapped=False, revision=2)

    assert [each.startswith(__file__) and "test `.swapped`" in each for each in caplog.messages] == [True, True]


def test_the_name_of_a_lock_is_bytes():
    with pytest.raises(TypeError, match="bytes"):
        KeyValueLock(None, "report")
