"""Groups of commands, and groups of options that several commands share."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from dataclasses import is_dataclass
from functools import cache, wraps
from typing import Any, get_type_hints

import typer


class Commands(typer.Typer):
    """Commands that may take option groups. Without a name, they join those of the parent."""

    def __init__(self, **settings: Any) -> None:
        super().__init__(no_args_is_help=True, rich_markup_mode=None, **settings)

    def command(self, name: str | None = None, **settings: Any) -> Callable[[Any], Any]:
        register = super().command(name, **settings)
        return lambda function: register(with_option_groups(function))


def with_option_groups(function: Callable[..., None]) -> Callable[..., None]:
    """Replace each parameter whose default is a dataclass with one option per field.

    That instance supplies the options' defaults, as in `request: Request = Request(timeout=5.0)`.
    """
    parameters: list[inspect.Parameter] = []
    groups: dict[str, type] = {}
    for each in inspect.signature(function, eval_str=True).parameters.values():
        if is_dataclass(each.default):
            groups[each.name] = type(each.default)
            for name, hint in _options_of(groups[each.name]).items():
                parameters.append(each.replace(name=name, annotation=hint, default=getattr(each.default, name)))
        else:
            parameters.append(each)

    @wraps(function)
    def command(**given: Any) -> None:
        made = {name: cls(**{each: given.pop(each) for each in _options_of(cls)}) for name, cls in groups.items()}
        function(**given, **made)

    command.__signature__ = inspect.Signature(parameters)  # type: ignore[attr-defined]
    command.__annotations__ = {each.name: each.annotation for each in parameters}
    return command


@cache
def _options_of(group: type) -> dict[str, Any]:
    return get_type_hints(group, include_extras=True)
