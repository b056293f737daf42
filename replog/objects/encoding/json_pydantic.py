"""Reads JSON with pydantic, and decides the unions inside its models.

pydantic's own handling of a union has two faults for a server. It validates a value against each
member, which doubles the work at each level of a recursive union, so a small request could block
the node. And if a value fits `Card | Voucher` equally, it silently takes the first class.

So this module validates with a copy of the model's *core schema*, the tree of dicts from which
pydantic builds a validator. In the copy, such a union is a tagged union whose discriminator is
`_Union.choose`. That method returns a *tag*, which names the schema that validates the value. The
chosen member still gets the original JSON, under all of pydantic's rules.

`choose` first looks at `$type`, at `Literal` fields and at the keys of the value. If several
classes remain, it runs a *trial*: it validates the value against each of them. The decision is
cached for the request, so the trial of an outer union does not repeat those of the inner ones.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from functools import partial, reduce
from itertools import starmap
from typing import Any, Final, NamedTuple

import msgspec

from replog.objects.encoding import core_schemas as schemas
from replog.objects.encoding.core_schemas import Schema
from replog.objects.encoding.json_members import TYPE, VALUE, ambiguity, conflicts, hides, without_modules
from replog.objects.encoding.json_refusals import (
    Ambiguous,
    Collisions,
    NotJson,
    Undecided,
    check_fraction,
    validation_problems,
)
from replog.objects.validation_errors import is_validation_error

_WORK_BYTES_FREE: Final = 512 * 1024
"""How many bytes of JSON the unions of any request may examine, however small it is."""
_WORK_PER_BYTE: Final = 32
"""The unions of a request may also examine each of its bytes this often."""
_SMALL_BYTES: Final = 8 * 1024
"""JSON of this size has too few keys for hash collisions to matter."""
_SCALARS: Final = frozenset(
    {"none", "bool", "int", "float", "str", "bytes", "date", "time", "datetime", "timedelta", "uuid", "literal"}
)
_ARRAYS: Final = ("list", "tuple", "set", "frozenset")
_JSON_TYPES: Final = frozenset({dict, list, str, int, float, bool, type(None)})
# Tags begin with NUL, so that they can be removed from the path of an error.
_UNDECIDED: Final = "\0all"
"""The tag that leaves the choice to pydantic's original union."""
_REUSED: Final = "\0reused"
"""The tag that skips validation during a trial, and returns the value of an earlier decision."""
_AMBIGUOUS: Final = "\0ambiguous"
"""The tag that fails on purpose, so that pydantic reports the path of an ambiguous value."""
_encode: Final = msgspec.json.Encoder(enc_hook=id).encode
"""Gives a value's size and its key in the cache. An object that is not JSON counts by identity."""


class _Decision(NamedTuple):
    """What the trials of a union have found for one value."""

    tag: str
    values: tuple[Any, ...] = ()
    """The value of the chosen member, or nothing if no member fits."""
    ambiguity: Ambiguous | None = None
    """The error to report if another member fits as well as the chosen one."""


class Work:
    """What the models of one request have cost so far, and what their unions have decided."""

    def __init__(self) -> None:
        self.bytes_left = _WORK_BYTES_FREE
        self.decisions: dict[tuple[_Union, bytes], _Decision] = {}
        """The result of the trials, by union and encoded value."""
        self.collisions = Collisions()
        self.ambiguity: Ambiguous | None = None
        """The first ambiguity outside of a trial. It is raised only if the whole model is valid."""
        self.is_trial = False
        """A union is trying a member, which it may not choose, so no ambiguity counts yet."""
        self.reused: list[tuple[Any, ...]] | None = None
        """The values of inner unions that a trial has reused. None makes it validate them anew."""
        self.is_locating = False
        """The model is validated a second time, in order to find the path of the ambiguity."""


_work: Final[ContextVar[Work]] = ContextVar("work")
"""The current request's `Work`, since pydantic passes only the value to a discriminator."""


