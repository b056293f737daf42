"""How a loop runs the application's function, and interrupts it."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, NamedTuple, Protocol

from replog.objects.deferred_annotations import signature_of
from replog.objects.replicated import exported
from replog.validation.arguments import WrongArgument


class FunctionFailed(Exception):
    """The application's function has raised the cause, which may look like the loop's own error."""


class WrongFunction(TypeError):
    """The function can never do its work, so calling it again is of no use."""

    def __init__(self, function: object, problem: str) -> None:
        super().__init__(f"the function {getattr(function, '__qualname__', type(function).__name__)} {problem}")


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
        if not (may_be_plain or any(map(inspect.iscoroutinefunction, (function, type(function).__call__)))):
            raise WrongFunction(
                function,
                "must be an `async def`, since a plain one would block the event loop and could not be cancelled. Bind"
                " arguments with `functools.partial`, and use `replog.blocking` for blocking code",
            )
        self._function = function
        self._count = len(parameters)

    def start(self, *arguments: Any) -> Run:
        task = asyncio.create_task(self._call(arguments[: self._count]))
        return Run(task, task.cancel)

    async def _call(self, arguments: Sequence[Any]) -> None:
        try:
            result = self._function(*arguments)
            if inspect.isawaitable(result):
                await result
        except Exception as error:
            raise FunctionFailed from error


def check_function(function: Any, parameters: Sequence[str]) -> None:
    """Raise `TypeError` unless a call with these positional arguments would run `function`."""
    wanted = f"({', '.join(parameters)})"
    if not callable(function):
        allowed = f"a function that takes {wanted}; check the order of the arguments, and pass it without calling it"
        raise WrongArgument("function", function, allowed)
    if exported(function) is not None:
        raise WrongFunction(function, "is a command or a query; pass a function of your own first, and the query next")
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise WrongFunction(function, "has a `yield`, so calling it would not run it")
    with suppress(ValueError):  # some built-in functions have no signature
        signature = signature_of(function)
        try:
            signature.bind(*parameters)
        except TypeError:
            raise WrongFunction(
                function, f"takes ({', '.join(signature.parameters)}), but must take {wanted}"
            ) from None
