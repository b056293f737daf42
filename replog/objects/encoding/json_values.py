"""Converts between JSON and the values of replicated objects, for callers that lack the classes.

JSON is never stored. `from_json` builds the value that a Python caller would pass, guided by the
annotation, and that value is then encoded like any other. `to_json` goes by the value alone.
pydantic's types follow pydantic's own rules in both directions.
"""

from __future__ import annotations

import inspect
import json
import math
import re
from collections import Counter, abc, defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from decimal import Decimal
from enum import Enum, IntEnum
from importlib import import_module
from itertools import chain, repeat
from pathlib import PurePath
from types import NoneType, UnionType
from typing import Annotated, Any, Final, Literal, NamedTuple, Union, get_args, get_origin

import msgspec

from replog.objects.declarations import declared
from replog.objects.encoding import records, scalars
from replog.objects.encoding.converters import MAPPINGS, ORDERED, UNORDERED
from replog.objects.encoding.model import ITEMS, members_of, unwrap
from replog.objects.validation_errors import is_validation_error
from replog.text.escaping import readable

_NOT_FINITE: Final = {"NaN": math.nan, "Infinity": math.inf, "-Infinity": -math.inf}
"""JSON has no such numbers, so they are strings."""
_TYPE: Final = "$type"
_VALUE: Final = "$value"
"""With these keys, a caller names the member of a union."""
_encode: Final = msgspec.json.Encoder(decimal_format="number").encode
_encode_sorted: Final = msgspec.json.Encoder(decimal_format="number", order="sorted").encode


class NotJson(Exception):
    """The JSON does not describe a value of the declared type. `path` leads to the wrong part."""

    def __init__(self, problem: str, path: str = "") -> None:
        super().__init__(problem)
        self.problem, self.path = problem, path


class _Ambiguous(NotJson):
    """The JSON fits several classes of a union."""


@contextmanager
def within(step: str) -> Iterator[None]:
    """Report any failure, such as a validator's, as `NotJson` with `step` before its path."""
    try:
        yield
    except NotJson as error:
        raise type(error)(error.problem, step + error.path) from None
    except RecursionError:
        raise NotJson("the value is nested too deeply", step) from None
    except Exception as error:  # noqa: BLE001 - the application's constructors may raise anything
        if not is_validation_error(type(error)):
            raise NotJson(readable(error) or type(error).__name__, step) from None
        first = error.errors()[0]  # type: ignore[attr-defined]  # pydantic is optional
        steps = (f"[{each}]" if type(each) is int else f".{each}" for each in first["loc"])
        raise NotJson(first["msg"], step + "".join(steps)) from None


def parse(text: bytes | str) -> Any:
    """Parse JSON. A fraction becomes a `Decimal`, which keeps its digits. Raises `NotJson`."""
    try:
        return json.loads(text, parse_float=Decimal, parse_constant=_no_constant, object_pairs_hook=_without_duplicates)
    except (ValueError, ArithmeticError, RecursionError) as error:
        raise NotJson(f"invalid JSON: {error}") from None


def _no_constant(name: str) -> None:
    raise ValueError(f'{name} is not JSON; write it as the string "{name}"')