class PydanticReader:
    """Converts JSON to one of pydantic's models or types."""

    def __init__(self, adapter: Any, validator_class: Callable[..., Any]) -> None:
        """The arguments are a `TypeAdapter`, and `pydantic_core.SchemaValidator`."""
        self._adapter, self._validator_class = adapter, validator_class
        self.has_decimals = any(each.get("type") == "decimal" for each in schemas.walk(adapter.core_schema))
        self._copies: dict[tuple[bool, bool], _Copy] = {}
        """The copies of the schema, by whether the JSON has `$type` and whether it is large."""

    def read(self, text: bytes, work: Work, *, strict: bool | None = None) -> Any:
        """Convert the JSON `text`, and charge the cost to the request's `work`.

        Raises pydantic's `ValidationError`, or `Undecided` if a union is ambiguous or too costly.
        """
        has_names, is_large = b'"$type"' in text, len(text) > _SMALL_BYTES
        if (copy := self._copies.get((has_names, is_large))) is None:
            copy = _Copy(self._adapter.core_schema, self._validator_class, has_names, is_large)
            self._copies[has_names, is_large] = copy
        if copy.validator is None:
            return self._adapter.validate_json(text, strict=strict)
        work.bytes_left += _WORK_PER_BYTE * len(text)
        work.ambiguity, token = None, _work.set(work)
        try:
            if copy.has_constructors:
                with suppress(ValueError):  # the copy only measures the work; see `_Copy`
                    copy.validator.validate_json(text)
                return self._adapter.validate_json(text, strict=strict)
            value = copy.validator.validate_json(text, strict=strict)
            if work.ambiguity is not None:
                raise _with_path(work.ambiguity, copy.validator, text, work)
            return value
        finally:
            _work.reset(token)


def _with_path(found: Ambiguous, validator: Any, text: bytes, work: Work) -> Ambiguous:
    """Return the ambiguity `found` with the path of its value, such as `.payments[2]`.

    A discriminator is not told where its value is. So the text is validated again, and this time
    the ambiguous union fails, for which pydantic reports the path.
    """
    work.is_locating = True
    try:
        validator.validate_json(text)
    except ValueError as error:
        paths = (path for problem, path in validation_problems(error) if problem.endswith(_AMBIGUOUS))
        return Ambiguous(found.problem, next(paths, ""))
    finally:
        work.is_locating = False
    return found


class _Copy:
    """A copy of a core schema in which the costly or ambiguous parts are *guarded*.

    A guarded part reports to the current `Work`. Besides unions, these are the sets and dicts of a
    large request, whose keys may be chosen to collide, and fractions, whose exponent may be huge.
    """

    def __init__(self, schema: Schema, validator_class: Callable[..., Any], has_names: bool, is_large: bool) -> None:
        self._validator_class, self._has_names, self._is_large = validator_class, has_names, is_large
        definitions = schema.get("definitions", ())
        self.originals: dict[str, Schema] = {each["ref"]: each for each in definitions}
        self.has_constructors = any(each.get("custom_init") and self._has_guards(each) for each in schemas.walk(schema))
        """Some model has its own `__init__`, which validates with the original schema.

        The copy cannot decide the unions of such a model. It skips those constructors, and serves
        only to refuse a request that would be too costly.
        """
        self._definitions = [self._copied(each, None) for each in definitions]
        root = self._copied(schema["schema"] if schema["type"] == "definitions" else schema, None)
        self.validator = self.compile(root, None) if self._has_guards(schema) else None
        """None if the copy would not differ from the original."""

    def compile(self, schema: Schema, config: Any) -> Any:
        """Build a validator for a part of the copy, which may refer to the copied definitions."""
        whole = {"type": "definitions", "schema": schema, "definitions": self._definitions}
        return schemas.compiled(self._validator_class, whole, config)

    def _is_guarded(self, schema: Schema) -> bool:
        """Whether `schema` itself needs a guard. If the JSON has `$type`, every union does."""
        if schema.get("type") == "union":  # only several members with classes are ambiguous, or slow
            return self._has_names or schemas.has_rivals(schema)
        return schemas.is_fraction(schema) or (self._is_large and schemas.hashed_part(schema) is not None)

    def _has_guards(self, schema: Schema) -> bool:
        """Whether any part of `schema` needs a guard, or of the definitions that it refers to."""
        pending, unseen = [schema], dict(self.originals)
        while pending:
            for each in schemas.walk(pending.pop()):
                if self._is_guarded(each):
                    return True
                if each.get("schema_ref") in unseen:
                    pending.append(unseen.pop(each["schema_ref"]))
        return False

    def _copied(self, schema: Schema, config: Any) -> Schema:
        """Copy `schema` with its guards. `config` is that of the nearest enclosing model."""
        config = schema.get("config", config)
        copy = schemas.with_inner(schema, lambda each: self._copied(each, config))
        if self.has_constructors and "custom_init" in copy:
            copy["custom_init"] = False
        if not self._is_guarded(schema):
            return copy
        if schema["type"] == "union":
            return _Union(self, schema, copy, config).schema
        if (part := schemas.hashed_part(schema)) is not None:
            return copy | {part: schemas.calling(_count_hash, copy.get(part, {"type": "any"}))}
        return schemas.tagged(_check_fraction, {_UNDECIDED: copy}, copy)


