"""Uniform access to classes with fields: dataclasses, attrs, msgspec and pydantic classes.

attrs and pydantic are optional, so their classes are recognized by their attributes.
"""

from __future__ import annotations

import dataclasses
import sys
from collections.abc import Callable, Iterable, Mapping
from enum import Enum
from functools import lru_cache
from types import UnionType
from typing import Annotated, Any, Final, Generic, Literal, NamedTuple, TypeVar, Union, get_args, get_origin

import msgspec

from replog.objects.deferred_annotations import annotations_of, evaluate, is_class_variable, type_parameters

_R = TypeVar("_R")
UNSET_KEY: Final = "__unset__"
EXTRA_KEY: Final = "__extra__"
PRIVATE_KEY: Final = "__private__"
"""The parts of a pydantic model besides its fields. They are encoded like optional fields."""
OPTIONAL_PARTS: Final = {EXTRA_KEY: "__pydantic_extra__", PRIVATE_KEY: "__pydantic_private__"}
Variables = Mapping[Any, Any]
"""The bindings of a generic class's type variables."""


class RecordField(NamedTuple):
    name: str
    hint: Any
    is_required: bool
    encoded_name: str


class Default(NamedTuple):
    """The default of a field: a value, or else a factory."""

    value: Any
    factory: Callable[..., Any] | None = None
    takes_self: bool = False

    def make(self, record: object) -> Any:
        if self.factory is None:
            return self.value
        return self.factory(record) if self.takes_self else self.factory()


def cached_per_class(function: Callable[[Any], _R]) -> Callable[[Any], _R]:
    return lru_cache(maxsize=1_000)(function)


def is_model(cls: type) -> bool:
    """Whether `cls` is a pydantic v2 model."""
    return hasattr(cls, "__pydantic_fields_set__") and hasattr(cls, "model_fields")


def is_named_tuple(cls: type) -> bool:
    return issubclass(cls, tuple) and hasattr(cls, "_fields")


def is_typed_dict(cls: type) -> bool:
    return issubclass(cls, dict) and hasattr(cls, "__required_keys__")


def is_record(cls: type) -> bool:
    return (
        issubclass(cls, msgspec.Struct)
        or dataclasses.is_dataclass(cls)
        or hasattr(cls, "__attrs_attrs__")
        or is_model(cls)
    )


@cached_per_class
def field_names(cls: Any) -> tuple[str, ...]:
    """The field names of a record class; empty for any other type."""
    if issubclass(cls, msgspec.Struct):
        return tuple(cls.__struct_fields__)
    if dataclasses.is_dataclass(cls):
        return tuple(field.name for field in dataclasses.fields(cls))
    if is_model(cls):
        return tuple(cls.model_fields)
    return tuple(field.name for field in getattr(cls, "__attrs_attrs__", ()))


@cached_per_class
def is_frozen(cls: Any) -> bool:
    """Whether the record class `cls` forbids assignment to its fields."""
    if issubclass(cls, msgspec.Struct):
        return bool(cls.__struct_config__.frozen)
    if dataclasses.is_dataclass(cls):
        return bool(cls.__dataclass_params__.frozen)  # type: ignore[union-attr]  # typeshed lacks it
    if is_model(cls):
        return bool(cls.model_config.get("frozen")) and not cls.__private_attributes__
    return bool(cls.__setattr__.__name__ == "_frozen_setattrs")  # attrs installs this function


def post_init(cls: type) -> Callable[[Any], None] | None:
    """The hook that completes a new instance."""
    return getattr(cls, "__post_init__", None) or getattr(cls, "__attrs_post_init__", None)


