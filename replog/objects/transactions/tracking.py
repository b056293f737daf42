"""The working copy of a stored value, and how it is brought back in line after a call.

A record's working copy is another instance of its class. A container's is a `Tracked` subclass of
its class. That holds the right values, so C code such as `json.dumps` reads it correctly. But a
mutable value in it is still the stored one until the container first hands it out.

Working copies are kept from call to call, so that a scan copies nothing. One to which anything else
still refers when the call has ended is replaced, which ends every alias. Reference counts show
that. They vary between nodes, so they decide only what is copied again, and never a result.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from contextlib import nullcontext
from itertools import compress
from operator import is_
from sys import getrefcount
from typing import Any, ClassVar, Final, Protocol

from replog.objects.copying import IMMUTABLE, without_collections
from replog.objects.encoding import records
from replog.objects.transactions.annotations import Annotation
from replog.objects.transactions.layouts import IsClean, Layout, RecordLayout
from replog.objects.transactions.values import ATOM, FROZEN_SET, KINDS, OPAQUE, are_immutable, plain_copy

SINGLE_ITEMS: Final = 64
"""A loop gets at least this many items one by one; see `single_items`."""
UNSHARED: Final = 2
"""What `getrefcount` gives for a value that only its container holds, unless via a variable."""


class Absent:
    """The class of `ABSENT`."""


ABSENT: Final[Any] = Absent()
"""In place of the stored value of an item that the running call has added."""


class Journal(Protocol):
    """What containers need of `replog.objects.transactions.savepoints.Savepoint`."""

    def keep(self, values: Iterable[Any]) -> None:
        """Record how to restore `values`, which the inner command is about to get."""

    def keep_once(self, container: object, image: Callable[[], Callable[[], object]]) -> None:
        """Record the function that `image` returns, unless `container` already has one."""

    def on_rollback(self, undo: Callable[[], object]) -> None: ...


WATCHING: Final[dict[int, set[int]]] = {}
"""The `Context.assigned` of each running call that has scanned flat records."""


class Context:
    """What the containers of a working copy know of the running call."""

    __slots__ = ("assigned", "epoch", "is_reading", "is_tracking", "only_assigns", "savepoint")

    def __init__(self) -> None:
        self.epoch = 1
        """Raised whenever the stored state is captured; see `Tracked._epoch`."""
        self.is_reading = False
        self.is_tracking = True
        """If not, a call gets whole copies with plain containers, apart from the order of sets."""
        self.only_assigns = False
        """The call's code changes a record only in ways that `assignments` notes."""
        self.assigned: set[int] = set()
        """The `id` of each record that it has noted in this call."""
        self.savepoint: Journal | None = None

    def watch(self) -> None:
        """Have the assignments of all threads noted, until `stop_watching`."""
        WATCHING[id(self)] = self.assigned

    def stop_watching(self) -> None:
        if WATCHING:
            WATCHING.pop(id(self), None)
            self.assigned.clear()


class Tracked:
    """The base of the containers of a working copy. Each subclass has the slots below."""

    __slots__ = ()
    _replog_plain: ClassVar[Any]
    _context: Context
    _stored: Any
    _epoch: int
    """The epoch in which a commit has created `_stored`.

    In a later one, a capture may share that container, so the next commit copies it first.
    """

    def __init_subclass__(cls, plain: type | None = None) -> None:
        if plain is not None:
            cls._replog_plain, cls.__name__ = plain, plain.__name__
            TRACKED[plain] = cls

    def __new__(cls, *args: Any, **kwargs: Any) -> Any:
        """Code such as `dataclasses.asdict` builds a container of `type(value)`."""
        return cls._replog_plain(*args, **kwargs)

    @property  # type: ignore[misc]  # it is read-only
    def __class__(self) -> Any:
        return self._replog_plain

    @classmethod
    def _of(cls, stored: Any, context: Context) -> Any:
        """Return the working copy of `stored`."""
        raise NotImplementedError

    @classmethod
    def _untracked(cls, stored: Any, context: Context) -> Any:
        """Return a whole copy of `stored`; see `Context.is_tracking`."""
        if isinstance(stored, dict) and not are_immutable(stored, as_keys=True):
            return plain_copy(stored)
        made = stored.copy()
        for key in list(made) if isinstance(made, dict) else range(len(made)):
            made[key] = working_copy(made[key], context)
        return made

    def _is_clean(self) -> bool:
        """Forget the touched values that are unchanged, and return whether nothing else is left."""
        raise NotImplementedError

    def _is_intact(self) -> bool:
        """Whether its records are complete. If not, it counts as replaced by another container."""
        return True

    def _settle(self, commit: Any, annotation: Annotation, depth: int) -> Any:
        """Add the changes to a `Commit`, and return the stored container that will have them."""
        raise NotImplementedError

    def _renew(self) -> None:
        """Become equal to `_stored` again, and forget what was touched."""
        raise NotImplementedError

    def _adopt(self, plain: Any) -> None:
        """Take the items of a container of the same length for working copies, until `_renew`."""


