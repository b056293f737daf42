"""Converts between JSON and the values of replicated objects, for callers that lack the classes.

JSON is never stored. `from_json` builds the value that a Python caller would pass, guided by the
annotation, and that value is then encoded like any other. `to_json` goes by the value alone.
pydantic's types follow pydantic's own rules in both directions, apart from `json_pydantic`.
"""

from __future__ import annotations

import json
import math
from collections import Counter, abc, defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from decimal import Decimal
from enum import Enum, IntEnum
from fractions import Fraction
from importlib import import_module
from itertools import chain, repeat, starmap
from pathlib import PurePath
from types import NoneType, UnionType
from typing import Annotated, Any, Final, Literal, NamedTuple, Union, get_args, get_origin

import msgspec

from replog.objects.declarations import declared
from replog.objects.encoding import records, scalars
from replog.objects.encoding.converters import FROZEN_MAPPINGS, MAPPINGS, ORDERED, UNORDERED
from replog.objects.encoding.core_schemas import literal_fields
from replog.objects.encoding.json_members import (
    TYPE,
    VALUE,
    ambiguity,
    conflicts,
    has_fields,
    hides,
    names_of,
    parts_of,
    tag_of,
)
from replog.objects.encoding.json_pydantic import PydanticReader, Work
from replog.objects.encoding.json_pydantic_results import pydantic_writer
from replog.objects.encoding.json_refusals import (
    Ambiguous,
    NotJson,
    Undecided,
    check_fraction,
    check_hashes,
    located,
    within,
)
from replog.objects.encoding.model import ITEMS, members_of, unwrap

__all__ = ["NotJson", "canonical", "from_json", "named_values", "parse", "render", "to_json", "within"]

_NOT_FINITE: Final = {"NaN": math.nan, "Infinity": math.inf, "-Infinity": -math.inf}
"""JSON has no such numbers, so they are strings."""
_ANNOTATIONS_MAX: Final = 10_000
_encode: Final = msgspec.json.Encoder(decimal_format="number").encode
_encode_sorted: Final = msgspec.json.Encoder(decimal_format="number", order="sorted").encode


def parse(text: bytes | str) -> Any:
    """Parse JSON. A fraction becomes a `Decimal`, which keeps its digits. Raises `NotJson`."""
    try:
        return _decode(text if isinstance(text, str) else text.decode("utf-8-sig"))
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


_decode: Final = json.JSONDecoder(
    parse_float=Decimal, parse_constant=_no_constant, object_pairs_hook=_without_duplicates
).decode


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


class _Trials:
    """What a union, and those inside it, have found by trying their members.

    The trials convert each JSON object at most once for each class, since a recursive union would
    otherwise double the work at each level. Their values thus share parts, which a constructor may
    have changed, so the chosen member is built anew.
    """

    def __init__(self) -> None:
        self.outcomes: dict[tuple[Any, int], tuple[Any, Any]] = {}
        """For a record's type and the `id` of some JSON: that JSON, and its value or `NotJson`."""
        self.sources: dict[int, tuple[Any, Any]] = {}
        """The type and the JSON of each value in `outcomes`, by the value's `id`."""


class _Reading:
    """The state of the conversion of one request."""

    trials: _Trials | None = None
    """None outside of unions."""
    is_trial = False
    work: Work | None = None
    """None until the request has one of pydantic's types."""


class _Annotation(NamedTuple):
    hint: Any
    bare: Any
    cls: Any
    constraints: list[msgspec.Meta]
    convert: Callable[[Any, Any, Any, _Reading], Any] | None
    """For a class with fields, or one of pydantic's types."""
    members: list[Any]
    """The members of a union. `float` comes last, since it would also take an integer."""


_annotations: Final[dict[int, _Annotation]] = {}
"""By the `id` of the hint, since unions are equal whatever the order of their members is."""


def _analysed(hint: Any) -> _Annotation:
    bare, constraints = unwrap(hint)
    cls = get_origin(bare) or bare
    is_class = isinstance(cls, type)
    convert = _pydantic if is_class and _is_pydantic(cls) else _record if is_class and has_fields(cls) else None
    members = sorted((each for each in members_of(bare) if each is not msgspec.UnsetType), key=lambda it: it is float)
    if len(_annotations) >= _ANNOTATIONS_MAX:
        _annotations.clear()
    found = _annotations[id(hint)] = _Annotation(hint, bare, cls, constraints, convert, members)
    return found