def fields_of(hint: Any) -> list[RecordField]:
    """The fields of a record, `NamedTuple` or `TypedDict` class, with type variables replaced."""
    cls = get_origin(hint) or hint
    if issubclass(cls, msgspec.Struct):
        return [
            RecordField(each.name, each.type, each.required, each.encode_name) for each in msgspec.structs.fields(hint)
        ]
    if is_model(cls):
        cls.model_rebuild()  # resolves forward references, unless that has been done
        own = [RecordField(name, each.annotation, each.is_required(), name) for name, each in cls.model_fields.items()]
        if cls.model_config.get("use_enum_values"):
            own = [field._replace(hint=_with_enum_values(field.hint)) for field in own]
        hidden = {UNSET_KEY: list[str], EXTRA_KEY: dict[str, Any], PRIVATE_KEY: dict[str, Any]}
        return own + [RecordField(name, each, False, name) for name, each in hidden.items()]
    hints = _field_types(cls)
    if is_typed_dict(cls):
        required = {name: _is_required_key(cls, name, each) for name, each in hints.items()}
    elif is_named_tuple(cls):
        required = {name: name not in cls._field_defaults for name in cls._fields}
    else:
        required = {name: name not in decoding_defaults(cls) for name in field_names(cls)}
        hints = {**{each.name: each.type for each in getattr(cls, "__attrs_attrs__", ()) if each.type}, **hints}
    variables = class_variables(cls, hint if get_args(hint) else None)
    return [
        RecordField(name, substitute(hints.get(name, Any), variables), each, name) for name, each in required.items()
    ]


def _field_types(cls: type) -> dict[str, Any]:
    """Like `get_type_hints`, but a `ClassVar` is no field, so its names need not exist."""
    hints: dict[str, Any] = {}
    for base in reversed(cls.__mro__):
        if own := {name: hint for name, hint in annotations_of(base).items() if not is_class_variable(hint)}:
            module = getattr(sys.modules.get(base.__module__), "__dict__", {})
            hints |= evaluate(own, dict(vars(base)), module | type_parameters(base))
    return hints


def _with_enum_values(hint: Any) -> Any:
    """Also allow the values of each enum in `hint`. A default stays a member of the enum."""
    if isinstance(hint, type) and issubclass(hint, Enum):
        return Union[hint, Literal[tuple(each.value for each in hint)]]  # noqa: UP007 - built at run time
    origin = get_origin(hint)
    if origin not in (Union, UnionType, list, set, frozenset, tuple, dict):
        return hint
    generic: Any = Union if origin is UnionType else origin
    return generic[tuple(map(_with_enum_values, get_args(hint)))]


def _is_required_key(cls: Any, name: str, hint: Any) -> bool:
    """`__required_keys__` is wrong under `from __future__ import annotations`."""
    marker = getattr(get_origin(hint), "_name", None)
    if marker == "ReadOnly" or get_origin(hint) is Annotated:
        return _is_required_key(cls, name, get_args(hint)[0])
    return marker == "Required" or (marker != "NotRequired" and name in cls.__required_keys__)


@cached_per_class
def defaults_of(hint: Any) -> dict[str, Default]:
    """The defaults of the optional fields of a record or `NamedTuple` class."""
    cls: Any = get_origin(hint) or hint
    if issubclass(cls, msgspec.Struct):
        return {each.name: _default(each) for each in msgspec.structs.fields(hint) if not each.required}
    if is_model(cls):
        return {name: _default(each) for name, each in cls.model_fields.items() if not each.is_required()}
    if is_record(cls):
        return _defaults(dataclasses.fields(cls) if dataclasses.is_dataclass(cls) else cls.__attrs_attrs__)
    return {name: Default(value) for name, value in getattr(cls, "_field_defaults", {}).items()}


@cached_per_class
def decoding_defaults(cls: Any) -> dict[str, Default]:
    """For a dataclass with an attrs base, only those of the base. Command tags depend on that."""
    fields = getattr(cls, "__attrs_attrs__", None)
    return _defaults(fields) if fields else defaults_of(cls)


def _defaults(fields: Iterable[Any]) -> dict[str, Default]:
    """Leaves out the required fields, whose default is `MISSING`, or `NOTHING` in attrs."""
    found = ((field.name, _default(field)) for field in fields)
    return {
        name: each for name, each in found if each.value is not dataclasses.MISSING and repr(each.value) != "NOTHING"
    }


