"""Refuses a command whose effect depends on this machine's clock or randomness.

A command may read them for a log line, so their use proves nothing. A command whose code can reach
one of them therefore runs twice more, with the clocks in the distant past and future, and with
opposite random values. It stands only if all three runs change the state alike. Those two settings
are the same on every node and in every replay, so all nodes refuse the same calls.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any, Final, NamedTuple, TypeVar

from replog.errors import LocalFailure
from replog.objects.moments import REPLACEMENTS, NoClock, current
from replog.objects.muting import muted_logging
from replog.objects.transactions.values import plain_copy
from replog.objects.transactions.workspace import Effect, Workspace
from replog.system.forced_randomness import forced_randomness
from replog.system.shifted_clocks import Alias, following_modules, shifted_clocks

_R = TypeVar("_R")
_unix_seconds: Final = time.time


class _Setting(NamedTuple):
    unix_seconds: int
    is_high: bool
    """Whether the first random value is the highest possible one, or the lowest."""


_SETTINGS: Final = (_Setting(316_494_245, is_high=False), _Setting(7_276_343_867, is_high=True))
"""A Saturday night in January 1980, and a Wednesday afternoon in July 2200."""


@contextmanager
def _under(setting: _Setting, aliases: Sequence[Alias]) -> Iterator[None]:
    if current.source is not None:
        with suppress(NoClock):
            current.source().count = 0  # `replog.random` gives each run the same values
    shift = setting.unix_seconds - int(_unix_seconds())
    with shifted_clocks(lambda: shift), forced_randomness(setting.is_high), following_modules(aliases), muted_logging:
        yield


def run_and_compare(
    workspace: Workspace,
    name: str,
    aliases: Sequence[Alias],
    function: Callable[..., Any],
    arguments: Sequence[Any],
    finish: Callable[[Any], _R],
) -> tuple[_R, Effect]:
    """Like `Workspace.run` and `commit`. Raises `TypeError` if the runs of `name` differ."""

    def attempt(finish: Callable[[Any], Any]) -> tuple[Any, Any, int | None]:
        """Return the result or the exception, and for a success its commit and its checksum."""
        try:
            result = workspace.run(function, plain_copy(list(arguments)), finish)
            commit, effect = workspace.prepare()
        except LocalFailure:
            raise
        except Exception as error:  # noqa: BLE001 - it is raised below
            return error, None, None
        return result, (commit, effect), commit.checksum

    outcome, prepared, checksum = attempt(finish)
    for setting in _SETTINGS:
        if prepared is not None:
            prepared = None
            workspace.discard()
        with _under(setting, aliases):
            _, prepared, again = attempt(finish)
        if again != checksum:
            workspace.discard()
            raise TypeError(
                f"{name} does not do the same on every node: its effect depends on this machine's clock or randomness."
                f" {REPLACEMENTS}, in the call's own thread, or pass the value as an argument"
            )
    if prepared is None:
        raise outcome
    workspace.store(prepared[0])
    return outcome, prepared[1]
