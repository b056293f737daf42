"""Spares a failed command the rollback from the shadow copy, which passes over the whole state.

That also keeps the outcomes of 0.18.0, which did not roll back a command that raised before its
first write. A rollback copies the sets, so a later `pop` would take another member. And it replaces
the values in which the shadow copy has drifted.

The command runs again on a working copy of the shadow copy (`replog.objects.transactions`). If it
fails alike there without a write, the first run has written nothing either. The exception is code
that can tell a working copy from plain values. After such code, the states are compared.
"""

from __future__ import annotations

import dis
import sys
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from enum import Enum, auto
from traceback import clear_frames, walk_stack, walk_tb
from types import CodeType, FrameType, GeneratorType
from typing import Any, Final

from replog.objects.code_search import is_application
from replog.objects.hosted import Hosted
from replog.objects.moments import at
from replog.objects.muting import muted_logging
from replog.objects.old_rules.comparison import are_same
from replog.objects.old_rules.shadow import Attempt, ShadowCopy
from replog.objects.replicated import Replicated, with_state
from replog.objects.routing import Router
from replog.objects.transactions.heaps import wrap_heapq
from replog.objects.transactions.layouts import Layout
from replog.objects.transactions.mappings import TrackedMapping
from replog.objects.transactions.sequences import TrackedSequence
from replog.objects.transactions.sets import in_order
from replog.objects.transactions.tracking import Context, Tracked, is_clean, working_copy
from replog.objects.transactions.values import KINDS, OPAQUE, is_same, parts_of
from replog.system.interrupts import reraise_if_interrupt

_REVEALING_NAMES: Final = frozenset({"type", "id", "set", "frozenset", "dict", "list", "deque"})
"""As in `type(x) is dict`, `dict.__delitem__(x, 1)`, or `set(x)`, which has another order."""
_UNPACKS_INTO_SET: Final = dis.opmap["SET_UPDATE"]


class _Finding(Enum):
    UNCHANGED = auto()
    MAY_HAVE_RUN_OTHERWISE = auto()
    """The command may have taken another path on the plain values."""
    MAY_HAVE_CHANGED_RECORDS = auto()
    """No container was written, but a record may have another field, or share one."""
    CHANGED = auto()


def changes_nothing(
    attempt: Attempt, error: BaseException, shadows: Mapping[Hosted, ShadowCopy], router: Router
) -> bool:
    """Whether the objects have the states of `shadows`, although `attempt` has raised `error`.

    The attempt belongs to the first object. The keys that it has added to a `defaultdict` by
    reading them count as no change, and are removed.
    """
    if isinstance(error, RecursionError | MemoryError):  # a second run may get less far
        return False
    finding = _Rerun(shadows.values()).judge(attempt, error, router)
    if finding in (_Finding.UNCHANGED, _Finding.CHANGED):
        return finding is _Finding.UNCHANGED
    return _are_unchanged(shadows.values(), counts_aliases=finding is _Finding.MAY_HAVE_CHANGED_RECORDS)


