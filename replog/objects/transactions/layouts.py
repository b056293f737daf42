"""`Layout`: takes a record or a tuple apart, and builds a copy, without running its class's code.

The functions for a record class are generated, as `dataclasses` does. A loop over the fields takes
several times as long, and a scan of the state pays that for each record.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from inspect import getattr_static, ismemberdescriptor
from sys import getrefcount
from typing import Any, Final

import msgspec

from replog.objects.encoding import records

IsClean = Callable[[Any, Any], bool]
"""Whether a working value certainly equals a stored one, and nothing else refers to its parts."""
_MODEL_PARTS: Final = {
    records.UNSET_KEY: "tuple(sorted({0}.__pydantic_fields_set__))",
    records.EXTRA_KEY: "{0}.__pydantic_extra__",
    records.PRIVATE_KEY: "{0}.__pydantic_private__",
}
_NOT_COPIED: Final = frozenset({"__dict__", "__weakref__", "__orig_class__"})


class Layout:
    """The layout of a tuple. Its subclasses are those of the other values with fixed parts."""

    is_frozen = True

    def __init__(self, cls: type) -> None:
        self.cls: Any = cls

    def names(self, value: Any) -> Sequence[Any]:
        """The name, key or position of each part."""
        return getattr(value, "_fields", None) or range(len(value))

    def read(self, value: Any) -> list[Any]:
        """The parts of `value`. Raises `AttributeError` or `KeyError` for a deleted field."""
        return list(value)

    def build(self, template: Any, parts: list[Any]) -> Any:  # noqa: ARG002 - a tuple has only parts
        """Return a value like `template` that has these parts."""
        return tuple.__new__(self.cls, parts)

    def have_same_names(self, one: Any, other: Any) -> bool:
        return len(one) == len(other)

    def others(self, value: Any) -> dict[str, Any]:  # noqa: ARG002 - as above
        """The attributes of a mutable record that are no fields, which no snapshot can hold."""
        return {}


class FrozenMapLayout(Layout):
    """The layout of a `frozendict`."""

    def names(self, value: Any) -> Sequence[Any]:
        return list(value)

    def read(self, value: Any) -> list[Any]:
        return list(value.values())

    def build(self, template: Any, parts: list[Any]) -> Any:
        return self.cls(zip(template, parts, strict=True))

    def have_same_names(self, one: Any, other: Any) -> bool:
        return repr(list(one)) == repr(list(other))


class RecordLayout(Layout):
    """The layout of a dataclass, an attrs class, a struct or a pydantic model."""

    def __init__(self, cls: Any) -> None:
        super().__init__(cls)
        self.is_frozen = records.is_frozen(cls)
        self._is_model = records.is_model(cls)
        self._fields = fields = records.field_names(cls)
        self._names = (*fields, *_MODEL_PARTS) if self._is_model else fields
        slots = {name for base in cls.__mro__ for name, each in vars(base).items() if ismemberdescriptor(each)}
        self._in_dict = frozenset(
            name for name in fields if self._is_model or not ismemberdescriptor(getattr_static(cls, name, None))
        )
        self._other_slots = [] if self._is_model else sorted(slots.difference(fields, _NOT_COPIED))
        self._getters = [f"{{0}}.__dict__[{name!r}]" if self._is_model else f"{{0}}.{name}" for name in fields]
        parts = [*self._getters, *_MODEL_PARTS.values()] if self._is_model else self._getters
        source = f"def made(value): return [{', '.join(each.format('value') for each in parts)}]"
        vars(self).update(read=self._compile(source), build=self._compile(self._source_of_build()))

    def names(self, value: Any) -> Sequence[Any]:  # noqa: ARG002 - they follow from the class
        return self._names

    def have_same_names(self, one: Any, other: Any) -> bool:  # noqa: ARG002 - as above
        return True

    def others(self, value: Any) -> dict[str, Any]:
        if self.is_frozen or not self.cls.__dictoffset__ or self._in_dict.issuperset(value.__dict__):
            return {}
        return {name: it for name, it in vars(value).items() if name not in self._in_dict and name not in _NOT_COPIED}

    def fill(self, value: Any, image: Any) -> None:
        """Give the record `value` all attributes of its shallow copy `image`."""
        if self.cls.__dictoffset__:
            vars(value).clear()
            vars(value).update(vars(image))
        put: Any = msgspec.structs.force_setattr if issubclass(self.cls, msgspec.Struct) else object.__setattr__
        for name in set(self._fields) - self._in_dict:
            put(value, name, getattr(image, name))
        for name in self._model_slots():
            put(value, name, getattr(image, name))

    def cleanness_tests(self, is_clean: IsClean) -> tuple[IsClean, Callable[..., list[Any]]]:
        """Return `IsClean` for two records of this class, and a function that applies it to many.

        The latter takes keys, working values and stored values, and returns the keys of the pairs
        that fail. `is_clean` judges the parts that are not identical.
        """
        getters = self._getters
        tests = [f"len(w.__dict__) == {len(self._in_dict)}"] if self.cls.__dictoffset__ and not self.is_frozen else []
        if self._is_model:
            getters = [*getters, "{0}.__pydantic_extra__", "{0}.__pydantic_private__"]
            tests.append("w.__pydantic_fields_set__ == s.__pydantic_fields_set__")
        for own, stored in ((each.format("w"), each.format("s")) for each in getters):
            # The record and the argument are the two references to a part that nothing else holds.
            tests.append(f"({own} is {stored} or count({own}) == 2 and is_clean({own}, {stored}))")
        test = " and ".join(tests) or "True"
        many = (
            "def made(keys, working, stored): return [key for key, w, s in zip(keys, working, stored)"
            f" if not (type(w) is cls is type(s) and {test} or w is s)]"
        )
        names = {"is_clean": is_clean, "count": getrefcount}
        return self._compile(f"def made(w, s): return {test}", **names), self._compile(many, **names)

    def _model_slots(self) -> list[str]:
        if not self._is_model:
            return []
        return [
            "__pydantic_fields_set__",
            *([] if self.cls.__pydantic_root_model__ else records.OPTIONAL_PARTS.values()),
        ]

    def _source_of_build(self) -> str:
        lines = ["def made(template, parts):"]
        fields = list(enumerate(self._fields))
        if issubclass(self.cls, msgspec.Struct):
            lines.append("made = copy_struct(template)")
            lines += [f"force(made, {name!r}, parts[{at}])" for at, name in fields]
        elif self._is_model:
            items = "".join(f", {name!r}: parts[{at}]" for at, name in fields)
            lines += ["made = new(cls)", f"put(made, '__dict__', {{**template.__dict__{items}}})"]
            values = ["set(parts[-3])", "parts[-2]", "parts[-1]"]
            lines += [f"put(made, {name!r}, {each})" for name, each in zip(self._model_slots(), values, strict=False)]
        else:
            form = (
                "made.{0} = parts[{1}]"
                if self.cls.__setattr__ is object.__setattr__
                else "put(made, {0!r}, parts[{1}])"
            )
            lines += ["made = new(cls)", *(form.format(name, at) for at, name in fields)]
        if self.cls.__dictoffset__ and not self._is_model:
            lines.append("if not in_dict.issuperset(template.__dict__): copy_others(template, made)")
        if self._other_slots and not issubclass(self.cls, msgspec.Struct):
            lines.append("copy_others(template, made)")
        return "\n    ".join([*lines, "return made"])

    def _copy_others(self, template: Any, made: Any) -> None:
        """A frozen record may keep derived values beside its fields."""
        names: Iterable[str] = getattr(template, "__dict__", {}).keys() - self._in_dict - _NOT_COPIED
        for name in names:
            vars(made)[name] = vars(template)[name]
        for name in self._other_slots:
            if hasattr(template, name):
                object.__setattr__(made, name, getattr(template, name))

    def _compile(self, source: str, **names: object) -> Any:
        """The source consists of constants and of the field names of the class."""
        names |= {"cls": self.cls, "in_dict": self._in_dict, "copy_others": self._copy_others}
        names |= {"new": object.__new__, "put": object.__setattr__}
        names |= {"copy_struct": vars(msgspec.Struct.__base__)["__copy__"], "force": msgspec.structs.force_setattr}
        exec(compile(source, f"<the layout of {self.cls.__qualname__}>", "exec"), names)  # noqa: S102 - see above
        return names["made"]
