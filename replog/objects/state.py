"""Serialization of an object's state.

The state is every attribute that `__init__` sets. Attributes are decoded by their type
(`replog.objects.encoding.annotations`) and restored unchanged (`replog.objects.encoding.values`).
Before cluster version 4, snapshots have no type tags, so a state that needs them is refused. From
version 14 on, they also hold mistyped values (`replog.objects.encoding.mistyped`).

An attribute that is missing from a snapshot gets its initial value.
`replog.objects.evolution.lineage` handles the other differences between application versions.
"""

from __future__ import annotations

import sys
from collections import defaultdict
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple, get_args

import msgspec

from replog.cluster_version import VERSION_4
from replog.errors import SnapshotCorrupt, WrongClass
from replog.objects.calls import ObjectMethod, encode
from replog.objects.copying import without_collections
from replog.objects.encoding import slicing
from replog.objects.encoding.annotations import attribute_types, check_constants, classes_in, type_variables
from replog.objects.encoding.canonical import comparable, round_trips, round_trips_tagged
from replog.objects.encoding.converters import Items, Map, Mismatch
from replog.objects.encoding.mistyped import AttributeCodec, KnownClasses, StoredValue, has_mistyped
from replog.objects.encoding.slicing import Storing, store_in_slices
from replog.objects.encoding.survey import Survey, difference, survey
from replog.objects.encoding.tags import is_extension, slices
from replog.objects.encoding.values import ValueCodec, describe
from replog.objects.replicated import Replicated
from replog.objects.rules import Rules, rules_of
from replog.statemachine.digests import finish
from replog.text.loggers import named_logger

Attributes = Mapping[str, msgspec.Raw]
Isolate = Callable[[Callable[[], Any]], Any]
SMALL: Final = 10_000
"""The number of values that can be verified in a few milliseconds, or 50 with pydantic models."""
TINY: Final = 1_000
"""The number of values that can be copied in a millisecond or two."""

logger = named_logger("replog")


class Encoded(NamedTuple):
    attributes: dict[str, msgspec.Raw]
    slices: dict[str, Sequence[bytes]]
    """See `StoredValue.slices`. Cutting a large encoding into slices would block all threads."""


