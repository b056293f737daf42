"""Work for locks and queues that goes on until it is done.

What is called more than once must do no harm then.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any, Final, ParamSpec, TypeVar

from replog.errors import ClientClosed, OutcomeUnknown, ReplogError, TryLater, UpgradePending

if TYPE_CHECKING:
    from replog.objects.access import ObjectAccess

_P = ParamSpec("_P")
_R = TypeVar("_R")
PAUSE_SECONDS: Final = 0.5
"""Between two attempts while no leader answers."""
ANSWER_SECONDS: Final = 0.5
"""For the cluster's first answer, also if the caller gives up sooner."""
_going_on: Final = set[asyncio.Task[Any]]()
"""Keeps what nobody waits for any more."""


def go_on(work: Coroutine[Any, Any, _R]) -> asyncio.Task[_R]:
    """Begin `work`, which nobody has to wait for."""
    task = asyncio.get_running_loop().create_task(work)
    _going_on.add(task)
    task.add_done_callback(_going_on.discard)
    return task


async def to_its_end(work: Coroutine[Any, Any, _R]) -> _R:
    """Do `work`, which goes on when the caller is cancelled."""
    return await asyncio.shield(go_on(work))


def is_passing(error: ReplogError) -> bool:
    """Whether the next attempt may succeed without anybody doing something."""
    return isinstance(error, TryLater | OutcomeUnknown) and not isinstance(error, UpgradePending | ClientClosed)


async def call_until_answered(
    access: ObjectAccess, method: Callable[_P, _R], /, *args: _P.args, **kwargs: _P.kwargs
) -> _R:
    """As `ObjectAccess.call`, also while no majority can be reached."""
    while True:
        try:
            return await access.call(method, *args, **kwargs)
        except ReplogError as error:
            if not is_passing(error):
                raise
        await asyncio.sleep(PAUSE_SECONDS)
