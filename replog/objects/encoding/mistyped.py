"""Stores the values of a state that contradict their annotation, from cluster version 14 on.

Python does not enforce annotations, and checking each command would cost a pass over the state. So
a `None` can end up in a `str` field after its call was acknowledged. The smallest part that does
not fit is then encoded by its runtime type, inside a tag::

    {"cents": 1190, "city": Ext(82, ["mistyped", None])}

The tag's content describes itself. It decodes to the same value under any later annotation, and the
conversions between schemas leave it alone.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from copy import deepcopy
from enum import Enum
from fractions import Fraction
from functools import cached_property
from itertools import chain
from types import ModuleType
from typing import Any, Final, NamedTuple

import msgspec

from replog.objects.declarations import declared
from replog.objects.encoding import records, scalars, tags
from replog.objects.encoding.converters import Alternatives, Anything, Converter, Mismatch, Options, attempt
from replog.objects.encoding.loading import load_records
from replog.objects.encoding.model import TypeModel
from replog.objects.encoding.tags import MISTYPED, Tagged
from replog.objects.encoding.values import ValueCodec, describe

_ENCODING_ERRORS: Final = (TypeError, ValueError, OverflowError)
_INSTANCE: Final = "instance"
"""The tag of a record, an enum member or a value of a registered type. It names the class."""
_EXTRA_TYPES: Final[dict[str, tuple[type, Callable[[Any], Any], Callable[[Any], Any]]]] = {
    "large int": (int, hex, lambda text: int(text, 16)),
    "surrogates": (str, lambda it: it.encode(errors="surrogatepass"), lambda it: it.decode(errors="surrogatepass")),
    "complex": (complex, lambda it: [it.real, it.imag], lambda parts: complex(*parts)),
    "Fraction": (Fraction, lambda it: [it.numerator, it.denominator], lambda parts: Fraction(*parts)),
    "range": (range, lambda it: [it.start, it.stop, it.step], lambda parts: range(*parts)),
}
"""By the name of its tag: a standard type with values that `Any` refuses, and its conversions."""
_TAG_START: Final = re.escape(bytes([tags.CODE]) + tags.write([MISTYPED, None])[:-1])
_find_tag: Final = re.compile(_TAG_START).search
_find_tag_of_object: Final = re.compile(_TAG_START + rb"[\x80-\x9f\xc7-\xc9\xd4-\xd8\xdc-\xdf]").search
"""The last byte begins a msgpack map, array or extension."""


class KnownClasses:
    """The classes that a mistyped value may have, besides the standard types.

    A restarted node must find the class before any command has run, and stored data never names a
    module to import. So only the classes count that the object's annotations or its modules'
    globals refer to, and those that an imported module exports.
    """

    def __init__(self, namespaces: Iterable[Mapping[str, Any]]) -> None:
        """If several classes have the same name, the one in the earliest namespace counts."""
        self._namespaces = list(namespaces)
        self._found: dict[str, Any] = {}

    def find(self, name: str) -> Any:
        """Return the class that has this name, or else one that had it, or None."""
        if name not in self._found:
            classes = list(_storable_classes(self._candidates(name)))
            current = (cls for cls in classes if cls.__name__ == name)
            former = (cls for cls in classes if name in declared(cls).former)
            self._found[name] = next(chain(current, former), None)
        return self._found[name]

    def _candidates(self, name: str) -> list[Any]:
        values = [each for names in self._namespaces for each in list(names.values())]
        for module in dict.fromkeys(each for each in values if type(each) is ModuleType):
            values += vars(module).values()
            # A package may export a class on first use, which a restarted process has not made.
            with suppress(Exception):
                values.append(getattr(module, name))
        return values


def _storable_classes(values: Iterable[Any]) -> Iterator[type]:
    for cls in values:
        with suppress(Exception):  # a metaclass may fail on the lookup of any attribute
            if issubclass(type(cls), type) and (
                cls in scalars.REGISTERED
                or issubclass(cls, Enum)
                or records.is_record(cls)
                or records.is_named_tuple(cls)
            ):
                yield cls


class StoredValue(NamedTuple):
    data: bytes
    mismatch: str = ""
    """Describes the first part that contradicts the annotation; empty if there is none."""
    slices: Sequence[bytes] = ()
    """If it is a collection that was encoded in slices: the encoding of each, in order."""


class AttributeCodec(ValueCodec):
    """The codec of one attribute. `encode` refuses a mistyped value, and `store` does not."""

    def __init__(self, where: str, hint: Any, stores_mistyped: Callable[[], bool]) -> None:
        """`stores_mistyped` tells whether the cluster version allows the tag yet."""
        super().__init__(where, hint, "state")
        self._stores_mistyped = stores_mistyped
        self.known_classes = KnownClasses(())

    def store(self, value: Any) -> StoredValue:
        """Encode `value` for a snapshot. Raises like `encode` if a part has no encoding at all."""
        if not self._stores_mistyped():
            return StoredValue(self.encode(value))
        try:
            data = self.encode(value)
            if self.model.has_constraints and not self._tolerant.fits([value]):
                super().load(data)  # `encode` does not check constraints such as `Meta(ge=0)`
        except _ENCODING_ERRORS as error:
            if isinstance(error.__context__, RecursionError):
                raise
            return StoredValue(tags.write(self._tolerant.encode(value)), describe(error))
        return StoredValue(data)

    def decode(self, data: bytes | msgspec.Raw) -> Any:
        return self._tolerant.decode(tags.parse(data)) if has_mistyped(data) else super().decode(data)

    @cached_property
    def _tolerant(self) -> Converter:
        return tolerant_converter(self.model, self.options, self.known_classes)

    def load(self, data: bytes | msgspec.Raw) -> Any:
        return self._tolerant_loader.decode(tags.parse(data)) if has_mistyped(data) else super().load(data)

    @cached_property
    def _tolerant_loader(self) -> Converter:
        return tolerant_converter(self.loading_model, self.options, self.known_classes)


def tolerant_converter(model: TypeModel, options: Options, known_classes: KnownClasses) -> Converter:
    """Return a converter for the values of `model` that also accepts mistyped parts."""
    return _Tolerant(model.root, _ByRuntimeType(known_classes, options, keeps_stored=model.keeps_stored), {})


def has_mistyped(data: bytes | msgspec.Raw) -> bool:
    """Whether `data` has the bytes of the tag. A `bytes` value can have them too."""
    return _find_tag(memoryview(data)) is not None


def has_mistyped_object(data: msgspec.Raw) -> bool:
    """Like `has_mistyped`, but None, booleans, plain numbers, strings and bytes do not count."""
    return _find_tag_of_object(memoryview(data)) is not None


def _is_writable(tree: Any) -> bool:
    """Whether msgpack can hold `tree`. It has no integers beyond 64 bits and no lone surrogates."""
    try:
        tags.write(tree)
    except _ENCODING_ERRORS:
        return False
    return True


class _Tolerant(Converter):
    """Converts like `strict`, but falls back on the runtime type for each part that it refuses."""

    def __init__(self, strict: Converter, fallback: Converter, made: dict[Converter, _Tolerant]) -> None:
        """`made` has the tolerant version of each converter so far, as types can be recursive."""
        made[strict] = self
        self.name, self.info, self.classes, self.encodings = strict.name, strict.info, strict.classes, strict.encodings
        self._strict, self._fallback = strict, fallback
        self._declared = strict.with_parts(lambda part: made.get(part) or _Tolerant(part, fallback, made))

    def fits(self, values: list[Any]) -> bool:
        return self._declared.fits(values) and _is_writable(values) and self._declared.meets_constraints(values)

    def encode_each(self, values: list[Any], keys: list[Any] | None = None) -> list[Any]:
        """Bisect, so that one mistyped item does not move all the others to the slow path."""
        if len(values) <= 16 or not any(self.fits([each]) for each in (values[0], values[-1])):
            return super().encode_each(values, keys)
        keys, middle = keys or list(range(len(values))), len(values) // 2
        encoded = []
        for half in (slice(middle), slice(middle, None)):
            encoded += values[half] if self.fits(values[half]) else self.encode_each(values[half], keys[half])
        return encoded

    def encode(self, value: Any) -> Any:
        if isinstance(self._strict, Alternatives):
            # In `list[int] | list[str]`, a tolerant first member would accept every list.
            with suppress(*_ENCODING_ERRORS):
                tree = self._strict.encode(value)
                self._strict.decode(tags.parse(tags.write(tree)))
                if self._strict.meets_constraints([value]):  # or a float member has decoded an int
                    return tree
        try:
            tree = self._declared.encode(value)
            if _is_writable(tree) and self._declared.meets_constraints([value]):
                return tree
        except _ENCODING_ERRORS as error:
            if isinstance(error, Mismatch) and error.path:
                raise  # the fallback has already refused a part
        return Tagged(MISTYPED, self._fallback.encode(value))

    def decode(self, tree: Any) -> Any:
        if type(tree) is Tagged and tree.name == MISTYPED:
            return self._fallback.decode(tree.content)
        return self._declared.decode(tree)


class _ByRuntimeType(Anything):
    """Extends `Any` to the `KnownClasses` and the `_EXTRA_TYPES`. It consults no annotation."""

    unchecked = frozenset()

    def __init__(self, known: KnownClasses, options: Options, *, keeps_stored: bool) -> None:
        super().__init__(options)
        self._known, self._keeps_stored = known, keeps_stored

    def fits(self, values: list[Any]) -> bool:
        return super().fits(values) and _is_writable(values)

    def encode(self, value: Any) -> Any:
        cls = type(value)
        for name, (extra, take_apart, _) in _EXTRA_TYPES.items():
            if cls is extra and not _is_writable(value):
                return Tagged(name, self.encode(take_apart(value)))
        if cls.__module__ == "builtins" or self._known.find(cls.__name__) is not cls:
            return super().encode(value)
        if cls in scalars.REGISTERED:
            content = attempt(scalars.REGISTERED[cls].encode, value)
        else:
            content = value.value if isinstance(value, Enum) else dict(records.values_of(value))
        return Tagged(_INSTANCE, self.encode(content), cls.__name__)

    def unsupported(self, cls: type) -> Mismatch:
        return Mismatch(f"`{cls.__name__}` has no encoding; replace the value with a command")

    def decode(self, tree: Any) -> Any:
        if type(tree) is Tagged and tree.name in _EXTRA_TYPES:
            return attempt(_EXTRA_TYPES[tree.name][2], self.decode(tree.content))
        if type(tree) is Tagged and tree.name == _INSTANCE:
            return attempt(self._instance, self.decode(tree.content), *tree.details)
        return super().decode(tree)

    def _instance(self, content: Any, name: str) -> Any:
        cls = self._known.find(name)
        if cls is None:
            raise Mismatch(f"a stored value is a `{name}`; keep that class until a command has replaced the value")
        if cls in scalars.REGISTERED:
            return scalars.REGISTERED[cls].decode(content)
        if issubclass(cls, Enum):
            return cls(content)
        declaration = declared(cls)
        renamed = {old: new for new, former in declaration.renamed.items() for old in former}
        fields = {renamed.get(field, field): each for field, each in content.items()}
        names = cls._fields if records.is_named_tuple(cls) else records.field_names(cls)
        for field in sorted(fields.keys() - {*names, records.UNSET_KEY, records.EXTRA_KEY, records.PRIVATE_KEY}):
            if field not in declaration.removed:
                raise Mismatch(f"a stored `{name}` has the field `{field}`; declare it as renamed or removed")
            del fields[field]
        if not self._keeps_stored:
            return records.build(cls, fields)
        columns = {field: [deepcopy(each)] for field, each in fields.items()}
        return load_records(cls, columns, 1, lambda field, _: (fields[field], None), is_state=True)[0]
