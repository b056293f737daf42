"""The store's client names two common mistakes."""

import pytest

from replog.kv import KeyValueLock
from replog.kv.commands.results import CasResult


def test_taking_a_failed_swap_for_true_gives_a_warning():
    assert CasResult(swapped=True, revision=2)
    with pytest.warns(RuntimeWarning, match="swapped"):
        assert CasResult(swapped=False, revision=2)


def test_the_name_of_a_lock_is_bytes():
    with pytest.raises(TypeError, match="bytes"):
        KeyValueLock(None, "report")