class _Member:
    """What a quick look at a value can tell about one member of a union."""

    def __init__(self, schema: Schema, originals: dict[str, Schema]) -> None:
        full_name = schemas.name_of(schema, originals)
        self.names = without_modules(full_name), full_name
        self.has_classes = schemas.has_classes(schema)
        self.is_record = schemas.unwrapped(schema, originals, any_function=True)["type"] in schemas.RECORDS
        bare = schemas.unwrapped(schema, originals)
        self.fields = schemas.fields_of(bare, originals)
        self.literals, kind = schemas.literals_of(self.fields), bare["type"]
        self.takes_object = kind not in _SCALARS and kind not in _ARRAYS
        self.takes_array = kind not in _SCALARS and self.fields is None
        self.takes_scalar = kind not in _ARRAYS and self.fields is None

    def may_take(self, value: Any) -> bool:
        """Whether this member may fit `value`. It is False only if pydantic would refuse it."""
        if type(value) is not dict:
            return self.takes_array if type(value) is list else self.takes_scalar
        for keys, is_required, _ in self.fields or ():
            if is_required and keys and keys.isdisjoint(value):
                return False
        for name, values in self.literals.items():
            if type(given := value.get(name)) in (str, int) and given not in values:
                return False
        return self.takes_object

    def needs_default(self, value: Any) -> bool:
        """Whether the JSON object `value` omits one of this member's fields."""
        return any(each.keys and each.keys.isdisjoint(value) for each in self.fields or ())


class _Union:
    """One guarded union. Its `schema` is the tagged union that replaces it in the copy.

    A member is identified by its position in the union, which this class calls `at`.
    """

    def __init__(self, owner: _Copy, original: Schema, copy: Schema, config: Any) -> None:
        self._owner, self._config = owner, config
        self._members = [_Member(each, owner.originals) for each in schemas.choices_of(original)]
        self._schemas, self._mode = schemas.choices_of(copy), copy.get("mode", "smart")
        self._by_literal = _selectors(self._members)
        self._validators: dict[tuple[int, ...], Any] = {}
        choices = {_UNDECIDED: copy, _AMBIGUOUS: schemas.calling(_fail), _REUSED: schemas.calling(_reuse)}
        own_error = {key: each for key, each in copy.items() if key.startswith("custom_error")}
        for at, each in enumerate(self._schemas):
            choices[_member_tag(at)] = {"type": "custom-error", "schema": each, **own_error} if own_error else each
            choices[_named_tag(at)] = schemas.calling(partial(self._read_named, at))
        self.schema = schemas.tagged(self.choose, choices, copy)

    def choose(self, value: Any) -> str:
        """Return the tag of the schema that is to validate `value`."""
        work = _work.get()
        try:
            text = _encode(value)
        except (TypeError, ValueError):  # a validator has replaced the JSON
            return _UNDECIDED
        work.bytes_left -= len(text)
        if work.bytes_left < 0:
            raise Undecided("the unions of the model take too long to resolve; give them a discriminator")
        named = self._named(value) if type(value) is dict and TYPE in value else None
        if self._owner.has_constructors and named is not None:
            raise Undecided(f"{TYPE} has no effect in a model with its own __init__; use a discriminator")
        if type(value) not in _JSON_TYPES or self._owner.has_constructors:
            return _UNDECIDED
        if named is not None:
            return _named_tag(named)
        for name, tags in self._by_literal if type(value) is dict else ():
            if type(given := value.get(name)) is str and given in tags:
                return tags[given]
        candidates = [at for at, each in enumerate(self._members) if each.may_take(value)]
        if not candidates and type(value) is dict:  # the errors of one member are enough
            candidates = [at for at, each in enumerate(self._members) if each.takes_object][:1]
        if len(candidates) == 1:
            return _member_tag(candidates[0])
        if sum(self._members[at].has_classes for at in candidates) < 2:
            return _UNDECIDED  # without rival classes, pydantic's choice is cheap and no guess
        if (key := (self, text)) not in work.decisions:
            outer, work.is_trial = (work.is_trial, work.reused), True
            try:
                work.decisions[key] = self._decide(value, candidates, work)
            except (NotJson, RecursionError):
                raise
            except Exception:  # noqa: BLE001 - a validator needs the other fields, which a trial lacks
                work.decisions[key] = _Decision(_UNDECIDED)
            finally:
                work.is_trial, work.reused = outer
        tag, values, found = work.decisions[key]
        if work.reused is not None and tag != _UNDECIDED:
            work.reused.append(values)
            return _REUSED
        if found is None or work.is_trial:
            return tag
        work.ambiguity = work.ambiguity or found
        return _AMBIGUOUS if work.is_locating else tag

    def _named(self, value: dict[str, Any]) -> int | None:
        """Return the position of the member that the key `$type` of `value` names, if any.

        If a member has a field of that name, `$type` is an ordinary key.
        """
        if any(TYPE in field.keys for each in self._members for field in each.fields or ()):
            return None
        is_wrapped = value.keys() == {TYPE, VALUE}
        named = [at for at, it in enumerate(self._members) if value[TYPE] in it.names and (is_wrapped or it.is_record)]
        return named[0] if len(named) == 1 else None

    def _read_named(self, at: int, value: dict[str, Any]) -> Any:
        """Validate `value` as the member that it names, without `$type` or a `$value` wrapper."""
        rest = {key: each for key, each in value.items() if key != TYPE}
        _, read = self._best((at,), json.dumps(rest[VALUE] if rest.keys() == {VALUE} else rest))
        return read

    def _decide(self, value: Any, candidates: list[int], work: Work) -> _Decision:
        """Try each of `candidates`, find pydantic's choice, and note whether it is ambiguous."""
        text, fitting = json.dumps(value), {}
        reused: dict[int, list[tuple[Any, ...]]] = {}
        for at in candidates:
            work.reused = reused[at] = []
            try:
                _, fitting[at] = self._best((at,), text)
            except ValueError as error:
                if not is_validation_error(type(error)):
                    raise
            if fitting and self._mode == "left_to_right":  # the author has asked for the first one
                break
        if not fitting:  # the key of a dict may still fit, since pydantic converts its text
            return _Decision(_member_tag(candidates[0]) if type(value) in (dict, list) else _UNDECIDED)

        def preferred(first: int, second: int) -> int:
            # pydantic also counts the fields of nested models, but not those of a reused value.
            work.reused = [] if reused[first] == reused[second] else None
            chosen, _ = self._best((first, second), text)
            return chosen

        best = reduce(preferred, fitting)
        member, decision = self._members[best], _Decision(_member_tag(best), (fitting[best],))
        of_classes = {id(each) for at, each in fitting.items() if self._members[at].is_record}
        # The choice is a guess if a later member would have won in the opposite order, and no JSON
        # could select that member. A rival that lacks a field is a worse fit than a complete one.
        for at in fitting:
            rival = self._members[at]
            if at <= best or (rival.needs_default(value) and not member.needs_default(value)):
                continue
            is_hidden = any(starmap(hides, conflicts(fitting[best], fitting[at], of_classes)))
            if is_hidden and preferred(at, best) == at:
                return decision._replace(ambiguity=ambiguity(member.names, rival.names, is_record=rival.is_record))
        return decision

    def _best(self, members: tuple[int, ...], text: str) -> tuple[int, Any]:
        """Validate `text` with a union of `members`. Return the chosen position, and the value."""
        if members not in self._validators:
            choices = [schemas.calling(partial(_pair, at), self._schemas[at]) for at in members]
            self._validators[members] = self._owner.compile({"type": "union", "choices": choices}, self._config)
        found: tuple[int, Any] = self._validators[members].validate_json(text)
        return found


