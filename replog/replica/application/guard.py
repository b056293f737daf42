"""`HookGuard`: calls a method of the state machine, and contains its failure."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from replog.errors import LocalFailure, ReplogError, StateCorrupt, StateMachineFailed
from replog.replica.application.failures import Failures
from replog.system.interrupts import reraise_if_interrupt
from replog.text.escaping import readable
from replog.types import Index

_CHANGE_STATE: Final = frozenset({"advance", "wall_clock_set", "begin_term", "set_cluster_version", "after_recovery"})
"""The hooks that apply a log entry, so that the node cannot continue after a `LocalFailure`."""
_STOP_NODE: Final = _CHANGE_STATE | {"open", "checkpoint", "needs_checkpoint"}
"""This adds the hooks of a `DiskStateMachine`, whose durable state is in doubt after one."""


class HookGuard:
    def __init__(self, failures: Failures) -> None:
        self._failures = failures

    def call(self, hook: str, index: Index | None, call: Callable[[], Any], *, reads_or_writes: bool = False) -> Any:
        """Call a hook, and wrap any exception in `StateMachineFailed`.

        With `reads_or_writes`, errors from the snapshot file that it was given propagate unchanged.
        """
        try:
            return call()
        except BaseException as error:
            reraise_if_interrupt(error)
            if isinstance(error, LocalFailure) and hook in _STOP_NODE:
                raise
            if isinstance(error, StateCorrupt) and hook == "snapshot":
                raise
            if reads_or_writes and isinstance(error, (ReplogError, OSError)) and _comes_from_replog(error):
                raise
            raise self.failed(hook, index, error) from error

    def attempt(self, hook: str, index: Index | None, call: Callable[[], Any], default: object = None) -> Any:
        """As `call`, but a failure is only logged. In a log entry it is the same on every node."""
        try:
            return self.call(hook, index, call)
        except StateMachineFailed:
            return default

    def failed(self, hook: str, index: Index | None, error: BaseException | str) -> StateMachineFailed:
        """Log a failure of `hook`, and return the error to raise."""
        self._failures.add(hook, index, error)
        return StateMachineFailed(
            hook, index, error if isinstance(error, str) else f"{type(error).__name__}: {readable(error)}"
        )


def _comes_from_replog(error: BaseException) -> bool:
    """Whether the error was raised in replog code that the application called."""
    frame = error.__traceback__
    while frame is not None and frame.tb_next is not None:
        frame = frame.tb_next
    return frame is not None and str(frame.tb_frame.f_globals.get("__name__", "")).startswith("replog.")
