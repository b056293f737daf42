"""Serialization of an object's state.

The state is every attribute that `__init__` sets. Attributes are decoded by their type
(`replog.objects.annotations`), so dataclasses and tuples round-trip. An attribute of type `Any` is
restored as JSON types and bytes.

An attribute that is missing from a snapshot gets its initial value. `replog.objects.lineage`
handles the other differences between application versions.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

import msgspec

from replog.errors import SnapshotDamaged, WrongClass
from replog.objects.annotations import attribute_types, check_constants, check_encodable, check_no_cache, type_variables
from replog.objects.calls import brings_back, encode, encode_in_order
from replog.objects.replicated import Replicated
from replog.objects.survey import Survey, difference, survey

Attributes = Mapping[str, msgspec.Raw]
_SMALL: Final = 10_000
"""The number of values that can be verified in a few milliseconds."""
_TINY: Final = 1_000
"""The number of values that can be copied in a millisecond or two."""


class StateCodec:
    """Encodes the attributes of one object."""

    def __init__(self, instance: Replicated) -> None:
        """Raises `WrongClass`, naming the class, attribute and type that are not supported."""
        cls = type(instance)
        self._class = cls.__name__
        slots = [name for base in cls.__mro__ if base is not Replicated for name in base.__dict__.get("__slots__", ())]
        if slots:
            raise WrongClass(f"{self._class}: has __slots__ ({', '.join(slots)}); leave them out")
        check_constants(cls)
        variables = type_variables(instance)
        vars(instance).pop("__orig_class__", None)  # set by `typing`, and not part of the state
        hints = attribute_types(instance, variables)
        self.infos = {name: check_encodable(f"{self._class}.{name}", hint) for name, hint in hints.items()}
        """The type of each attribute."""
        for name, info in self.infos.items():
            check_no_cache(f"{self._class}.{name}", info)
        self.names = frozenset(hints)
        self._decoders = {name: msgspec.msgpack.Decoder(hint) for name, hint in hints.items()}
        self._in_order = dict.fromkeys(vars(instance), msgspec.Raw())
        """Preserves the attribute order, because a command may iterate over `vars(self)`."""
        self._initial: dict[str, msgspec.Raw] = {}
        try:
            self._initial = self.encode(instance)
            self.check_restored(self.survey(instance), self._initial)
        except (TypeError, SnapshotDamaged) as error:
            raise WrongClass(f"{error}; this is how it begins") from error

    def encode(self, instance: Replicated) -> dict[str, msgspec.Raw]:
        """Encode each attribute. Raises `TypeError`, naming one that cannot be encoded."""
        encoded = {}
        for name, value in sorted(vars(instance).items()):
            if name not in self.names:
                raise TypeError(self._unknown(name))
            try:
                encoded[name] = msgspec.Raw(encode(value))
            except (TypeError, ValueError, OverflowError, RecursionError) as error:
                raise TypeError(f"{self._class}.{name} cannot be encoded: {error}") from error
        return encoded

    def encode_small(self, instance: Replicated) -> dict[str, msgspec.Raw] | None:
        """Like `encode`, but return None if the state is large or cannot be encoded."""
        try:
            return self.encode(instance) if survey(self._class, vars(instance), _SMALL) is not None else None
        except TypeError:
            return None

    def decode(self, encoded: Attributes) -> dict[str, Any]:
        """Decode the attributes. Raises `SnapshotDamaged`, naming one of the wrong type."""
        attributes = {}
        for name, raw in {**self._in_order, **self._initial, **encoded}.items():
            if name in self._decoders:
                try:
                    attributes[name] = self._decoders[name].decode(raw)
                except msgspec.DecodeError as error:
                    raise SnapshotDamaged(f"{self._class}.{name} is not what its annotation says: {error}") from error
        return attributes

    def survey(self, instance: Replicated) -> Survey:
        """The input of `check_restored`. Raises `TypeError` if a value is aliased."""
        return survey(self._class, vars(instance)) or {}

    def check_restored(self, now: Survey, encoded: Attributes) -> None:
        """Raise `TypeError` or `SnapshotDamaged` unless `encoded` restores the same state."""
        decoded = self.decode(encoded)
        changed = difference(now, survey(self._class, decoded) or {})
        if changed:
            raise TypeError(f"{changed}; change the value, or its annotation")
        for name in decoded.keys() & encoded.keys():
            if not brings_back(encode(decoded[name]), bytes(encoded[name])):
                raise TypeError(
                    f"{self._class}.{name} would have another value after a restart. Does a class in it have a"
                    " __post_init__? It runs again then, so it must change nothing that is there"
                )

    def check_small(self, instance: Replicated) -> bool:
        """Raise `TypeError` if the state of `instance` would not round-trip through a snapshot.

        Returns False for a large state, which is not checked.
        """
        now = survey(self._class, vars(instance), _SMALL)
        if now is None:
            return False
        try:
            self.check_restored(now, self.encode(instance))
        except SnapshotDamaged as error:
            raise TypeError(str(error)) from None  # avoid logging three tracebacks
        return True

    def is_tiny(self, instance: Replicated) -> bool:
        """Whether the state can be encoded, and copied in a millisecond or two."""
        try:
            return survey(self._class, vars(instance), _TINY) is not None and bool(self.encode(instance))
        except TypeError:
            return False

    def first_change(self, instance: Replicated, other: Mapping[str, Any]) -> str | None:
        """The name of the first attribute that differs in `other`, or None."""
        for name, value in vars(instance).items():
            if name not in other or encode_in_order(value) != encode_in_order(other[name]):
                return name
        return None

    def is_exact(self, instance: Replicated) -> bool:
        """Whether the state is small enough to check, and round-trips through a snapshot."""
        try:
            return self.check_small(instance)
        except TypeError:
            return False

    def check_names(self, instance: Replicated) -> None:
        """Raise `TypeError` if a command has set a new attribute, or deleted one."""
        now = vars(instance).keys()
        for name in now - self.names:
            raise TypeError(self._unknown(name))
        for name in self._initial.keys() - now:
            raise TypeError(f"{self._class}.{name} was deleted by a command; set it to None instead")

    def _unknown(self, name: str) -> str:
        return (
            f"{self._class}.{name} was set by a command, and not by __init__; set it there, or annotate it in the body"
            " of the class"
        )
