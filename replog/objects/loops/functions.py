"""How a loop runs the application's function, and interrupts it."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, NamedTuple, Protocol

from replog.objects.deferred_annotations import signature_of
from replog.validation.arguments import WrongArgument


class FunctionFailed(Exception):
    """The application's function has raised the cause, which may look like the loop's own error."""


class WrongFunction(WrongArgument):
    """The function can never do its work, so calling it again is of no use."""


class Run(NamedTuple):
    """One call of the application's function."""

    outcome: asyncio.Future[None]
    """Done when the function has ended. Its exceptions arrive as `FunctionFailed`."""
    interrupt: Callable[[], object]


class Function(Protocol):
    def start(self, *arguments: Any) -> Run: ...


class InTask:
    """A function of an asyncio program.

    Each call has its own task, so nothing that the function does to its task can end the loop.
    """

    def __init__(self, function: Callable[..., Any], parameters: Sequence[str], *, may_be_plain: bool = False) -> None:
        """`function` gets as many of a call's arguments as it has `parameters`."""
        check_function(function, parameters)
        self._function = function
        self._count = len(parameters)
        self._may_be_plain = may_be_plain

    def start(self, *arguments: Any) -> Run:
        task = asyncio.create_task(self._call(arguments[: self._count]))
        return Run(task, task.cancel)

    async def _call(self, arguments: Sequence[Any]) -> None:
        try:
            result = self._function(*arguments)
            if inspect.isawaitable(result):
                await result
                return
        except Exception as error:
            raise FunctionFailed from error
        if not self._may_be_plain or is_generator(result):
            allowed = "an `async def` without `yield`; for a plain function, use `replog.blocking`"
            raise WrongFunction("function", self._function, allowed)


def check_function(function: Any, parameters: Sequence[str]) -> None:
    """Raise `WrongArgument` unless `function` can be called with these positional arguments."""
    allowed = f"a function that takes ({', '.join(parameters)})"
    if not callable(function):
        raise WrongArgument("function", function, f"{allowed}; pass it without calling it")
    try:
        with suppress(ValueError):  # some built-in functions have no signature
            signature_of(function).bind(*parameters)
    except TypeError:
        raise WrongArgument("function", function, allowed) from None


def is_generator(result: object) -> bool:
    """Whether a function has returned without running its body."""
    return inspect.isgenerator(result) or inspect.isasyncgen(result)
