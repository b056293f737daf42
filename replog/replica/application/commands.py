"""`Commands`: applies commands within a time budget, and turns every failure into a result."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from replog.errors import (
    ApplicationOutdated,
    IncompatibleSchema,
    LocalFailure,
)
from replog.replica.application.code_change import CodeChange
from replog.replica.application.context import ApplicationContext
from replog.replica.application.failures import wrong_type
from replog.replica.effects import Result
from replog.statemachine import (
    AppliesInSteps,
    CommandError,
    StateMachine,
)
from replog.statemachine.batches import apply_each
from replog.statemachine.hooks import forwarded_hook
from replog.system.interrupts import reraise_if_interrupt
from replog.types import Declined, Index, Term, Time

APPLY_BATCH_MAX: Final = 512
"""The maximum batch for one `apply_batch`, which blocks the node and cannot be preempted."""
_TURN_SECONDS: Final = 0.005
"""The time budget for applying in one turn, which keeps heartbeats on time."""
_CALL_SECONDS: Final = 0.02
"""The target duration of one call. Batches are sized to it from recent timings."""
_FULL_BATCH_SECONDS: Final = _CALL_SECONDS / APPLY_BATCH_MAX
"""Commands that take at most this long each allow the largest batch."""
_SLOW_SECONDS: Final = 0.25
"""Slower calls are logged."""
_ONLY_BYTES: Final = {bytes}


class Commands:
    def __init__(self, application: ApplicationContext, code: CodeChange) -> None:
        self.batch_size = APPLY_BATCH_MAX
        """The batch size for the next `apply`."""
        self.replay_seconds = 0.0
        """The time spent on commands since the last snapshot, which a restart would spend again."""
        self.paused_seconds = 0.0
        """The time spent so far on a command that continues in a later turn."""
        self._application = application
        self._machine = machine = application.state_machine
        self._stepping = machine if isinstance(machine, AppliesInSteps) else None
        self._code = code
        self._failures = application.failures
        self._now = application.now
        self._turn_ends = 0.0

    def snapshot_began(self) -> None:
        self.replay_seconds = 0.0

    def state_replaced(self) -> None:
        self.replay_seconds = self.paused_seconds = 0.0

    def begin_turn(self) -> None:
        """Start a new time budget for applying."""
        self._turn_ends = self._now() + _TURN_SECONDS

    @property
    def turn_seconds(self) -> float:
        """The time since `begin_turn`."""
        return self._now() - self._turn_ends + _TURN_SECONDS

    @property
    def is_turn_over(self) -> bool:
        return self._now() > self._turn_ends

    def apply(
        self, first: Index, term: Term, time: Time, payloads: list[bytes], may_pause: bool = True
    ) -> tuple[list[Result], bool]:
        """Apply the commands from the index `first` on.

        Returns the results, which cover only a prefix if the time budget runs out, and whether they
        are all bytes. With `may_pause` there may be none: a long command takes several turns.
        """
        if self._code.is_unmigrated:
            declined = self._code.declined_entries()
            if first in declined:
                return [self._code.decline(first)], False
            if first < declined.start:
                payloads = payloads[: declined.start - first]
        machine, count = self._machine, len(payloads)
        began = self._now()
        results: Any
        stepping = self._stepping if may_pause else None
        if stepping is None and type(machine).apply_batch is StateMachine.apply_batch:
            results = apply_each(machine.apply, first, term, time, payloads, seconds=self._now, until=self._turn_ends)
            count = len(results)
        else:
            try:
                if stepping is not None:
                    results = stepping.apply_in_steps(first, term, time, payloads[:], lambda: self.is_turn_over)
                    if type(results) in (list, tuple) and (done := len(results)) < count and not (count := done):
                        self.paused_seconds += self._now() - began
                        return [], True
                else:
                    results = machine.apply_batch(first, term, time, payloads[:])  # it may modify its list
            except IncompatibleSchema:
                objects = self._application.versioned
                results = list(objects._replog_results_before_refusal) if objects is not None else []
                if not (count := len(results)):  # otherwise the next batch begins with the refused command
                    raise
            except (ApplicationOutdated, LocalFailure):
                raise  # the errors that stop the node
            except BaseException as error:  # noqa: BLE001 - any exception is the command's result
                reraise_if_interrupt(error)
                results = self._apply_singly(first, term, time, payloads, error)
        are_bytes = type(results) is list and len(results) == count and set(map(type, results)) == _ONLY_BYTES
        if not are_bytes:
            results = self._checked(first, results, count)
        self._measure(first, count, self._now() - began)
        return results, are_bytes

    def apply_format_1(self, first: Index, term: Term, time: Time, payloads: list[bytes]) -> tuple[list[Result], bool]:
        """As `apply`, for commands that were proposed under data format 1.

        They are ordinary commands, except to the key-value store, whose encoding has changed.
        """
        apply = forwarded_hook(self._machine, "_apply_format_1")
        if apply is None:
            return self.apply(first, term, time, payloads, may_pause=False)
        results = self._checked(first, apply(first, payloads[:]), len(payloads))
        # A subscriber to the log would decode them as commands of today: its history begins later.
        self._application.sessions.forget_effects(first + len(results) - 1)
        return results, set(map(type, results)) == _ONLY_BYTES

    def _apply_singly(
        self, first: Index, term: Term, time: Time, payloads: Sequence[bytes], error: BaseException
    ) -> list[Result]:
        """After `apply_batch` raised, retry each command alone to find those that fail.

        Batch boundaries differ between nodes, so results must not depend on them. This is correct
        if `apply_batch` raises before changing anything, as its contract requires.
        """
        if len(payloads) == 1:
            return [CommandError.of(error)]
        self._failures.add("apply_batch", first, error)
        results: list[Result] = []
        for index, payload in enumerate(payloads, first):
            results += self.apply(index, term, time, [payload], may_pause=False)[0]
        return results

    def _checked(self, first: Index, results: Any, count: int) -> list[Result]:
        """Validate the results, converting and logging anything other than bytes as an error."""
        if type(results) not in (list, tuple) or len(results) != count:
            found = f"{len(results)} results" if type(results) in (list, tuple) else type(results).__name__
            text = f"apply_batch returned {found} for {count} command{'s' if count > 1 else ''}"
            self._failures.add("apply_batch", first, text, count=count)
            return [CommandError("TypeError", text) for _ in range(count)]
        return [
            result if type(result) is bytes else self._result(index, result)
            for index, result in enumerate(results, first)
        ]

    def _result(self, index: Index, result: Any) -> Result:
        """What `apply` returned in place of bytes, as bytes or as an error."""
        if issubclass(type(result), CommandError) and isinstance(result.cause, LocalFailure):
            raise result.cause
        try:
            if isinstance(result, CommandError):
                if not isinstance(result, Declined):
                    cause = result.cause if result.cause is not None else f"{result.kind}: {result.message}"
                    self._failures.add("apply", index, cause)
                # Drop the cause, which keeps the call's frames alive.
                return CommandError(result.kind, result.message)
            if isinstance(result, (bytes, bytearray, memoryview)):
                return bytes(memoryview(result))
            text = wrong_type("apply", result)
        except BaseException as error:  # noqa: BLE001 - inspecting the result may run application code
            reraise_if_interrupt(error)
            text = f"apply returned {type(result).__name__}, which cannot be read: {type(error).__name__}"
        self._failures.add("apply", index, text)
        return CommandError("TypeError", text)

    def _measure(self, first: Index, count: int, seconds: float) -> None:
        self.replay_seconds += seconds + self.paused_seconds
        self.paused_seconds = 0.0
        if seconds >= _SLOW_SECONDS:
            self._failures.slow(
                "apply", f"index {first}" if count == 1 else f"the {count} commands from index {first} on", seconds
            )
        if seconds > count * _FULL_BATCH_SECONDS or self.batch_size < APPLY_BATCH_MAX:
            fitting = int(count * _CALL_SECONDS / seconds) if seconds > 0 else APPLY_BATCH_MAX
            self.batch_size = max(1, min(fitting, 2 * self.batch_size, APPLY_BATCH_MAX))
