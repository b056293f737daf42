"""Spares a failed command the rollback from the shadow copy, which passes over the whole state."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from traceback import walk_stack, walk_tb
from types import FrameType, GeneratorType

from replog.objects.code_search import is_application
from replog.objects.hosted import Hosted
from replog.objects.moments import at
from replog.objects.muting import muted_logging
from replog.objects.old_rules.shadow import Attempt, ShadowCopy
from replog.objects.replicated import Replicated, with_state
from replog.objects.routing import Router
from replog.objects.transactions.heaps import wrap_heapq
from replog.objects.transactions.workspace import Workspace
from replog.system.interrupts import reraise_if_interrupt


def changes_nothing(
    attempt: Attempt, error: BaseException, shadows: Mapping[Hosted, ShadowCopy], router: Router
) -> bool:
    """Whether `attempt` raises like `error` on working copies of `shadows`, and changes none.

    The attempt belongs to the first object. A command that may take another path in each run, or
    that has run out of stack or memory, proves nothing.
    """
    if isinstance(error, RecursionError | MemoryError) or any(each.may_differ for each in shadows.values()):
        return False
    workspace, first = Workspace(None, lambda hosted: vars(shadows[hosted].instance)), next(iter(shadows))
    by_id, copies = {id(each.handle): each for each in shadows}, dict[Hosted, Replicated]()

    def copy_of(instance: Replicated) -> Replicated:
        if (hosted := by_id[id(instance)]) not in copies:
            copies[hosted] = with_state(instance, workspace.attributes(hosted).copy())
        return copies[hosted]

    wrap_heapq(())
    try:
        with muted_logging, at(shadows[first].moment):
            router.repeat(copy_of, attempt, copy_of(first.handle))
    except BaseException as again:  # noqa: BLE001 - a command may raise anything
        reraise_if_interrupt(again)
        close_generators(again)
        if type(again) is type(error) and _last_line(again) == _last_line(error):
            for hosted, copy in copies.items():
                attributes = workspace.attributes(hosted)
                attributes.update(vars(copy))
                if len(attributes) != len(vars(copy)):
                    return False
            return not workspace.first_change()
    return False


def _last_line(error: BaseException) -> object:
    """Where the application's code has raised `error`, or has called what did."""
    places = [(frame.f_code, line) for frame, line in walk_tb(error.__traceback__) if _is_own(frame)]
    return places[-1:]


def _is_own(frame: FrameType) -> bool:
    return is_application(frame.f_globals.get("__name__", ""))


def close_generators(error: BaseException) -> None:
    """End the generators that the traceback of `error` keeps alive.

    Suppose that a command raises in a loop over a generator whose `finally` changes the state. That
    block would otherwise run after the rollback, whenever the exception is dropped.
    """
    for frame in _frames_of(error):
        if _is_own(frame):
            for value in list(frame.f_locals.values()):
                if type(value) is GeneratorType:
                    with suppress(Exception):  # the command has failed already
                        value.close()


def _frames_of(error: BaseException) -> Iterator[FrameType]:
    """The frames that `error` has ended, and those of the exceptions that they were handling."""
    frames = [frame for frame, _ in walk_tb(error.__traceback__)]
    yield from frames[1:]  # the first one has caught it
    seen: set[int] = set()
    earlier = error.__context__
    while earlier is not None and id(earlier) not in seen:
        seen.add(id(earlier))
        inner, earlier = [frame for frame, _ in walk_tb(earlier.__traceback__)], earlier.__context__
        # The program may have been handling an unrelated exception when it started the node.
        if inner and any(frame in frames[1:] for frame, _ in walk_stack(inner[0])):
            yield from inner