def _without_duplicates(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found = dict(pairs)
    if len(found) < len(pairs):
        ((name, _),) = Counter(name for name, _ in pairs).most_common(1)
        raise NotJson(f"the name {json.dumps(name):.80} appears twice in one JSON object")
    return found


def canonical(tree: Any) -> bytes:
    """Encode the result of `parse`, whatever its spacing and the order of its keys were."""
    with within(""):
        return _encode_sorted(tree)


def render(value: Any) -> bytes:
    """Encode any value as JSON."""
    tree = to_json(value)
    try:
        return _encode(tree)
    except UnicodeEncodeError:  # a lone surrogate
        return json.dumps(tree).encode()


# -- from JSON ------------------------------------------------------------------------------------


class _Reading(NamedTuple):
    """The state of one conversion.

    A union first tries all of its members. Those trials convert each JSON object at most once for
    each class, since a recursive union would otherwise double the work at each level. Their values
    thus share parts, which a constructor may have changed, so the chosen member is built anew.
    """

    trials: dict[tuple[Any, int], tuple[Any, Any]]
    """For a record's type and the `id` of some JSON: that JSON, and its value or its `NotJson`."""
    sources: dict[int, Any]
    """The JSON of each value in `trials`, by the value's `id`."""
    is_trial: bool


def from_json(hint: Any, tree: Any, reading: _Reading | None = None) -> Any:
    """Build a value of the type `hint` from the result of `parse`. Call it inside `within`."""
    bare, constraints = unwrap(hint)
    cls, arguments = get_origin(bare) or bare, get_args(bare)
    if cls is Any or cls is object:
        return _untyped(tree)
    if cls is Literal:
        return _choice(tree, {(type(each), each): each for each in arguments})
    if cls is Union or cls is UnionType:
        return _union(bare, tree, reading)
    if (custom := scalars.REGISTERED.get(cls)) is not None:
        return custom.decode(from_json(custom.stored_as, tree, reading))
    if _is_pydantic(cls) or _has_fields(cls):
        convert = _pydantic if _is_pydantic(cls) else _record
        if reading is None or not reading.is_trial:
            return convert(bare, cls, tree, reading)
        if (key := (bare, id(tree))) not in reading.trials:
            try:
                with within(""):
                    outcome = convert(bare, cls, tree, reading)
            except NotJson as error:
                outcome = type(error)(error.problem, error.path)  # without the frames of its traceback
            reading.trials[key], reading.sources[id(outcome)] = (tree, outcome), tree
        if isinstance(outcome := reading.trials[key][1], NotJson):
            raise type(outcome)(outcome.problem, outcome.path)
        return outcome
    if cls in ITEMS:
        return _items(bare, cls, tree, reading)
    if cls in (*MAPPINGS, abc.Mapping, abc.MutableMapping):
        return _mapping(cls, arguments, tree, reading)
    value = _scalar(cls, tree)
    if constraints and reading and cls in (int, float, str):  # they may tell the members of a union apart
        msgspec.convert(value, Annotated[cls, *constraints])
    return value


@records.cached_per_class
def _has_fields(cls: Any) -> bool:
    return isinstance(cls, type) and (
        records.is_record(cls) or records.is_named_tuple(cls) or records.is_typed_dict(cls)
    )


@records.cached_per_class
def _fields(hint: Any) -> dict[str, records.RecordField]:
    return {each.encoded_name: each for each in records.fields_of(hint)}


def annotation_text(hint: Any) -> str:
    """The annotation as its author would write it, without the names of modules."""
    text = inspect.formatannotation(hint).replace("NoneType", "None")
    return re.sub(r"""('[^']*'|"[^"]*")|(?:[A-Za-z_]\w*\.|<locals>\.)+""", lambda found: found[1] or "", text)


def _names(hint: Any) -> tuple[str, str]:
    """The values of `$type` for a member: its name, and its name with the module."""
    bare, _ = unwrap(hint)
    return annotation_text(bare), inspect.formatannotation(bare)


def _without_name(hint: Any, tree: Any) -> Any:
    if type(tree) is dict and _TYPE in tree and tree[_TYPE] in _names(hint):
        return {key: each for key, each in tree.items() if key != _TYPE}
    return tree


def _pydantic(hint: Any, cls: Any, tree: Any, _reading: _Reading | None) -> Any:
    return _adapter(hint).validate_json(_encode(_for_pydantic(hint, cls, tree)))


def _for_pydantic(hint: Any, cls: Any, tree: Any) -> Any:
    """A model may have a field whose alias is `$type`."""
    stripped, fields = _without_name(hint, tree), getattr(cls, "__pydantic_fields__", {}).values()
    return tree if stripped is tree or any(_TYPE in str(each.validation_alias) for each in fields) else stripped


def _expected(what: str, tree: Any) -> NotJson:
    shown = "an object" if type(tree) is dict else "an array" if type(tree) is list else ""
    return NotJson(f"expected {what}, got {shown or (str(tree) if type(tree) is Decimal else json.dumps(tree))[:80]}")


def _untyped(tree: Any) -> Any:
    if type(tree) is dict:
        return {key: _untyped(each) for key, each in tree.items()}
    if type(tree) is list:
        return [_untyped(each) for each in tree]
    return _scalar(float if type(tree) is Decimal else type(tree), tree)


def _choice(tree: Any, choices: Mapping[tuple[type, Any], Any]) -> Any:
    """The type is part of each key, because `True` equals 1."""
    with suppress(KeyError, TypeError):
        return choices[type(tree), tree]
    raise _expected(f"one of {', '.join(json.dumps(value) for _, value in choices):.200}", tree)


def _scalar(cls: Any, tree: Any) -> Any:
    if cls is float and type(tree) in (int, Decimal):
        if not math.isfinite(number := float(tree)):
            raise NotJson("the number is too large for a float")
        return number
    if cls is float and type(tree) is str and tree in _NOT_FINITE:
        return _NOT_FINITE[tree]
    if cls in (str, int, float, bool, NoneType):
        if type(tree) is not cls:
            raise _expected("null" if cls is NoneType else cls.__name__, tree)
        if cls is str:
            tree.encode()  # refuses a lone surrogate
        return tree
    if issubclass(cls, Enum):
        with suppress(msgspec.ValidationError, TypeError):  # this covers combinations of flags
            return msgspec.convert(tree, cls)
        values = ((to_json(each), each) for each in cls)
        return _choice(_untyped(tree), {(type(value), value): each for value, each in values})
    if cls is Decimal and type(tree) in (int, Decimal):
        return Decimal(tree)
    if type(tree) is not str:
        raise _expected(f"{cls.__name__} as a string", tree)
    scalar = scalars.BY_CLASS.get(cls)
    is_text = issubclass(cls, PurePath) or (scalar is not None and scalar.is_text)
    return cls(tree) if is_text else msgspec.convert(tree, cls)


def _union(hint: Any, tree: Any, reading: _Reading | None) -> Any:
    members = [each for each in members_of(hint) if each is not msgspec.UnsetType]
    if tree is not None:
        members = [each for each in members if each is not NoneType] or members
    if type(tree) is dict and _TYPE in tree:
        members, tree = _named_members(members, tree)
    if len(members) == 1:
        return from_json(members[0], tree, reading)
    trial = _Reading(reading.trials, reading.sources, True) if reading else _Reading({}, {}, True)
    fitting, failures = [], []
    for member in sorted(members, key=lambda each: each is float):  # a float would also take an integer
        try:
            with within(""):
                fitting.append((member, from_json(member, tree, trial)))
        except _Ambiguous:
            raise
        except NotJson as error:
            failures.append((error.problem, error.path))
        if fitting and type(fitting[0][1]) in (str, int, float, bool, NoneType):
            return fitting[0][1]
    if not fitting:
        problem, path = max(failures, key=lambda each: len(each[1]))
        if path == f".{_TYPE}":
            problem = f"expected one of {', '.join(json.dumps(_names(each)[0]) for each in members)}"
        raise NotJson(problem if path else "; or ".join(dict.fromkeys(each for each, _ in failures)), path)
    member, value = _chosen(fitting, trial.sources)
    if (reading and reading.is_trial) or not trial.trials or (reading is None and _is_pydantic(type(value))):
        return value
    return from_json(member, tree, _Reading(trial.trials, trial.sources, False))


def _named_members(members: list[Any], tree: dict[str, Any]) -> tuple[list[Any], Any]:
    """Apply `$type`. If it names no member, it is an ordinary key, as a dict may have."""
    named = [each for each in members if tree[_TYPE] in _names(each)]
    if named and tree.keys() == {_TYPE, _VALUE}:
        return named, tree[_VALUE]
    bare = (unwrap(each)[0] for each in named)
    return [each for each in bare if _has_fields(get_origin(each) or each)] or members, tree


class _Fit(IntEnum):
    """How well JSON fits a class. A negative number counts the keys that pydantic has ignored."""

    COERCED = 0
    """pydantic has converted a value of another type."""
    PARTIAL = 1
    """A field has got its default."""
    EXACT = 2


def _chosen(fitting: list[tuple[Any, Any]], sources: Mapping[int, Any]) -> tuple[Any, Any]:
    """Return the first member and its value, unless the caller may have meant another class.

    Results have all of their fields. So a later class is ruled out if it needs a default where the
    first one needs none, but JSON that fits both equally could be either.
    """
    (member, value), rival = fitting[0], None
    for other, other_value in fitting[1:]:
        if not _differ_in_class(value, other_value):
            continue
        fit, other_fit = _fit_of(value, other_value, sources), _fit_of(other_value, value, sources)
        if fit <= _Fit.COERCED and other_fit > fit:
            member, value, rival = other, other_value, None
        elif other_fit >= fit:
            rival = other
    if rival is None:
        return member, value
    first, second = next(
        (pair for pair in zip(_names(member), _names(rival), strict=True) if pair[0] != pair[1]), _names(member)
    )
    rest = "..." if _has_fields(type(value)) else f'"{_VALUE}": ...'
    raise _Ambiguous(
        f'the value is ambiguous, since it fits {first} and {second}; name one, as in {{"{_TYPE}": "{second}", {rest}}}'
    )


def _is_of_application(cls: type) -> bool:
    return _has_fields(cls) or issubclass(cls, Enum) or cls in scalars.REGISTERED


def _parts(value: Any) -> Iterable[Any]:
    if _has_fields(type(value)):
        return [each for name, each in records.values_of(value).items() if not name.startswith("__")]
    if isinstance(value, Mapping):
        return value.items()
    return value if isinstance(value, (*ORDERED, *UNORDERED)) else ()


def _differ_in_class(one: Any, other: Any) -> bool:
    """Whether two readings of some JSON have different classes of the application at one place."""
    if one is other:
        return False
    is_own = _is_of_application(type(one)), _is_of_application(type(other))
    if type(one) is not type(other) and any(is_own):
        return all(is_own)
    return any(map(_differ_in_class, _parts(one), _parts(other)))


def _fit_of(value: Any, other: Any, sources: Mapping[int, Any]) -> int:
    """The worst fit of the records in `value`, except in the parts that it shares with `other`."""
    cls, fit = type(value), _Fit.EXACT
    if isinstance(tree := sources.get(id(value)), dict | list) and _has_fields(cls):
        count = len(tree.keys() - {_TYPE, *_tag_of(cls)} if type(tree) is dict else tree)
        if records.is_model(cls):
            if type(tree) is dict and count > (used := len(value.model_fields_set & cls.model_fields.keys())):
                return used - count
            try:
                _adapter(cls).validate_json(_encode(_for_pydantic(cls, cls, tree)), strict=True)
            except ValueError:
                return _Fit.COERCED
        if count < len(value if records.is_named_tuple(cls) else records.field_names(cls)):
            fit = _Fit.PARTIAL
    others = [*_parts(other)]
    shared, counterparts = {*map(id, others)}, chain(others, repeat(None))
    pairs = zip(_parts(value), counterparts, strict=False)
    return min([fit, *(_fit_of(part, beside, sources) for part, beside in pairs if id(part) not in shared)])


def _each(hints: Iterable[Any], trees: list[Any], reading: _Reading | None) -> list[Any]:
    values = []
    for position, (hint, tree) in enumerate(zip(hints, trees, strict=True)):
        with within(f"[{position}]"):
            values.append(from_json(hint, tree, reading))
    return values


def _items(hint: Any, cls: Any, tree: Any, reading: _Reading | None) -> Any:
    if type(tree) is not list:
        raise _expected("an array", tree)
    hints = get_args(hint)
    if cls is not tuple or not hints or hints[-1] is ...:
        hints = (hints[0] if hints else Any,) * len(tree)
    if len(hints) != len(tree):
        raise NotJson(f"expected {len(hints)} items, got {len(tree)}")
    return ITEMS[cls][0](_each(hints, tree, reading))


def _mapping(cls: Any, arguments: tuple[Any, ...], tree: Any, reading: _Reading | None) -> Any:
    defaults: tuple[Any, ...] = (Any, Any) if cls is not Counter or not arguments else (int | float,)
    key_hint, value_hint, *_ = *arguments, *defaults
    if type(tree) is list:
        pairs = _each([tuple[key_hint, value_hint]] * len(tree), tree, reading)  # type: ignore[valid-type]
    elif type(tree) is dict:
        pairs = []
        for key, each in tree.items():
            with within(f"[{json.dumps(key):.80}]"):
                pairs.append((_key(key_hint, key, reading), from_json(value_hint, each, reading)))
    else:
        raise _expected("an object", tree)
    found = dict(pairs)
    if len(found) < len(pairs):
        raise NotJson("two keys are equal")
    return defaultdict(None, found) if cls is defaultdict else cls(found) if cls in MAPPINGS else found


def _key(hint: Any, text: str, reading: _Reading | None) -> Any:
    """A key whose JSON is not a string, such as an integer, is written as the text of that JSON."""
    try:
        with within(""):
            return from_json(hint, text, reading)
    except _Ambiguous:
        raise
    except NotJson as as_string:
        try:
            tree = parse(text)
        except NotJson:
            raise as_string from None
    return from_json(hint, tree, reading)


def named_values(
    given: Mapping[str, Any],
    hints: Mapping[str, Any],
    required: Iterable[str],
    owner: object,
    noun: str,
    reading: _Reading | None = None,
) -> dict[str, Any]:
    """Convert the fields of a record, or the arguments of a method, which is their `owner`.

    Callers that predate a deployment keep working: former names are accepted, and the values of
    names that are declared as removed are dropped.
    """
    declaration, values = declared(owner), {}
    current = {old: name for name, former in declaration.renamed.items() for old in former}
    ambiguity = None
    for written, tree in given.items():
        name, step = written if written in hints else current.get(written), f".{written:.80}"
        if name is None and written in declaration.removed:
            continue
        if name is None or name not in hints:
            raise NotJson(f"there is no such {noun}; there are: {', '.join(hints) or 'none'}", step)
        if name in values:
            raise NotJson(f"`{name}` is given under two names", step)
        try:
            with within(step):
                values[name] = from_json(hints[name], tree, reading)
        except _Ambiguous as error:  # it does not matter if another field rules this class out
            values[name], ambiguity = None, ambiguity or error
    for name in required:
        if name not in values:
            raise NotJson(f"this {noun} is required", f".{name}")
    if ambiguity:
        raise ambiguity
    return values


def _record(hint: Any, cls: Any, tree: Any, reading: _Reading | None) -> Any:
    fields = _fields(hint)
    if type(tree) is list and records.is_named_tuple(cls) and len(tree) <= len(fields):
        tree = dict(zip(fields, tree, strict=False))
    if type(tree) is not dict:
        raise _expected(f"an object with the fields of {cls.__name__}", tree)
    given = dict(tree if _TYPE in fields else _without_name(hint, tree))
    for name, tag in _tag_of(cls).items():
        if given.pop(name, tag) != tag:
            raise NotJson(f"expected {json.dumps(tag)}", f".{name}")
    hints, required = {name: each.hint for name, each in fields.items()}, (n for n in fields if fields[n].is_required)
    values = {
        fields[name].name: each for name, each in named_values(given, hints, required, cls, "field", reading).items()
    }
    attributes = getattr(cls, "__attrs_attrs__", ())
    if attributes and all(each.init for each in attributes):  # only the constructor runs validators
        return cls(**{each.alias: values[each.name] for each in attributes if each.name in values})
    return records.build(cls, values)


def _tag_of(cls: Any) -> dict[str, Any]:
    config = getattr(cls, "__struct_config__", None)
    return {config.tag_field: config.tag} if config is not None and config.tag is not None else {}


@records.cached_per_class
def _is_pydantic(cls: Any) -> bool:
    modules = (base.__module__ for base in cls.__mro__)
    return hasattr(cls, "__pydantic_validator__") or any(
        each.startswith(("pydantic.", "pydantic_core")) for each in modules
    )


@records.cached_per_class
def _adapter(hint: Any) -> Any:
    return import_module("pydantic").TypeAdapter(hint)


# -- to JSON --------------------------------------------------------------------------------------


def to_json(value: Any) -> Any:
    """Convert `value` to JSON's types. A value that has no JSON form becomes its `repr`."""
    cls = type(value)
    return value if cls in (str, int, bool, NoneType) else _writer(cls)(value)


@records.cached_per_class
def _writer(cls: Any) -> Callable[[Any], Any]:
    if (custom := scalars.REGISTERED.get(cls)) is not None:
        return lambda value: to_json(custom.encode(value))
    if issubclass(cls, Enum):
        return lambda value: to_json(value.value)
    if issubclass(cls, float):
        return lambda value: float(value) if math.isfinite(value) else json.dumps(value)
    if _is_pydantic(cls):
        return _write_pydantic
    if records.is_record(cls) or records.is_named_tuple(cls):
        return _write_record
    if issubclass(cls, Mapping):
        return _write_mapping
    if issubclass(cls, ORDERED):
        return lambda value: list(map(to_json, value))
    if issubclass(cls, UNORDERED):
        return _write_set
    if (scalar := scalars.BY_CLASS.get(cls)) is not None:
        return str if scalar.is_text else msgspec.to_builtins
    return repr


def _write_pydantic(value: Any) -> Any:
    try:
        return to_json(_adapter(type(value)).dump_python(value, mode="json", by_alias=True, warnings=False))
    except Exception:  # noqa: BLE001 - as for bytes that are not UTF-8; the call has run, and needs a result
        return _write_record(value) if records.is_record(type(value)) else repr(value)


def _write_record(value: Any) -> dict[str, Any]:
    cls = type(value)
    names = dict(zip(getattr(cls, "__struct_fields__", ()), getattr(cls, "__struct_encode_fields__", ()), strict=True))
    fields = records.values_of(value).items()
    return _tag_of(cls) | {names.get(name, name): to_json(each) for name, each in fields if not name.startswith("__")}


def _write_mapping(value: Mapping[Any, Any]) -> Any:
    """An object, or an array of pairs if two keys have the same text, as 1 and "1" have."""
    pairs = [[to_json(key), to_json(each)] for key, each in value.items()]
    found = {key if type(key) is str else json.dumps(key, separators=(",", ":")): each for key, each in pairs}
    return found if len(found) == len(pairs) else pairs


def _write_set(value: Iterable[Any]) -> list[Any]:
    items = list(map(to_json, value))
    try:
        return sorted(items)
    except TypeError:
        return sorted(items, key=json.dumps)
