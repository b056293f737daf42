"""`Annotation`: checks a changed part of an attribute without a pass over the rest of it."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from functools import cached_property
from typing import Any, Final

import msgspec

from replog.objects.encoding import tags
from replog.objects.encoding.converters import PLAIN, Converter, Items, Map, Mismatch
from replog.objects.encoding.values import ValueCodec

_encode_known: Final = msgspec.msgpack.Encoder(enc_hook=lambda _: None).encode


class _Cache(dict[Any, Any]):
    """A dict that computes a missing value. A subscript is much faster than a call."""

    def __init__(self, compute: Callable[[Any], Any]) -> None:
        self._compute = compute

    def __missing__(self, key: Any) -> Any:
        found = self[key] = self._compute(key)
        return found


class Annotation:
    """What may be stored at one place in the state. This base class accepts everything."""

    plain: frozenset[type] = frozenset()
    """The values of these classes fit if msgpack can hold them."""
    is_resizable = True
    """A container may have any length and any keys. Otherwise `check_resized` decides."""

    def __init__(self) -> None:
        self.divided: Mapping[type, Annotation | None] = _Cache(self._divided)
        """By the class of a value: the annotation that checks each of its parts alone, if any."""
        self.parts: Mapping[Any, Annotation] = _Cache(self._part)
        """By the name or position of a field."""

    @cached_property
    def items(self) -> Annotation | None:
        """The annotation of all items of a container; None if they are fields."""
        return self

    @cached_property
    def keys(self) -> Annotation:
        """The annotation of a dict's keys."""
        return UNCHECKED

    def encode(self, value: Any) -> bytes:  # noqa: ARG002 - it accepts everything
        """Return an encoding that is the same on all nodes. Raises `Mismatch`."""
        return b""

    def check_resized(self, container: Any) -> None:
        """Raise `Mismatch` if `container` must not have the length or the keys that it has now."""

    def _divided(self, cls: type) -> Annotation | None:  # noqa: ARG002 - as above
        return self

    def _part(self, name: Any) -> Annotation:  # noqa: ARG002 - as above
        return self


UNCHECKED: Final = Annotation()


class _Declared(Annotation):
    def __init__(self, converter: Converter, has_constraints: bool) -> None:
        super().__init__()
        self._converter, self._has_constraints = converter, has_constraints
        self.plain = frozenset() if has_constraints else converter.unchecked & PLAIN
        self.is_resizable = not has_constraints and isinstance(converter, Items | Map)

    @cached_property
    def items(self) -> Annotation | None:
        return self._part(None) if isinstance(self._converter, Items | Map) else None

    @cached_property
    def keys(self) -> Annotation:
        return self._of(self._converter.keys)

    def encode(self, value: Any) -> bytes:
        converter = self._converter
        try:
            data = _encode_known(value) if converter.fits_one(value) else tags.write(converter.encode(value))
            if self._has_constraints:  # only decoding checks those such as `Meta(ge=0)`
                converter.decode(tags.parse(data))
        except Mismatch:
            raise
        except (TypeError, ValueError, OverflowError, AttributeError) as error:
            raise Mismatch(str(error)) from None
        return data

    def check_resized(self, container: Any) -> None:
        self._converter.check_resized(container)

    def _divided(self, cls: type) -> Annotation | None:
        member = self._converter.member_for(cls)
        return self if member is self._converter else None if member is None else self._of(member)

    def _part(self, name: Any) -> Annotation:
        return self._of(self._converter.part(name))

    def _of(self, converter: Converter | None) -> Annotation:
        return UNCHECKED if converter is None else _Declared(converter, self._has_constraints)


class Attributes(Annotation):
    """The annotation of an object's attributes, as a dict by name."""

    is_resizable = False

    def __init__(self, codecs: Mapping[str, ValueCodec], required: Collection[str]) -> None:
        super().__init__()
        self._codecs, self._required = codecs, required

    @cached_property
    def items(self) -> None:
        return None

    def check_resized(self, container: Any) -> None:
        for name in container:
            if name not in self._codecs:
                raise Mismatch(
                    f"`{name}` is no attribute of the state; set it in __init__, or annotate it in the class"
                )
        for name in self._required:
            if name not in container:
                raise Mismatch(f"the attribute `{name}` was deleted; set it to None instead")

    def _part(self, name: Any) -> Annotation:
        model = self._codecs[name].sorting_sets().model
        return _Declared(model.root, model.has_constraints)
