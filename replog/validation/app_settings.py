"""`AppSettings`: fills the dataclasses in which services declare their settings."""

from __future__ import annotations

import dataclasses
import difflib
import re
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path, PurePath
from types import NoneType, UnionType
from typing import Any, Final, Literal, TypeVar, Union, get_args, get_origin, get_type_hints

from replog.config import AppSources, NodeConfig
from replog.errors import ConfigError
from replog.text.escaping import readable
from replog.validation import parsing

_T = TypeVar("_T")
_Parser = Callable[[str, object], object]
SECTION: Final = "app"
VARIABLE_PREFIX: Final = "REPLOG_APP_"


def _text(source: str, value: object) -> str:
    """Unlike replog's own names, such text in a file may begin or end with a space or a quote."""
    return value if isinstance(value, str) else parsing.string(source, value)


def _list(source: str, value: object) -> list[str]:
    if isinstance(value, list | tuple):
        return [_text(source, each) for each in value]
    return [item for part in parsing.string(source, value).split(",") if (item := parsing.trim(part))]


_PARSERS: Final[Sequence[tuple[object, str, _Parser]]] = (
    (int, "(.*_)?bytes(_max|_min)?", parsing.size),
    (int, "(.*_)?seconds(_max|_min)?", parsing.whole_duration),
    (int, "(.*_)?ms(_max|_min)?", partial(parsing.whole_duration, unit="ms")),
    (int, ".*", parsing.integer),
    (float, "(.*_)?seconds(_max|_min)?", parsing.duration),
    (float, ".*", parsing.number),
    (bool, ".*", parsing.boolean),
    (str, ".*", _text),
    (list[str], ".*", _list),
    (Path, ".*", lambda source, value: value if isinstance(value, Path) else Path(parsing.path(source, value))),
)
"""By a field's type and the pattern of its name; the first one that matches counts."""


class AppSettings:
    """Services `read` their settings while they are created. Then the node calls `close`."""

    def __init__(self, config: NodeConfig) -> None:
        self._values = config.app_settings
        self._sources = config._replog_app_sources
        self._variables = (self._sources or AppSources(None, {})).variables
        self._read: dict[type, Any] = {}
        self._is_closed = False

    def read(self, kind: type[_T]) -> _T:
        """Raises `ConfigError` for a wrong value, and `TypeError` for a class that is unfit."""
        if kind not in self._read:
            if self._is_closed:
                raise RuntimeError("read the settings in node_services or a constructor, where a check finds them")
            self._read[kind] = self._filled(kind)
        found: _T = self._read[kind]
        return found

    def close(self) -> None:
        """Raise `ConfigError` for a value that no service has read."""
        self._is_closed = True
        known = self._known_names()
        for name in self._values:
            if name not in known:
                allowed = parsing.nearest(str(name), known) if known else "nothing, since no service has settings"
                raise ConfigError(self._source(name), name, allowed)

    def unknown_variables(self) -> list[str]:
        return sorted(self._variables.keys() - set(map(_variable, self._known_names())))

    def effective_values(self) -> dict[str, object]:
        """The values as a file would have them. A field with `repr=False` may be a secret."""
        return {
            field.name: str(value) if isinstance(value, PurePath) else value
            for kind, settings in self._read.items()
            for field in _fields(kind)
            if field.repr and isinstance(value := getattr(settings, field.name), str | int | float | list | PurePath)
        }

    def _known_names(self) -> list[str]:
        return [*dict.fromkeys(field.name for kind in self._read for field in _fields(kind))]

    def _source(self, name: str) -> str:
        if self._sources is None:
            return f"app_settings.{name}"
        return f"{self._sources.path}: {SECTION}.{name}" if name in self._values else f"{SECTION}.{name}"

    def _filled(self, kind: type[_T]) -> _T:
        try:
            return self._built(kind)
        except ConfigError as error:
            secrets = [each.name for each in _fields(kind) if not each.repr]
            if error.value is None or error.field not in {*map(_variable, secrets), *map(self._source, secrets)}:
                raise
            raise ConfigError(error.field, "(hidden)", error.allowed) from None

    def _built(self, kind: type[_T]) -> _T:
        values: dict[str, object] = {}
        sources: dict[str, str] = {}
        for field in _fields(kind):
            name, parse = field.name, _parser_for(kind, field.name)
            text = self._variables.get(_variable(name))
            # As for replog's own settings, an empty variable clears a text that may be empty.
            if text is not None and (parsing.trim(text) or field.default == ""):
                sources[name] = _variable(name)
                values[name] = parse(sources[name], parsing.trim(text))
            elif name in self._values:
                sources[name] = self._source(name)
                values[name] = parse(sources[name], self._values[name])
            elif field.default is dataclasses.MISSING and field.default_factory is dataclasses.MISSING:
                raise self._missing(kind, name)
        try:
            return kind(**values)
        except ConfigError as error:
            raise ConfigError(sources.get(error.field, self._source(error.field)), error.value, error.allowed) from None
        except ValueError as error:
            allowed = f"values that {kind.__name__} accepts ({readable(error)})"
            raise ConfigError("the application's settings", [*sources.values()], allowed) from error

    def _missing(self, kind: type, name: str) -> ConfigError:
        where = "app_settings"
        if self._sources is not None:
            where = f"[{SECTION}] of {self._sources.path or 'the configuration'} or in {_variable(name)}"
        others = self._values.keys() - {each.name for each in _fields(kind)} - {*self._known_names()}
        typos = "".join(f"; is {each} a typo?" for each in difflib.get_close_matches(name, map(str, others), n=1))
        return ConfigError(self._source(name), None, f"a value in {where}{typos}")


def _variable(name: str) -> str:
    return VARIABLE_PREFIX + name.upper()


def _fields(kind: type) -> list[dataclasses.Field[Any]]:
    if not dataclasses.is_dataclass(kind):
        raise TypeError(f"settings need a dataclass, not {kind!r:.80}")
    return [each for each in dataclasses.fields(kind) if each.init]


def _parser_for(kind: type, name: str) -> _Parser:
    if name != name.lower():
        raise TypeError(f"{kind.__name__}.{name}: the name of a setting must be in lower case")
    if (parser := _parser_of(name, hint := get_type_hints(kind)[name])) is None:
        allowed = "str, int, float, bool, Path, list[str] or a Literal of strings, with or without None"
        raise TypeError(f"{kind.__name__}.{name}: a setting cannot have the type {hint}; use {allowed}")
    return parser


def _parser_of(name: str, hint: object) -> _Parser | None:
    arguments = get_args(hint)
    if get_origin(hint) in (Union, UnionType) and len(others := [*{*arguments} - {NoneType}]) == 1:
        inner = _parser_of(name, others[0])
        return inner and partial(_unless_none, inner)
    if get_origin(hint) is Literal and all(isinstance(each, str) for each in arguments):
        return partial(parsing.choice, choices=arguments)
    return next((parser for of, pattern, parser in _PARSERS if of == hint and re.fullmatch(pattern, name)), None)


def _unless_none(parse: _Parser, source: str, value: object) -> object:
    return None if value is None else parse(source, value)


def variables_in(environment: Mapping[str, str]) -> dict[str, str]:
    return {name: text for name, text in environment.items() if name.startswith(VARIABLE_PREFIX)}
