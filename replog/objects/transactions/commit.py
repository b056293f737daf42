"""`Commit`: finds what a call has changed in a working copy, checks it, and then stores it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final
from zlib import crc32

import msgspec

from replog.objects.encoding.converters import PLAIN, Mismatch
from replog.objects.transactions.annotations import UNCHECKED, Annotation
from replog.objects.transactions.layouts import Layout
from replog.objects.transactions.tracking import ABSENT, Context, Tracked
from replog.objects.transactions.values import EQUAL_IS_SAME, KINDS, is_same, plain_copy, read_parts, sorting_key

_encode: Final = msgspec.msgpack.Encoder().encode


class Commit:
    """The changes of one call. The stored state stays as it is until `apply`.

    A stored record is never changed, but replaced. A stored container is changed in place, unless a
    snapshot may share it.
    """

    __slots__ = ("checksum", "context", "writes")

    def __init__(self, context: Context) -> None:
        self.context = context
        self.checksum = 0
        """Zero if nothing has changed. It is a sum over the changed values and their places, so it
        is the same for a command that makes the same changes in another order.
        """
        self.writes: list[tuple[Callable[..., object], tuple[Any, ...]]] = []

    def apply(self) -> None:
        for function, arguments in self.writes:
            function(*arguments)
        self.writes.clear()

    def settle(self, key: Any, working: Any, stored: Any, annotation: Annotation, depth: int) -> Any:
        """Return the value to store under `key` in place of `stored`, which may be `ABSENT`.

        Raises `Mismatch` if a changed part does not fit `annotation`.
        """
        cls = type(working)
        if cls in annotation.plain and cls is not float and type(key) in PLAIN:  # the usual case
            if cls is not type(stored) or working != stored:
                try:
                    self.checksum += crc32(_encode((key, working))) + 1
                except (ValueError, OverflowError) as error:
                    raise Mismatch(str(error)) from None
            return working
        if working is stored:
            return stored
        outer, self.checksum = self.checksum, 0
        is_tracked = isinstance(working, Tracked) and working._stored is stored and working._is_intact()
        if is_tracked and (parts := annotation.divided[type(stored)]) is not None:
            stored = working._settle(self, parts, depth + 1)
        elif is_tracked:  # an untouched container of any size costs nothing
            working._settle(trial := Commit(self.context), UNCHECKED, depth + 1)
            stored = self.replace(working, annotation, depth) if trial.checksum else stored
        elif stored is ABSENT:
            stored = self.replace(working, annotation, depth)
        elif (layout := _common_layout(working, stored)) and (parts := annotation.divided[cls]) is not None:
            stored = self._settle_parts(layout, working, stored, parts, depth + 1)
        elif not is_same(working, stored):
            stored = self.replace(working, annotation, depth)
        inner, self.checksum = self.checksum, outer
        if inner:
            self.note(key, inner)
        return stored

    def note(self, key: Any, change: object) -> None:
        """Add a change under `key` to the checksum."""
        try:
            data = _encode((key if type(key) in EQUAL_IS_SAME else sorting_key(key), change))
        except (ValueError, OverflowError):  # an old state may have such a key, and a command may delete it
            data = _encode(change)
        self.checksum += crc32(data) + 1

    def add_key(self, position: int, key: Any, annotation: Annotation) -> None:
        """Check the key of a dict that is the `position`th one that the call has added to it."""
        try:
            self.checksum += (
                crc32(_encode(key) if type(key) in annotation.plain else annotation.encode(key), position) + 1
            )
        except (ValueError, OverflowError) as error:
            raise Mismatch(f"{error}, in the key {key!r:.40}") from None

    def _settle_parts(self, layout: Layout, working: Any, stored: Any, annotation: Annotation, depth: int) -> Any:
        parts, has_changed = layout.read(stored), False
        for at, (name, own) in enumerate(zip(layout.names(stored), read_parts(layout, working), strict=True)):
            if own is not parts[at]:
                try:
                    declared = UNCHECKED if own is msgspec.UNSET else annotation.parts[name]
                    part = self.settle(name, own, parts[at], declared, depth)
                except Mismatch as error:
                    raise error.within(f".{name}" if type(name) is str else f"[{name!r:.40}]") from error.__cause__
                if part is not parts[at]:
                    parts[at], has_changed = part, True
        return layout.build(stored, parts) if has_changed else stored

    def replace(self, working: Any, annotation: Annotation, depth: int) -> Any:
        """Return a checked copy of a new value."""
        copy = plain_copy(working, depth, True)
        self.checksum += crc32(annotation.encode(copy)) + 1
        return copy


def _common_layout(working: Any, stored: Any) -> Layout | None:
    """The layout by which the two can be compared part by part, if they have one."""
    if type(working) is not type(stored) or not isinstance(layout := KINDS[type(stored)], Layout):
        return None
    others = layout.others(working)  # a state of an earlier version may have some too
    is_alike = layout.have_same_names(working, stored) and (not others or others.keys() == layout.others(stored).keys())
    return layout if is_alike else None
