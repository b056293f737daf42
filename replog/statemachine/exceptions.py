"""Makes an exception of a state machine safe to keep and to pass to a caller. Internal."""

from __future__ import annotations

from typing import Final

from replog.errors import QueryFailed
from replog.text.escaping import readable

_TRACEBACK_FRAMES_MAX: Final = 200


def shorten(error: BaseException) -> None:
    """Drop a very long traceback. An exception that is re-raised repeatedly accumulates frames."""
    frame, count = error.__traceback__, 0
    while frame is not None and count < _TRACEBACK_FRAMES_MAX:
        frame, count = frame.tb_next, count + 1
    if frame is not None:
        error.with_traceback(None)  # a frozen dataclass refuses an assignment


def as_exception(error: BaseException) -> Exception:
    """Convert `error` so that a future can carry it.

    `StopIteration`, or a `BaseException` that is not an `Exception`, would kill the caller's task.
    """
    shorten(error)
    if isinstance(error, Exception) and not isinstance(error, StopIteration):
        return error
    failed = QueryFailed(type(error).__name__, readable(error))
    failed.__cause__ = error
    return failed
