"""Counting and rate-limited logging of failures in application code."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from replog.statemachine.exceptions import shorten
from replog.system.interrupts import reraise_if_interrupt
from replog.text.escaping import readable
from replog.text.loggers import named_logger
from replog.types import Index

logger = named_logger("replog")

_MINUTE: Final = 60.0
_LINES_A_MINUTE: Final = 10


class Failures:
    """Counts and logs failures of the application's hooks.

    Each hook logs at most `_LINES_A_MINUTE` lines per minute, the first with a traceback.
    """

    def __init__(self, node_id: str, seconds: Callable[[], float], *, logs: bool = True) -> None:
        """`seconds` is a monotonic clock. If `logs` is false, failures are only counted."""
        self.by_hook: dict[str, tuple[int, str]] = {}
        """By hook: the number of failures, and a description of the latest."""
        self._node_id = node_id
        self._logs = logs
        self._seconds = seconds
        self._minutes: dict[str, tuple[float, int]] = {}
        """By hook: the start of its rate limit window, and the lines logged in it."""

    def add(self, what: str, index: Index | None, error: BaseException | str, *, count: int = 1) -> None:
        """`what` failed with `error`, at `index` where there is one."""
        text = error if isinstance(error, str) else f"{type(error).__name__}: {readable(error)}"
        line = f"{what}{f' at index {index}' if index is not None else ''}: {' '.join(text.split())}"
        self.record(what, line, count=count)
        cause = error if isinstance(error, BaseException) else None
        if cause is not None:
            shorten(cause)
        if self._may_log(what):
            lines = self._minutes[what][1]
            more = " (further errors are counted but not logged for a minute)" if lines == _LINES_A_MINUTE else ""
            # Given the exception itself, `logging` would call its `__bool__`.
            trace = (type(cause), cause, cause.__traceback__) if cause is not None and lines == 1 else None
            logger.warning("%s: %s%s", self._node_id, line, more, exc_info=trace)

    def record(self, what: str, description: str, *, count: int = 1) -> None:
        """Count a failure of `what` for the status and the metrics, without logging it."""
        self.by_hook[what] = self.by_hook.get(what, (0, ""))[0] + count, description

    def slow(self, hook: str, where: str, seconds: float) -> None:
        """Log a slow call of `hook`."""
        if self._may_log(f"slow {hook}"):
            logger.warning(
                "%s: %s at %s took %.2f s; the node was blocked meanwhile", self._node_id, hook, where, seconds
            )

    def _may_log(self, what: str) -> bool:
        if not self._logs:
            return False
        now = self._seconds()
        began, lines = self._minutes.get(what, (now, 0))
        if now - began >= _MINUTE:
            began, lines = now, 0
        self._minutes[what] = began, min(lines + 1, _LINES_A_MINUTE + 1)
        return lines < _LINES_A_MINUTE


def guarded(observer: Callable[[Any], None], failures: Failures) -> Callable[[Any], None]:
    """Wrap `observer` so that its exceptions are logged, and do not affect other observers."""

    def observe(observed: Any) -> None:
        try:
            observer(observed)
        except BaseException as error:  # noqa: BLE001 - it must not stop the node
            reraise_if_interrupt(error)
            failures.add("observer", None, error)

    return observe


def wrong_type(hook: str, found: object, expected: str = "bytes") -> str:
    hint = "; is it an `async def`?" if hasattr(found, "__await__") else ""
    return f"{hook} returned {type(found).__name__}, not {expected}{hint}"
