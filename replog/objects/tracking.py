"""Finds what a failed command has changed, so that a rollback costs as much as the changes.

Plain dicts and lists cannot record their changes, and recording would slow down every command. So
the failed command is run once more, on a view of the shadow copy. The view consists of real copies
of the small values, and of overlays (`replog.objects.overlays`) for the large containers. Commands
are deterministic, so the overlays then know which items of the object's containers were touched,
and only those are copied back.

The result is used only if the rerun provably took the same path. Otherwise both states are compared
in full (`replog.objects.comparison`), which is slower and gives the same state. The outcome of a
command never depends on the rerun.
"""

from __future__ import annotations

import dis
import sys
from collections import deque
from collections.abc import Callable, Iterable
from functools import lru_cache
from types import CodeType, FrameType
from typing import Any, Final, NoReturn

from replog.objects.comparison import unchanged_attributes
from replog.objects.converters import MAPPINGS
from replog.objects.copying import IMMUTABLE, Copier
from replog.objects.overlays import DequeOverlay, MappingOverlay, Overlay, SequenceOverlay, SetOverlay, Untrackable
from replog.objects.records import field_names
from replog.objects.replicated import Replicated, set_state
from replog.objects.survey import UNSHARED, reference_counts
from replog.system.interrupts import pass_on_ctrl_c
from replog.text.escaping import readable

_OVERLAYS: Final[dict[type, Callable[[Any, Any], Overlay]]] = {
    **dict.fromkeys(MAPPINGS, MappingOverlay),
    list: SequenceOverlay,
    deque: DequeOverlay,
    set: SetOverlay,
}
_SMALL_ITEMS: Final = 32
"""Containers up to this size are copied. A copy supports all operations."""
_COPIES_MAX: Final = 100
"""After this many copies for one item, its remaining containers get overlays however small."""
_READS_MAX: Final = 5_000
"""Beyond this many items, comparing the states is likely to be faster."""
_OF_OVERLAYS: Final = (TypeError, SystemError, RecursionError, MemoryError)
"""Exceptions that an overlay may cause where a real container does not."""


def state_before(
    live: Replicated, shadow: Replicated, run: Callable[[Replicated], object], error: BaseException
) -> dict[str, Any]:
    """A state equal to `shadow`'s, made of the parts of `live` that `run` has left unchanged.

    `live` was equal to `shadow` until `run(live)` raised `error`. Its state is consumed.
    """
    view = _View()
    try:
        state = view.attributes(shadow)
        if not view.overlays:
            return state  # the state is small, and this is a complete copy
        stand_in = type(shadow).__new__(type(shadow))
        set_state(stand_in, state)
        restorer = _Restorer(view)
        if view.reruns(run, stand_in, error) and restorer.match(_by_name(vars(stand_in), vars(live))):
            return restorer.attributes(shadow)
    except Untrackable:
        pass
    finally:
        view.close()
    now, before, copier = vars(live), vars(shadow), Copier()
    unchanged = unchanged_attributes(now, before)
    return {name: now[name] if name in unchanged else copier.one(before[name]) for name in before}