def _selectors(members: list[_Member]) -> list[tuple[str, dict[str, str]]]:
    """Return the `Literal` fields that work as a discriminator, with the tag of each value.

    If all classes of a union have a field such as `kind: Literal["card"]`, a value of `kind` that
    only one class allows selects that class without a trial.
    """
    found: dict[str, dict[str, str]] = {}
    for at, member in enumerate(members):
        for name, values in member.literals.items():
            others = [each for each in members if each is not member and each.takes_object]
            if all(name in each.literals for each in others):
                own = (it for it in values if not any(it in each.literals[name] for each in others))
                found.setdefault(name, {}).update(dict.fromkeys(own, _member_tag(at)))
    return [*found.items()]


def _member_tag(at: int) -> str:
    """The tag of the member at position `at` of its union."""
    return f"\0{at}"


def _named_tag(at: int) -> str:
    """The tag of that member for a value with `$type`, which must be removed before validation."""
    return f"\0named{at}"


def _pair(at: int, value: Any) -> tuple[int, Any]:
    """Mark a validated value with its member's position, which pydantic would not report."""
    return at, value


def _count_hash(value: Any) -> Any:
    return _work.get().collisions.add(value)


def _check_fraction(value: Any) -> str:
    check_fraction(value)
    return _UNDECIDED


def _reuse(_value: Any) -> Any:
    """The validator of `_REUSED`: return the value that `choose` has just taken from the cache."""
    reused = _work.get().reused
    if not (reused and reused[-1]):
        raise ValueError("no member of the union fits")
    (value,) = reused[-1]
    return value


def _fail(_value: Any) -> None:
    raise ValueError(_AMBIGUOUS)
