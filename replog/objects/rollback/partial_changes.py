"""Reports a command that raises after a change which no rollback takes back.

That happens with `undo=False`, and when a command of another object catches the exception. Neither
has the previous state at hand, so a *watched* call begins with an `Imprint`. Only a bounded number
of calls is watched. The counts differ between nodes, so they must never affect an outcome.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any, Final

from replog.objects.replicated import Replicated
from replog.objects.rollback.imprint import Imprint
from replog.text.loggers import named_logger

_WATCHED_CALLS: Final = 100
_RENEWALS_MAX: Final = 10
"""How often a failure of a command that is no longer watched has its next calls watched."""
_VALUES_MAX: Final = 1_000

logger = named_logger("replog")


class PartialChanges:
    """Watches the commands of one object. It knows them by their names within the class."""

    def __init__(self, name: str, instance: Replicated, commands: Iterable[str]) -> None:
        self.calls_left = dict.fromkeys(commands, _WATCHED_CALLS)
        """The commands that are watched now. Each count is positive."""
        self.failed = ""
        """A command that has raised after a change since the running step first used the object."""
        self.running: list[Imprint] | None = None
        """During a watched call with `undo=False`: the states of the objects that it has used."""
        self._name, self._instance = name, instance
        self._renewals = Counter(dict.fromkeys(self.calls_left, _RENEWALS_MAX))
        self._reported: set[tuple[str, str]] = set()

    def imprints(self) -> list[Imprint]:
        """Record the state. The list is empty if that fails, which must not fail the command."""
        with suppress(Exception):
            return [Imprint(vars(self._instance), _VALUES_MAX, ())]
        return []

    def begin(self, command: str) -> list[Imprint]:
        """Count a call of a watched command, and record the state before it."""
        if (left := self.calls_left.pop(command, 0) - 1) > 0:
            self.calls_left[command] = left
        return self.imprints()

    def renew(self, command: str) -> bool:
        """Watch a command again, since its failure may repeat. Returns whether that has begun."""
        if command in self.calls_left or not self._renewals[command]:
            return False
        self._renewals[command] -= 1
        self.calls_left[command] = _WATCHED_CALLS
        return True

    def run_without_undo(self, command: str, function: Callable[..., Any], arguments: tuple[Any, ...]) -> Any:
        self.running = before = self.begin(command)
        try:
            return function(*arguments)
        except Exception:
            if _has_changed(before) and ("", command) not in self._reported:
                self._reported.add(("", command))
                logger.warning(
                    "%s.%s raised after a change of the state, which is not rolled back because of undo=False."
                    " Remove undo=False, or raise before the first change",
                    self._name,
                    command,
                )
            raise
        finally:
            self.running = None

    def note_failure(self, command: str, before: list[Imprint] | None) -> None:
        """Record that `command` has raised into another command, which may yet catch that."""
        if before is None:
            self.renew(command)
        elif _has_changed(before):
            self.failed = command

    def report_caught(self, caller: str) -> None:
        """Log that `caller` has succeeded, and so has kept the changes of `failed`."""
        if (caller, self.failed) not in self._reported:
            self._reported.add((caller, self.failed))
            logger.warning(
                "%s caught an exception that %s.%s raised after a change of the state, so that change is not rolled"
                " back. Raise before the first change, or let the exception propagate",
                caller,
                self._name,
                self.failed,
            )


def _has_changed(imprints: list[Imprint]) -> bool:
    """This empties `imprints`, which the traceback would otherwise keep alive."""
    has_changed = False
    with suppress(Exception):  # it would replace the command's own exception
        has_changed = not all(each.has_equal_values(_VALUES_MAX) for each in imprints)
    imprints.clear()
    return has_changed
