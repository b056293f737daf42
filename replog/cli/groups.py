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
        if "help" in settings:
            settings.setdefault("short_help", _summary(settings["help"]))
        super().__init__(no_args_is_help=True, rich_markup_mode=None, **settings)

    def command(self, name: str | None = None, **settings: Any) -> Callable[[Any], Any]:
        command = super().command

        def register(function: Callable[..., None]) -> Any:
            summary = _summary(settings.get("help") or function.__doc__ or "")
            return command(name, **{"short_help": summary, **settings})(with_option_groups(function))

        return register


def _summary(help_text: str) -> str:
    """The first sentence. Typer wraps a summary that it is given, but truncates one it derives."""
    paragraph = " ".join(help_text.partition("\n\n")[0].split())
    sentence, separator, _ = paragraph.partition(". ")
    return sentence + separator.strip()


def with_option_groups(function: Callable[..., None]) -> Callable[..., None]:
    """Replace each parameter whose default is a dataclass with one option per field.

    That instance supplies the options' defaults, as in `request: Request = Request(timeout=5.0)`.
    A field `typed` is not an option: it gets the names of the parameters on the command line.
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

    if not groups:
        return function
    takes_context = any(each.name == "context" for each in parameters)
    if not takes_context:
        kind = inspect.Parameter.POSITIONAL_OR_KEYWORD
        parameters.insert(0, inspect.Parameter("context", kind, annotation=typer.Context))

    @wraps(function)
    def command(**given: Any) -> None:
        context = given["context"] if takes_context else given.pop("context")
        sources = {name: context.get_parameter_source(name) for name in given}
        typed = frozenset(name for name, source in sources.items() if source and source.name == "COMMANDLINE")
        for name, cls in groups.items():
            fields = {each: given.pop(each) for each in _options_of(cls)}
            if hasattr(cls, "typed"):
                fields["typed"] = typed
            given[name] = cls(**fields)
        function(**given)

    command.__signature__ = inspect.Signature(parameters)  # type: ignore[attr-defined]
    command.__annotations__ = {each.name: each.annotation for each in parameters}
    return command


@cache
def _options_of(group: type) -> dict[str, Any]:
    return {name: hint for name, hint in get_type_hints(group, include_extras=True).items() if name != "typed"}