TRACKED: Final[dict[type, type[Tracked]]] = {}
"""By plain class."""


def single_items(container: Any) -> int:
    """How many items a loop gets one by one, before it touches the whole `container`.

    By then it has spent about what the rest costs, so its cost stays in proportion to its items.
    """
    is_cheap = container._is_copied and container._can_watch
    return max(SINGLE_ITEMS, len(container) // (128 if is_cheap else 16))


def working_copy(stored: Any, context: Context) -> Any:
    """Return the value that a call gets for `stored`, which is itself if it cannot change."""
    cls = type(stored)
    if (kind := KINDS[cls]) is ATOM:
        return stored
    if isinstance(kind, Layout):
        parts = kind.read(stored)
        if not context.is_tracking:
            return kind.build(stored, [working_copy(each, context) for each in parts])
        if IMMUTABLE.issuperset(map(type, parts)):
            return stored if kind.is_frozen else kind.build(stored, parts)
        copies = [each if type(each) in IMMUTABLE else working_copy(each, context) for each in parts]
        return stored if kind.is_frozen and all(map(is_, copies, parts)) else kind.build(stored, copies)
    if kind is OPAQUE:
        return plain_copy(stored)
    return (TRACKED[cls]._of if context.is_tracking else TRACKED[cls]._untracked)(stored, context)


def is_clean(working: Any, stored: Any) -> bool:
    """See `IsClean`. It also forgets the touched values that are unchanged."""
    if isinstance(working, Tracked):
        return working._stored is stored and working._is_clean()
    cls = type(working)
    if cls is not type(stored) or not isinstance(kind := KINDS[cls], Layout):
        return working is stored
    if isinstance(kind, RecordLayout):
        try:
            return _tests_of(cls)[0](working, stored)
        except (AttributeError, KeyError):  # a field was deleted
            return False
    return kind.have_same_names(working, stored) and not doubtful(
        range(len(stored)), working if isinstance(working, tuple) else working.values(), kind.read(stored)
    )


@records.cached_per_class
def _tests_of(cls: type) -> tuple[IsClean, Callable[..., list[Any]]]:
    layout = KINDS[cls]
    assert isinstance(layout, RecordLayout)
    return layout.cleanness_tests(is_clean)


class _Iterable(Protocol):
    def __iter__(self) -> Any: ...


def doubtful(keys: Iterable[Any], working: _Iterable, stored: _Iterable) -> list[Any]:
    """Return the keys of the working values that may have changed, or that something else holds.

    All three can be iterated repeatedly, and `working` adds no reference to its values.
    """
    found: list[Any] | None = None
    cls = type(next(iter(stored), None))
    if isinstance(KINDS[cls], RecordLayout):
        try:
            found = _tests_of(cls)[1](keys, working, stored)
        except (AttributeError, KeyError):  # a field was deleted
            found = None
    if found is None:
        found = [
            key for key, own, it in zip(keys, working, stored, strict=False) if not (own is it or is_clean(own, it))
        ]
    if max(map(getrefcount, working), default=0) > UNSHARED:
        shared = list(map(UNSHARED.__lt__, map(getrefcount, working)))
        found += [key for key, own, it in compress(zip(keys, working, stored, strict=False), shared) if own is not it]
    return found


def renewed(working: Any, stored: Any, context: Context) -> Any:
    """Return a working copy of `stored`, with what it can reuse of the unshared `working`."""
    if isinstance(working, Tracked):
        if working._stored is not stored or not working._is_intact():
            return working_copy(stored, context)
        working._renew()
        return working
    cls = type(stored)
    if working is stored or type(working) is not cls or (kind := KINDS[cls]) in (ATOM, OPAQUE, FROZEN_SET):
        return working_copy(stored, context)
    if not isinstance(kind, Layout):  # such as a list that a command has rebuilt from the items of the former one
        made = working_copy(stored, context)
        if isinstance(made, Tracked) and len(working) == len(stored):
            made._adopt(working)
            made._renew()
        return made
    parts = kind.read(stored)
    if IMMUTABLE.issuperset(map(type, parts)):
        return stored if kind.is_frozen else kind.build(stored, parts)
    try:
        own = kind.read(working) if kind.have_same_names(working, stored) else parts
    except (AttributeError, KeyError):  # a field was deleted
        own = parts
    copies = [
        renewed(own[at], each, context) if getrefcount(own[at]) <= UNSHARED + 1 else working_copy(each, context)
        for at, each in enumerate(parts)
    ]
    return stored if kind.is_frozen and all(map(is_, copies, parts)) else kind.build(stored, copies)


def working_copies(values: Collection[Any], stored: Iterable[Any], context: Context) -> list[Any]:
    """Return `values`, with a working copy in place of each that is still the stored one."""
    with without_collections() if len(values) > SINGLE_ITEMS else nullcontext():
        return [working_copy(each, context) if each is it else each for each, it in zip(values, stored, strict=True)]
