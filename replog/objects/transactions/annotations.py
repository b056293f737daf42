"""`Annotation`: checks a changed part of an attribute without a pass over the rest of it."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from functools import cached_property
from typing import Any, Final

import msgspec

from replog.objects.encoding import tags
from replog.objects.encoding.converters import PLAIN, Converter, Mismatch
from replog.objects.encoding.values import ValueCodec

_encode_known: Final = msgspec.msgpack.Encoder(enc_hook=lambda _: None).encode


class Annotation:
    """What may be stored at one place in the state. This base class accepts everything."""

    plain: frozenset[type] = frozenset()
    """The values of these classes fit if msgpack can hold them."""

    def encode(self, value: Any) -> bytes:  # noqa: ARG002 - it accepts everything
        """Return an encoding that is the same on all nodes. Raises `Mismatch` unless `value` fits."""
        return b""

    def divided(self, cls: type) -> Annotation | None:  # noqa: ARG002 - as above
        """Return the annotation whose `part` checks each part of a `cls` alone, if there is one."""
        return self

    def part(self, key: Any) -> Annotation:  # noqa: ARG002 - as above
        """Return the annotation of a field, or of an item."""
        return self

    @cached_property
    def keys(self) -> Annotation:
        """The annotation of a dict's keys."""
        return UNCHECKED

    def check_resized(self, container: Any) -> None:
        """Raise `Mismatch` if `container` must not have the length or the keys that it has now."""


UNCHECKED: Final = Annotation()


class _Declared(Annotation):
    def __init__(self, converter: Converter, has_constraints: bool) -> None:
        self._converter, self._has_constraints = converter, has_constraints
        self.plain = frozenset() if has_constraints else converter.unchecked & PLAIN
        self._divided: dict[type, Annotation | None] = {}
        self._parts: dict[Converter | None, Annotation] = {None: UNCHECKED}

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

    def divided(self, cls: type) -> Annotation | None:
        if cls not in self._divided:
            member = self._converter.member_for(cls)
            self._divided[cls] = self if member is self._converter else member and self._of(member)
        return self._divided[cls]

    def part(self, key: Any) -> Annotation:
        converter = self._converter.part(key)
        return self._parts.get(converter) or self._of(converter)

    @cached_property
    def keys(self) -> Annotation:
        return self._of(self._converter.keys)

    def check_resized(self, container: Any) -> None:
        self._converter.check_resized(container)

    def _of(self, converter: Converter | None) -> Annotation:
        if converter is not None and converter not in self._parts:
            self._parts[converter] = _Declared(converter, self._has_constraints)
        return self._parts[converter]


class Attributes(Annotation):
    """The annotation of an object's attributes, as a dict by name."""

    def __init__(self, codecs: Mapping[str, ValueCodec], required: Collection[str]) -> None:
        self._codecs, self._required = codecs, required
        self._parts: dict[str, Annotation] = {}

    def part(self, key: Any) -> Annotation:
        if (found := self._parts.get(key)) is None:
            model = self._codecs[key].sorting_sets().model
            found = self._parts[key] = _Declared(model.root, model.has_constraints)
        return found

    def check_resized(self, container: Any) -> None:
        for name in container:
            if name not in self._codecs:
                raise Mismatch(
                    f"`{name}` is no attribute of the state; set it in __init__, or annotate it in the class"
                )
        for name in self._required:
            if name not in container:
                raise Mismatch(f"the attribute `{name}` was deleted; set it to None instead")