class StateCodec:
    """Encodes the attributes of one object."""

    def __init__(
        self, instance: Replicated, methods: Iterable[ObjectMethod], version: Callable[[], int], isolate: Isolate
    ) -> None:
        """`version` returns the cluster version, which decides what tags are allowed.

        `isolate` calls a function such that the hooks which it runs cannot change a live object.
        Raises `WrongClass`, naming the class, attribute and type that are not supported.
        """
        cls = type(instance)
        self._class = cls.__name__
        slots = [name for base in cls.__mro__ if base is not Replicated for name in base.__dict__.get("__slots__", ())]
        if slots:
            raise WrongClass(f"{self._class}: has __slots__ ({', '.join(slots)}); leave them out")
        check_constants(cls)
        variables = type_variables(instance)
        self.type_arguments = classes_in(get_args(vars(instance).get("__orig_class__")))
        """The classes that an object such as `Queue[Mail]()` was created with."""
        vars(instance).pop("__orig_class__", None)  # set by `typing`, and not part of the state
        hints = attribute_types(instance, variables)
        self.codecs = {
            name: AttributeCodec(f"{self._class}.{name}", hint, self.stores_mistyped) for name, hint in hints.items()
        }
        known_classes = KnownClasses(_namespaces(cls, list(methods), self.codecs.values()))
        for codec in self.codecs.values():
            codec.known_classes = known_classes
            codec.model.check_no_cache()
        self._in_order = dict.fromkeys(vars(instance), msgspec.Raw())
        """Preserves the attribute order, because a command may iterate over `vars(self)`."""
        self._factories = {
            name: value.default_factory for name, value in vars(instance).items() if type(value) is defaultdict
        }
        self._initial: dict[str, msgspec.Raw] = {}
        self.instance, self._isolate = instance, isolate
        self.mistyped: tuple[str, ...] = ()
        """The attributes that held a mistyped value when the object was last encoded."""
        self._logged: set[str] = set()
        self._version: Callable[[], int] | None = None
        """None while the initial state is checked, which may have tags but must fit."""
        self._allow_extensions(allowed=True)
        try:
            self._initial = self.encode(instance)
            self.check_restored(self.survey(instance), self._initial)
        except (TypeError, SnapshotCorrupt) as error:
            raise WrongClass(f"{error}; this is the initial state") from error
        self.required = self._initial.keys()
        """The attributes that `__init__` sets."""
        self._version = version

    @property
    def _rules(self) -> Rules:
        return rules_of(VERSION_4 if self._version is None else self._version())

    def _may_tag(self) -> bool:
        return self._rules.tags_values

    def stores_mistyped(self) -> bool:
        return self._rules.stores_mistyped

    def set_cluster_version(self, version: int) -> None:
        """Select the rules by which a command's state was checked under `version`."""
        self._allow_extensions(allowed=rules_of(version).takes_extensions)
        for codec in self.codecs.values():
            codec.options.misreads_numbers = not rules_of(version).keeps_values_exact

    def _allow_extensions(self, *, allowed: bool) -> None:
        """Set whether a `msgspec.msgpack.Ext` under `Any` can be encoded."""
        for codec in self.codecs.values():
            codec.options.takes_extensions = allowed

    def encode(self, instance: Replicated, *, strictly: bool = False) -> dict[str, msgspec.Raw]:
        """Encode each attribute. Raises `TypeError`, naming one that cannot be encoded.

        `strictly` also refuses mistyped values, for callers that can still reject their cause.
        """
        reports = instance is self.instance and not strictly
        return finish(
            self._encode(vars(instance), reports, lambda codec, value: self._whole(codec, value, strictly))
        ).attributes

    def encode_in_steps(self, attributes: Mapping[str, Any]) -> Generator[None, None, Encoded]:
        """Like `encode`, for a captured state. No step encodes much of a large collection."""
        return self._encode(attributes, True, store_in_slices)

    def _encode(
        self, attributes: Mapping[str, Any], reports: bool, store: Callable[[AttributeCodec, Any], Storing]
    ) -> Generator[None, None, Encoded]:
        encoded, mismatches = Encoded({}, {}), dict[str, str]()
        for name, value in sorted(attributes.items()):
            if name not in self.codecs:
                raise TypeError(self.unknown_attribute(name))
            try:
                data, mismatch, encoded.slices[name] = yield from store(self.codecs[name], value)
            except (TypeError, ValueError, OverflowError, RecursionError) as error:
                reason = describe(error, name) if isinstance(error, Mismatch) else error
                if reports:
                    self._report({**mismatches, name: f"{reason}. No snapshot can be taken while it is there"})
                raise TypeError(f"{self._class}.{name} cannot be encoded: {reason}") from error
            encoded.attributes[name] = msgspec.Raw(data)
            if mismatch:
                mismatches[name] = f"{mismatch}. It is stored unchanged; correct the annotation or the value"
        if reports:
            self._report(mismatches)
        return encoded

    def _whole(self, codec: AttributeCodec, value: Any, strictly: bool) -> Storing:
        yield from ()
        if codec.is_native and not self._may_tag():
            return StoredValue(encode(value))
        return StoredValue(codec.encode(value)) if strictly else codec.store(value)

    def _report(self, mismatches: Mapping[str, str]) -> None:
        self.mistyped = tuple(mismatches)
        for name in sorted(mismatches.keys() - self._logged):
            self._logged.add(name)
            logger.warning(
                "%s.%s holds a value that contradicts its annotation: %s", self._class, name, mismatches[name]
            )

    def nesting_defaultdicts(self) -> list[str]:
        """The attributes that are known to have a `defaultdict` inside another value."""
        return [name for name, codec in self.codecs.items() if codec.options.nests_defaultdict]

    def with_defaultdicts(self) -> list[str]:
        """The attributes that begin as a `defaultdict`, or are known to hold one."""
        return [*self._factories, *self.nesting_defaultdicts()]

    def encode_small(self, instance: Replicated, values_max: int = SMALL) -> dict[str, msgspec.Raw] | None:
        """Like `encode`, but return None if the state is large or invalid."""
        try:
            is_small = survey(self._class, vars(instance), values_max) is not None
            return self.encode(instance, strictly=True) if is_small else None
        except TypeError:
            return None

    def decode(self, encoded: Attributes, *, is_snapshot: bool = False) -> dict[str, Any]:
        """Decode the attributes. Raises `SnapshotCorrupt`, naming one of the wrong type.

        Before cluster version 15, checks and conversions let hooks recompute the fields, and the
        log must replay as it did. An untagged snapshot may rely on them to restore its types.
        """
        return self._decode_given({**self._in_order, **self._initial, **encoded}, is_snapshot=is_snapshot)

    def _decode_given(self, encoded: Attributes, *, is_snapshot: bool = False) -> dict[str, Any]:
        keeps_stored = self._rules.loads_snapshots_as_stored if is_snapshot else self._rules.loads_values_as_stored
        with without_collections():
            try:
                return self._decode(encoded, keeps_stored=keeps_stored)
            except SnapshotCorrupt:
                if not keeps_stored or self._rules.loads_values_as_stored:
                    raise
                # A snapshot from before cluster version 15 may need `Enum._missing_` to load.
                return self._decode(encoded, keeps_stored=False)

    def _decode(self, encoded: Attributes, *, keeps_stored: bool) -> dict[str, Any]:
        attributes = {}
        for name, raw in encoded.items():
            if name in self.codecs:
                try:
                    codec, is_initial = self.codecs[name], raw is self._initial.get(name)
                    decode = codec.load if keeps_stored or is_initial else codec.decode
                    attributes[name] = self._isolate(partial(decode, raw)) if codec.model.has_post_init else decode(raw)
                except msgspec.DecodeError as error:
                    raise SnapshotCorrupt(f"{self._class}.{name} does not match its annotation: {error}") from error
                if type(attributes[name]) is defaultdict and name in self._factories and not is_extension(raw):
                    attributes[name].default_factory = self._factories[name]  # it was stored as a dict
        return attributes

    def restored(self, encoded: Attributes, *, is_snapshot: bool = False) -> dict[str, Any]:
        """Like `decode`, for a state that may lack added fields, and will be encoded again."""
        attributes = self.decode(encoded, is_snapshot=is_snapshot)
        for name, value in attributes.items():
            self.codecs[name].store_defaults(value)
        return attributes

    def survey(self, instance: Replicated) -> Survey:
        """The input of `check_restored`. Raises `TypeError` if a value is aliased."""
        found = survey(self._class, vars(instance))
        return {} if self._may_tag() else found or {}  # a codec keeps the types

    def check_restored(self, now: Survey, encoded: Attributes) -> None:
        """Raise `TypeError` or `SnapshotCorrupt` unless `encoded` restores the same state."""
        decoded = self.decode(encoded)
        restored = survey(self._class, decoded) if now else None
        changed = difference(now, restored or {})
        if changed:
            raise TypeError(f"{changed}; change the value, or its annotation")
        for name in decoded.keys() & encoded.keys():
            if not self._encodes_to(name, decoded.pop(name), encoded[name]):
                cause = (
                    "A setter or the functions of a registered type change it when it is loaded"
                    if self._rules.loads_values_as_stored
                    else "Until all members have been up together on replog 0.17 or later, a __post_init__ runs again"
                    " when a snapshot is restored, so it must not change existing values"
                )
                raise TypeError(f"{self._class}.{name} would have another value after a restart. {cause}")

    def check_snapshot(self, now: Survey, state: Encoded) -> None:
        """Like `check_restored`, for a thread beside the event loop.

        The decoder blocks all threads until it returns, so a large container is checked in slices.
        One that fails is checked again as a whole, which decides, and gives the error its position.
        """
        encoded = state.attributes
        if self.stores_mistyped() and not now:  # earlier versions check a container's length only here
            encoded = {name: raw for name, raw in encoded.items() if not self._restores_in_slices(name, state)}
        self.check_restored(now, encoded)

    def _restores_in_slices(self, name: str, state: Encoded) -> bool:
        raw, known = state.attributes[name], state.slices.get(name)
        if len(raw) <= slicing.SLICE_BYTES or not isinstance(self.codecs[name].model.root, Items | Map):
            return False
        keys, has_slices = set[Any](), False
        for part in map(msgspec.Raw, known) if known else slices(raw, slicing.SLICE_BYTES):
            try:
                value = self._decode_given({name: part})[name]
            except SnapshotCorrupt:
                return False
            if not self._encodes_to(name, value, part):
                return False
            if isinstance(value, dict | set | frozenset):
                if not keys.isdisjoint(value):  # two keys have become equal
                    return False
                keys.update(value)
            has_slices = True
            slicing.let_others_run()
        return has_slices

    def _encodes_to(self, name: str, value: Any, encoded: msgspec.Raw) -> bool:
        codec = self.codecs[name]
        with suppress(TypeError, ValueError, OverflowError):
            if codec.is_native and not has_mistyped(encoded) and _matches(encode(value), encoded, round_trips):
                return True
        with suppress(TypeError, ValueError):
            return _matches(codec.store(value).data, encoded, round_trips_tagged)
        return False

    def check_small(self, instance: Replicated, *, strictly: bool = True) -> bool:
        """Raise `TypeError` if the state of `instance` would not round-trip through a snapshot.

        Returns False for a large state, which is not checked. See `encode` for `strictly`.
        """
        now = survey(self._class, vars(instance), SMALL)
        if now is None:
            return False
        try:
            self.check_restored({} if self._may_tag() else now, self.encode(instance, strictly=strictly))
        except SnapshotCorrupt as error:
            raise TypeError(str(error)) from None  # avoid logging three tracebacks
        return True

    def is_exact(self, instance: Replicated) -> bool:
        """Whether the state is small enough to check, and round-trips through a snapshot."""
        try:
            return self.check_small(instance)
        except TypeError:
            return False

    def check_names(self, instance: Replicated) -> None:
        """Raise `TypeError` if a command has set a new attribute, or deleted one."""
        now = vars(instance).keys()
        for name in now - self.codecs.keys():
            raise TypeError(self.unknown_attribute(name))
        for name in self._initial.keys() - now:
            raise TypeError(f"{self._class}.{name} was deleted by a command; set it to None instead")

    def unknown_attribute(self, name: str) -> str:
        return (
            f"{self._class}.{name} was set by a command, and not by __init__; set it there, or annotate it in the"
            " class body"
        )


def _namespaces(cls: type, methods: list[ObjectMethod], codecs: Iterable[ValueCodec]) -> Iterator[Mapping[str, Any]]:
    """Yield the namespaces in which the class of a mistyped value is looked up."""
    every_codec = (*codecs, *(codec for method in methods for codec in method.codecs))
    annotated = sorted({each for codec in every_codec for each in codec.model.classes}, key=repr)
    yield {repr(each): each for each in annotated}
    yield from (method.scope for method in methods)
    yield from map(vars, (*cls.__mro__, *annotated))
    yield {each.__module__: sys.modules.get(each.__module__) for each in annotated}


def first_change(one: Mapping[str, Any], other: Mapping[str, Any]) -> str | None:
    """The name of the first attribute of `one` that differs in `other`, or None."""
    for name, value in one.items():
        if name not in other or comparable(value) != comparable(other[name]):
            return name
    return None


def _matches(again: bytes, encoded: msgspec.Raw, is_equivalent: Callable[[bytes, bytes], bool]) -> bool:
    """Equal encodings, the usual case, are compared without another copy of the state."""
    return msgspec.Raw(again) == encoded or is_equivalent(again, bytes(encoded))