def from_json(hint: Any, tree: Any, reading: _Reading | None = None) -> Any:
    """Build a value of the type `hint` from the result of `parse`. Call it inside `within`."""
    if hint is type(tree) and (hint is int or hint is bool or (hint is str and tree.isascii())):
        return tree
    reading = reading or _Reading()
    _, bare, cls, constraints, convert, members = _annotations.get(id(hint)) or _analysed(hint)
    if cls is Any or cls is object:
        return _untyped(tree)
    if cls is Literal:
        return _choice(tree, {(type(each), each): each for each in bare.__args__})
    if cls is Union or cls is UnionType:
        return _union(members, tree, reading)
    if (custom := scalars.REGISTERED.get(cls)) is not None:
        stored = from_json(custom.stored_as, tree, reading)
        if issubclass(cls, Fraction):
            check_fraction(stored)
        return custom.decode(stored)
    if convert is not None:
        if (trials := reading.trials) is None or not reading.is_trial:
            return convert(bare, cls, tree, reading)
        if (key := (bare, id(tree))) not in trials.outcomes:
            try:
                outcome = convert(bare, cls, tree, reading)
            except Exception as error:  # noqa: BLE001 - the application's constructors may raise anything
                outcome = located(error, "")
            trials.outcomes[key], trials.sources[id(outcome)] = (tree, outcome), (bare, tree)
        if isinstance(outcome := trials.outcomes[key][1], NotJson):
            raise located(outcome, "")
        return outcome
    if cls in ITEMS:
        return _items(bare, cls, tree, reading)
    if cls in (*MAPPINGS, *FROZEN_MAPPINGS, abc.Mapping, abc.MutableMapping):
        return _mapping(cls, get_args(bare), tree, reading)
    value = _scalar(cls, tree)
    if constraints and reading.trials and cls in (int, float, str):  # they may tell a union's members apart
        msgspec.convert(value, Annotated[cls, *constraints])
    return value


@records.cached_per_class
def _fields(hint: Any) -> dict[str, records.RecordField]:
    return {each.encoded_name: each for each in records.fields_of(hint)}


def _without_name(hint: Any, tree: Any) -> Any:
    if type(tree) is dict and TYPE in tree and tree[TYPE] in names_of(hint):
        return {key: each for key, each in tree.items() if key != TYPE}
    return tree


def _pydantic(hint: Any, cls: Any, tree: Any, reading: _Reading, *, strict: bool | None = None) -> Any:
    reading.work = reading.work or Work()
    reader = _reader(hint)
    if reader.has_decimals:
        _check_digits(tree)
    return reader.read(_encode(_for_pydantic(hint, cls, tree)), reading.work, strict=strict)


def _check_digits(tree: Any) -> None:
    """Refuse a number that would be rounded, because pydantic reads it as a `float` first."""
    if type(tree) is Decimal and Decimal(repr(float(tree))) != tree:
        raise Undecided(f"pydantic would round the number {str(tree)[:80]}; send it as a string")
    for each in tree.values() if type(tree) is dict else tree if type(tree) is list else ():
        _check_digits(each)


def _for_pydantic(hint: Any, cls: Any, tree: Any) -> Any:
    """A model may have a field whose alias is `$type`."""
    if (stripped := _without_name(hint, tree)) is tree:
        return tree
    fields = getattr(cls, "__pydantic_fields__", {}).values()
    return tree if any(TYPE in str(each.validation_alias) for each in fields) else stripped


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
        return tree if type(tree) is int and number != tree else number  # a float would round a large integer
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


def _union(members: list[Any], tree: Any, reading: _Reading) -> Any:
    if type(tree) is dict and TYPE in tree:
        members, tree = _named_members(members, tree)
    if tree is not None:
        members = [each for each in members if each is not NoneType] or members
    if len(members) == 1:
        return from_json(members[0], tree, reading)
    outer = reading.trials, reading.is_trial
    trials = reading.trials = reading.trials or _Trials()
    try:
        reading.is_trial = True
        fitting: list[tuple[Any, Any]] = []
        failures = []
        for member in members:
            if fitting and _has_other_literal(member, tree):
                continue
            try:
                fitting.append((member, from_json(member, tree, reading)))
            except Exception as error:  # noqa: BLE001 - the application's constructors may raise anything
                if isinstance(failure := located(error, ""), Undecided):
                    raise failure from None
                failures.append((failure.problem, failure.path))
            if fitting and type(fitting[0][1]) in (str, int, float, bool, NoneType):
                return fitting[0][1]
        if not fitting:
            raise _no_member(members, failures)
        member, value = _chosen(fitting, trials, reading)
        if outer[1] or not trials.outcomes or (outer[0] is None and _is_pydantic(type(value))):
            return value
        reading.is_trial = False
        return from_json(member, tree, reading)
    finally:
        reading.trials, reading.is_trial = outer