class _Rerun:
    """One run of a failed command on working copies. It is the `Journal` of their containers."""

    def __init__(self, shadows: Collection[ShadowCopy]) -> None:
        self._shadows = {id(each.original): each for each in shadows}
        self._context = Context()
        self._copies: dict[ShadowCopy, Replicated] = {}
        self._given: dict[ShadowCopy, dict[str, Any]] = {}
        """The attributes with which each copy began."""
        self._has_written = False
        self._defaults: dict[int, list[Any]] = {}
        """The keys that reads have added, by the `id` of their `defaultdict`."""
        self._judged: set[CodeType] = set()
        self._is_revealed = False
        """Some code may have told a working copy from a plain value."""

    def judge(self, attempt: Attempt, error: BaseException, router: Router) -> _Finding:
        has_profiler = sys.getprofile() is not None  # one that is written in C could not be put back
        self._context.savepoint = self
        try:
            if not has_profiler:
                sys.setprofile(self._note_call)
            is_alike = self._fails_like(attempt, error, router)
        finally:
            if not has_profiler:
                sys.setprofile(None)
            self._context.savepoint = None  # a cycle would keep references, which look like aliases
        if not is_alike or self._has_written or any(map(self._has_assigned, self._copies)):
            return _Finding.CHANGED
        are_clean = True
        for shadow, given in self._given.items():
            stored = vars(shadow.instance)
            for name, working in given.items():
                if self._defaults:
                    self._drop_defaults(working, vars(shadow.original).get(name))
                are_clean &= (is_same if _is_opaque(working) else is_clean)(working, stored[name])
        if not are_clean or self._defaults:
            return _Finding.MAY_HAVE_CHANGED_RECORDS
        return _Finding.MAY_HAVE_RUN_OTHERWISE if self._is_revealed or has_profiler else _Finding.UNCHANGED

    def _fails_like(self, attempt: Attempt, error: BaseException, router: Router) -> bool:
        first = next(iter(self._shadows.values()))
        wrap_heapq(())
        try:
            with muted_logging, at(first.moment):
                router.repeat(self._copy_of, attempt, self._copy_of(first.original))
        except BaseException as again:  # noqa: BLE001 - a command may raise anything
            reraise_if_interrupt(again)
            close_generators(again)
            is_alike = type(again) is type(error) and _own_lines(again) == _own_lines(error)
            clear_frames(again.__traceback__)  # their variables would look like aliases
            return is_alike
        return False

    def _copy_of(self, instance: Replicated) -> Replicated:
        if (shadow := self._shadows[id(instance)]) not in self._copies:
            profiler = sys.getprofile()
            if is_own := profiler == self._note_call:
                sys.setprofile(None)  # it would slow a pass over a large attribute
            given = {name: working_copy(each, self._context) for name, each in vars(shadow.instance).items()}
            self._given[shadow], self._copies[shadow] = given, with_state(instance, given.copy())
            if is_own:
                sys.setprofile(profiler)
        return self._copies[shadow]

    def _note_call(self, frame: FrameType, event: str, function: Any) -> None:
        if event == "call" and frame.f_code not in self._judged:
            self._judged.add(frame.f_code)
            self._is_revealed |= _may_reveal_working_copy(frame)
        elif event == "c_call" and issubclass(type(function.__self__), Tracked) and _is_own(frame):
            self._is_revealed |= function.__name__ != "keys"  # a method of the plain class is not recorded

    def _has_assigned(self, shadow: ShadowCopy) -> bool:
        now, given = vars(self._copies[shadow]), self._given[shadow]
        return now.keys() != given.keys() or any(now[name] is not each for name, each in given.items())

    def _drop_defaults(self, working: Any, live: Any) -> None:
        """Remove the keys that reads have added inside `working`, and at those places of `live`."""
        if working is live or working.__class__ is not type(live):
            return
        pairs: Iterable[tuple[Any, Any]] = ()
        if isinstance(working, TrackedMapping):
            touched = working._touched or set()
            for key in self._defaults.pop(id(working), ()):
                dict.pop(working, key)
                touched.discard(key)
                live.pop(key, None)
            pairs = [(dict.get(working, key), live.get(key)) for key in (working if working._is_scanned else touched)]
        elif isinstance(working, TrackedSequence):
            items = zip(parts_of(working), working._stored, live, strict=False)
            pairs = [(own, other) for own, stored, other in items if own is not stored]
        elif isinstance(layout := KINDS[type(working)], Layout):
            with suppress(AttributeError, KeyError):  # a field was deleted
                pairs = zip(layout.read(working), layout.read(live), strict=False)
        for pair in pairs:
            self._drop_defaults(*pair)

    # -- `Journal` --------------------------------------------------------------------------------

    def keep(self, values: Iterable[Any]) -> None:
        pass

    def keep_once(self, container: object, image: Callable[[], object]) -> None:  # noqa: ARG002 - nothing is undone
        self._has_written = True

    def on_rollback(self, undo: Callable[[], object]) -> None:  # noqa: ARG002 - as above
        writer = sys._getframe(2)
        if writer.f_code.co_name == "__missing__" and not _is_own(writer):
            self._defaults.setdefault(id(writer.f_locals["self"]), []).append(writer.f_locals["key"])
        else:
            self._has_written = True


def _may_reveal_working_copy(frame: FrameType) -> bool:
    code = frame.f_code
    if not _is_own(frame):
        return code is in_order.__code__  # the sets of a working copy do not have Python's order
    return not _REVEALING_NAMES.isdisjoint(code.co_names) or _UNPACKS_INTO_SET in code.co_code[::2]


def _is_opaque(value: Any) -> bool:
    return KINDS[type(value)] is OPAQUE


def _are_unchanged(shadows: Iterable[ShadowCopy], *, counts_aliases: bool) -> bool:
    """Whether each object certainly equals its shadow copy, also in types and order."""
    seen = set[int]() if counts_aliases else None
    for shadow in shadows:
        live, before = vars(shadow.original), vars(shadow.instance)
        if live.keys() != before.keys():
            return False
        try:
            for name in before:
                if _is_opaque(before[name]):
                    is_equal = is_same(live[name], before[name])
                else:
                    is_equal = are_same([live[name]], [before[name]], seen)
                if not is_equal:
                    return False
        except Exception:  # noqa: BLE001 - deep nesting, or a deleted field
            return False
    return True


def _own_lines(error: BaseException) -> list[tuple[CodeType, int]]:
    """The lines of the application's code through which `error` has passed."""
    return [(frame.f_code, line) for frame, line in walk_tb(error.__traceback__) if _is_own(frame)]


def _is_own(frame: FrameType) -> bool:
    return is_application(frame.f_globals.get("__name__", ""))


def close_generators(error: BaseException) -> None:
    """End the generators that the traceback of `error` keeps alive.

    Suppose that a command raises in a loop over a generator whose `finally` changes the state. That
    block would otherwise run after the rollback, whenever the exception is dropped.
    """
    for frame in _frames_of(error):
        if _is_own(frame):
            for value in list(frame.f_locals.values()):
                if type(value) is GeneratorType:
                    with suppress(Exception):  # the command has failed already
                        value.close()


def _frames_of(error: BaseException) -> Iterator[FrameType]:
    """The frames that `error` has ended, and those of the exceptions that they were handling."""
    frames = [frame for frame, _ in walk_tb(error.__traceback__)]
    yield from frames[1:]  # the first one has caught it
    seen: set[int] = set()
    earlier = error.__context__
    while earlier is not None and id(earlier) not in seen:
        seen.add(id(earlier))
        inner, earlier = [frame for frame, _ in walk_tb(earlier.__traceback__)], earlier.__context__
        # The program may have been handling an unrelated exception when it started the node.
        if inner and any(frame in frames[1:] for frame, _ in walk_stack(inner[0])):
            yield from inner
