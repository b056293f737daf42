import contextlib
import inspect

import pytest


@contextlib.contextmanager
def deprecated(match):
    """Expect a `DeprecationWarning` that is attributed to the first line of the block."""
    frame = inspect.currentframe().f_back.f_back
    place = (frame.f_code.co_filename, frame.f_lineno + 1)
    with pytest.warns(DeprecationWarning, match=match) as caught:
        yield
    assert {(each.filename, each.lineno) for each in caught} == {place}