def _has_other_literal(member: Any, tree: Any) -> bool:
    """Whether a `Literal` field rules `member` out, which is much cheaper to see than a failure."""
    _, bare, cls, _, convert, _ = _annotations.get(id(member)) or _analysed(member)
    if convert is None or type(tree) is not dict or cls in scalars.REGISTERED:
        return False
    return any(type(tree.get(name)) is str and tree[name] not in values for name, values in _literals(bare).items())


@records.cached_per_class
def _literals(hint: Any) -> Mapping[str, Collection[Any]]:
    if _is_pydantic(get_origin(hint) or hint):
        return literal_fields(_adapter(hint).core_schema)
    fields = ((name, unwrap(each.hint)[0]) for name, each in _fields(hint).items())
    return {name: get_args(each) for name, each in fields if get_origin(each) is Literal}


def _no_member(members: list[Any], failures: list[tuple[str, str]]) -> NotJson:
    """Report the failure that lies deepest in the value, or else those of all members."""
    problem, path = max(failures, key=lambda each: len(each[1]))
    if path == f".{TYPE}":
        problem = f"expected one of {', '.join(json.dumps(names_of(each)[0]) for each in members)}"
    return NotJson(problem if path else "; or ".join(dict.fromkeys(each for each, _ in failures)), path)


def _named_members(members: list[Any], tree: dict[str, Any]) -> tuple[list[Any], Any]:
    """Apply `$type`. If it names no member, it is an ordinary key, as a dict may have."""
    named = [each for each in members if tree[TYPE] in names_of(each)]
    if named and tree.keys() == {TYPE, VALUE}:
        return named, tree[VALUE]
    bare = ((each, unwrap(each)[0]) for each in named)
    return [member for member, each in bare if has_fields(get_origin(each) or each)] or members, tree


class _Fit(IntEnum):
    """How well JSON fits a class. A negative number counts the keys that pydantic has ignored."""

    COERCED = 0
    """pydantic has converted a value of another type."""
    PARTIAL = 1
    """A field has got its default."""
    EXACT = 2


def _chosen(fitting: list[tuple[Any, Any]], trials: _Trials, reading: _Reading) -> tuple[Any, Any]:
    """Return the first member and its value, unless the caller may have meant another class.

    Results have all of their fields. So a later class is ruled out if it needs a default where the
    first one needs none, and so is one that other JSON would select.
    """
    (member, value), rival = fitting[0], None
    for other, other_value in fitting[1:]:
        if not (pairs := list(conflicts(value, other_value, trials.sources))):
            continue
        fit, other_fit = _fit_of(value, other_value, trials, reading), _fit_of(other_value, value, trials, reading)
        if fit <= _Fit.COERCED and other_fit > fit:
            member, value, rival = other, other_value, None
        elif other_fit >= fit and any(starmap(hides, pairs)):
            rival = other
    if rival is None:
        return member, value
    bare, _ = unwrap(rival)
    raise ambiguity(names_of(member), names_of(rival), is_record=has_fields(get_origin(bare) or bare))


def _fit_of(value: Any, other: Any, trials: _Trials, reading: _Reading) -> int:
    """The worst fit of the records in `value`, except in the parts that it shares with `other`."""
    hint, tree = trials.sources.get(id(value), (None, None))
    cls, fit = get_origin(hint) or hint, _Fit.EXACT
    if isinstance(tree, dict | list) and has_fields(cls):
        count = len(tree.keys() - {TYPE, *tag_of(cls)} if type(tree) is dict else tree)
        if records.is_model(cls):
            if type(tree) is dict and count > (used := len(value.model_fields_set & cls.model_fields.keys())):
                return used - count
            try:
                _pydantic(hint, cls, tree, reading, strict=True)
            except ValueError:
                return _Fit.COERCED
        if count < len(records.field_names(cls) if records.is_record(cls) else _fields(hint)):
            fit = _Fit.PARTIAL
    others = [*parts_of(other)]
    shared, counterparts = {*map(id, others)}, chain(others, repeat(None))
    pairs = zip(parts_of(value), counterparts, strict=False)
    return min([fit, *(_fit_of(part, beside, trials, reading) for part, beside in pairs if id(part) not in shared)])


def _each(hints: Iterable[Any], trees: list[Any], reading: _Reading) -> list[Any]:
    values = []
    try:
        for hint, tree in zip(hints, trees, strict=True):
            values.append(from_json(hint, tree, reading))
    except Exception as error:  # noqa: BLE001 - the application's constructors may raise anything
        raise located(error, f"[{len(values)}]") from None
    return values