class _View(Copier):
    """Copies a state, with overlays in place of large containers."""

    def __init__(self) -> None:
        super().__init__()
        self.overlays: list[Overlay] = []
        self.holders: set[int] = set()
        """The `id` of each copy that has an overlay inside."""
        self._is_reliable = True
        self._reads = 0
        self._copies_max = _COPIES_MAX
        self._depth = 0

    def each(self, values: list[Any]) -> list[Any]:
        if not self._depth:  # the attributes, or an item of an overlay
            self._copies_max = len(self.copies) + _COPIES_MAX
            self._reads += 1
            if self._reads > _READS_MAX:
                self.give_up()
        if IMMUTABLE.issuperset(map(type, values)):
            return values
        counts = reference_counts(values)
        self._depth += 1
        copies = super().each(values)
        self._depth -= 1
        if max(counts) > UNSHARED:
            # An aliased value may also be changed at a place that no overlay has seen.
            triples = zip(counts, values, copies, strict=True)
            self._is_reliable &= all(count <= UNSHARED or made is value for count, value, made in triples)
        return copies

    def one(self, value: Any) -> Any:
        cls = type(value)
        overlay = _OVERLAYS.get(cls)
        # A copy of a set may iterate in another order than the object's own.
        if overlay is not None and (cls is set or len(value) > _SMALL_ITEMS or len(self.copies) > self._copies_max):
            self.overlays.append(overlay(value, self))
            return self.overlays[-1]
        count = len(self.overlays)
        made = super().one(value)
        if len(self.overlays) > count:
            self.holders.add(id(made))
            self.copies[id(value)] = made  # keeps the `id` from being reused
        return made

    def give_up(self) -> NoReturn:
        self._is_reliable = False
        raise Untrackable

    def reruns(self, run: Callable[[Replicated], object], stand_in: Replicated, error: BaseException) -> bool:
        """Whether `run(stand_in)` ends with the same error, undisturbed by the overlays."""
        if not self._is_reliable:
            return False
        former = sys.gettrace()
        try:
            try:
                sys.settrace(self._trace_call)
                run(stand_in)
            finally:
                sys.settrace(former)
        except BaseException as again:  # noqa: BLE001 - whatever a command raises is its result
            pass_on_ctrl_c(again)
            return type(again) is type(error) and _origin(again) == _origin(error) and self._is_reliable
        return False

    def _trace_call(self, frame: FrameType, _event: str, _argument: Any) -> Any:
        """Watch for the two ways in which code can notice an overlay without calling it."""
        module = frame.f_globals.get("__name__", "")
        if module.startswith("replog."):
            return None  # it hides no exception from its caller
        if _inspects_types(frame.f_code, module):
            self._is_reliable = False
        frame.f_trace_lines = False
        return self._trace_exception

    def _trace_exception(self, _frame: FrameType, event: str, argument: Any) -> Any:
        if event == "exception" and issubclass(argument[0], _OF_OVERLAYS):
            self._is_reliable = False  # `heappush`, for example, accepts only a real list
        return self._trace_exception

    def close(self) -> None:
        """Drop the references to the shadow copy, which would look like aliases next time."""
        for overlay in self.overlays:
            overlay._base = None
        self.overlays.clear()
        self.copies.clear()


@lru_cache(maxsize=1_000)
def _inspects_types(code: CodeType, module: str) -> bool:
    """Whether application code calls `type` or `id`. The standard library's use is harmless."""
    if module.partition(".")[0] in sys.stdlib_module_names:
        return False
    return any(each.opname == "LOAD_GLOBAL" and each.argval in ("type", "id") for each in dis.get_instructions(code))


def _origin(error: BaseException) -> list[object]:
    """The message of `error`, and the application's lines in its traceback."""
    found: list[object] = [readable(error)]
    trace = error.__traceback__
    while trace is not None:
        if not str(trace.tb_frame.f_globals.get("__name__")).startswith("replog."):
            found.append(trace.tb_lineno)
        trace = trace.tb_next
    return found


class _Restorer(Copier):
    """Copies a state, but reuses each live container whose changes an overlay knows."""

    def __init__(self, view: _View) -> None:
        super().__init__()
        self._holders = view.holders
        self._matches: dict[int, tuple[Overlay, Any]] = {}
        """By the `id` of the shadow copy's container: its overlay, and the live container."""

    def match(self, pairs: Iterable[tuple[Any, Any]]) -> bool:
        """Find the live container of each overlay, given pairs of a view's and a live value.

        Returns False if the two runs have visibly left different states.
        """
        for viewed, live in pairs:
            cls = type(viewed)
            if issubclass(cls, Overlay):
                if type(live) is not type(viewed._base) or len(live) != len(viewed):
                    return False
                if id(viewed._base) in self._matches:
                    continue
                self._matches[id(viewed._base)] = viewed, live
                inside = viewed._pairs(live)
            elif id(viewed) in self._holders:
                if type(live) is not cls:
                    return False
                self._holders.remove(id(viewed))
                inside = _inside(viewed, live)
            else:
                continue
            if not self.match(inside):
                return False
        return True

    def one(self, value: Any) -> Any:
        if id(value) not in self._matches:
            return super().one(value)
        overlay, live = self._matches[id(value)]
        return overlay._restore(live, self)


def _inside(viewed: Any, live: Any) -> Iterable[tuple[Any, Any]]:
    if isinstance(viewed, dict):
        return _by_name(viewed, live)
    if isinstance(viewed, list | tuple | deque):
        return zip(viewed, live, strict=False)
    return [(getattr(viewed, name, None), getattr(live, name, None)) for name in field_names(type(viewed))]


def _by_name(viewed: dict[Any, Any], live: dict[Any, Any]) -> Iterable[tuple[Any, Any]]:
    return zip(viewed.values(), map(live.get, viewed), strict=True)