def _default(field: Any) -> Default:
    factory = getattr(field, "default_factory", getattr(field.default, "factory", None))  # attrs wraps it
    if callable(factory):
        return Default(None, factory, getattr(field.default, "takes_self", False))
    return Default(field.default)


def values_of(record: Any) -> Mapping[str, Any]:
    """The values of `fields_of` in one instance. Unset ones are left out."""
    cls = type(record)
    if cls is dict:
        return record  # type: ignore[no-any-return]  # a TypedDict
    if is_named_tuple(cls):
        return dict(zip(cls._fields, record, strict=True))
    names = field_names(cls)
    found = {name: value for name in names if (value := getattr(record, name, msgspec.UNSET)) is not msgspec.UNSET}
    if is_model(cls):
        unset = [name for name in names if name not in record.__pydantic_fields_set__]
        hidden = {UNSET_KEY: unset, EXTRA_KEY: record.__pydantic_extra__, PRIVATE_KEY: record.__pydantic_private__}
        found.update((name, value) for name, value in hidden.items() if value)
    return found


def build(cls: Any, values: dict[str, Any]) -> Any:
    """The inverse of `values_of`. Missing fields get their defaults."""
    if is_typed_dict(cls):
        return values
    if issubclass(cls, msgspec.Struct):
        return cls(**values)
    if is_named_tuple(cls):
        return cls._make([values[name] if name in values else cls._field_defaults[name] for name in cls._fields])
    if is_model(cls):
        return _build_model(cls, values)
    record = object.__new__(cls)
    for name in field_names(cls):
        object.__setattr__(record, name, values[name] if name in values else decoding_defaults(cls)[name].make(record))
    hook = post_init(cls)
    if hook is not None:
        hook(record)
    return record


def _build_model(cls: Any, values: dict[str, Any]) -> Any:
    """Validators do not run again: they have run at the caller, and may change a value."""
    extra = values.pop(EXTRA_KEY, {})
    private = values.pop(PRIVATE_KEY, {})
    unset = values.pop(UNSET_KEY, ())
    fields = {
        name: values[name] if name in values else field.get_default(call_default_factory=True)
        for name, field in cls.model_fields.items()
    }
    for name, attribute in cls.__private_attributes__.items():
        if name not in private and (attribute.default_factory or repr(attribute.default) != "PydanticUndefined"):
            private[name] = attribute.default_factory() if attribute.default_factory else attribute.get_default()
    model = cls.__new__(cls)
    model.__setstate__(
        {
            "__dict__": fields,
            "__pydantic_fields_set__": {*values, *extra}.difference(unset),
            "__pydantic_extra__": extra if extra or cls.model_config.get("extra") == "allow" else None,
            "__pydantic_private__": private if cls.__private_attributes__ else None,
        }
    )
    return model


def class_variables(cls: type, alias: Any) -> Variables:
    """The bindings given by the `alias` `Dict[str, int]` or by `class Prices(Dict[str, int])`."""
    found: dict[Any, Any] = {}
    aliases = [alias]
    for base in cls.__mro__:
        aliases += base.__dict__.get("__orig_bases__", ())
    for each in aliases:
        origin = get_origin(each)
        if origin is not None and origin is not Generic:
            for variable, value in zip(getattr(origin, "__parameters__", ()), get_args(each), strict=False):
                found.setdefault(variable, substitute(value, found))
    return found


def substitute(hint: Any, variables: Variables) -> Any:
    """Replace the type variables in `hint`; unbound ones become `Any`."""
    if isinstance(hint, TypeVar):
        return variables.get(hint, Any)
    parameters = getattr(hint, "__parameters__", ())
    if not parameters or isinstance(hint, type):
        return hint
    return hint[tuple(variables.get(each, Any) for each in parameters)]