def _items(hint: Any, cls: Any, tree: Any, reading: _Reading) -> Any:
    if type(tree) is not list:
        raise _expected("an array", tree)
    hints = get_args(hint)
    if cls is not tuple or not hints or hints[-1] is ...:
        hints = (hints[0] if hints else Any,) * len(tree)
    if len(hints) != len(tree):
        raise NotJson(f"expected {len(hints)} items, got {len(tree)}")
    container, values = ITEMS[cls][0], _each(hints, tree, reading)
    if container in UNORDERED:
        check_hashes(values)
    return container(values)


def _mapping(cls: Any, arguments: tuple[Any, ...], tree: Any, reading: _Reading) -> Any:
    defaults: tuple[Any, ...] = (Any, Any) if cls is not Counter or not arguments else (int | float,)
    key_hint, value_hint, *_ = *arguments, *defaults
    if type(tree) is list:
        pairs = _each([tuple[key_hint, value_hint]] * len(tree), tree, reading)  # type: ignore[valid-type]
    elif type(tree) is dict:
        pairs = []
        for key, each in tree.items():
            try:
                pairs.append((_key(key_hint, key, reading), from_json(value_hint, each, reading)))
            except Exception as error:  # noqa: BLE001 - the application's constructors may raise anything
                raise located(error, f"[{json.dumps(key):.80}]") from None
    else:
        raise _expected("an object", tree)
    check_hashes([key for key, _ in pairs])
    found = dict(pairs)
    if len(found) < len(pairs):
        raise NotJson("two keys are equal")
    if cls is defaultdict:
        return defaultdict(None, found)
    return found if cls in (abc.Mapping, abc.MutableMapping) else cls(found)


def _key(hint: Any, text: str, reading: _Reading) -> Any:
    """A key whose JSON is not a string, such as an integer, is written as the text of that JSON."""
    try:
        return from_json(hint, text, reading)
    except Exception as error:  # noqa: BLE001 - the application's constructors may raise anything
        if isinstance(as_string := located(error, ""), Undecided):
            raise as_string from None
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
    reading, ambiguous = reading or _Reading(), None
    for written, tree in given.items():
        name, step = written if written in hints else current.get(written), f".{written:.80}"
        if name is None and written in declaration.removed:
            continue
        if name is None or name not in hints:
            raise NotJson(f"there is no such {noun}; there are: {', '.join(hints) or 'none'}", step)
        if name in values:
            raise NotJson(f"`{name}` is given under two names", step)
        try:
            values[name] = from_json(hints[name], tree, reading)
        except Ambiguous as error:  # it does not matter if another field rules this class out
            values[name], ambiguous = None, ambiguous or located(error, step)
        except Exception as error:  # noqa: BLE001 - the application's constructors may raise anything
            raise located(error, step) from None
    for name in required:
        if name not in values:
            raise NotJson(f"this {noun} is required", f".{name}")
    if ambiguous:
        raise ambiguous
    return values


def _record(hint: Any, cls: Any, tree: Any, reading: _Reading) -> Any:
    fields = _fields(hint)
    if type(tree) is list and records.is_named_tuple(cls) and len(tree) <= len(fields):
        tree = dict(zip(fields, tree, strict=False))
    if type(tree) is not dict:
        raise _expected(f"an object with the fields of {cls.__name__}", tree)
    given = dict(tree if TYPE in fields else _without_name(hint, tree))
    for name, tag in tag_of(cls).items():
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


@records.cached_per_class
def _is_pydantic(cls: Any) -> bool:
    modules = (base.__module__ for base in cls.__mro__)
    return hasattr(cls, "__pydantic_validator__") or any(
        each.startswith(("pydantic.", "pydantic_core")) for each in modules
    )


@records.cached_per_class
def _adapter(hint: Any) -> Any:
    adapter = import_module("pydantic").TypeAdapter(hint)
    adapter.rebuild()  # builds a deferred schema, unless that has been done
    return adapter


@records.cached_per_class
def _reader(hint: Any) -> PydanticReader:
    return PydanticReader(_adapter(hint), import_module("pydantic_core").SchemaValidator)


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


@records.cached_per_class
def _pydantic_writer(cls: type) -> Callable[[Any], Any]:
    return pydantic_writer(_adapter(cls), import_module("pydantic_core").SchemaSerializer)


def _write_pydantic(value: Any) -> Any:
    try:
        return to_json(_pydantic_writer(type(value))(value))
    except Exception:  # noqa: BLE001 - as for bytes that are not UTF-8; the call has run, and needs a result
        return _write_record(value) if records.is_record(type(value)) else repr(value)


def _write_record(value: Any) -> dict[str, Any]:
    cls = type(value)
    names = dict(zip(getattr(cls, "__struct_fields__", ()), getattr(cls, "__struct_encode_fields__", ()), strict=True))
    fields = records.values_of(value).items()
    return tag_of(cls) | {names.get(name, name): to_json(each) for name, each in fields if not name.startswith("__")}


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
