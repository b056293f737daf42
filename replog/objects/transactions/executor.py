"""`Transactions`: runs the calls of a node's objects from cluster version 17 on."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from inspect import unwrap
from threading import RLock
from typing import Any, Final, Protocol, TypeVar

import msgspec

from replog.errors import WrongClass
from replog.objects.calls import RESULT_ERRORS, UnfitResult
from replog.objects.copying import Copier
from replog.objects.encoding.converters import Mismatch
from replog.objects.hosted import Hosted, Runner
from replog.objects.replicated import Replicated, exported, set_state, step, with_state
from replog.objects.transactions.handles import forwarding_class, handle_class, set_class, set_own_attributes
from replog.objects.transactions.heaps import wrap_heapq
from replog.objects.transactions.reach import Reach, reach_of
from replog.objects.transactions.validation import wrap_validation
from replog.objects.transactions.values import plain_copy
from replog.objects.transactions.variation import run_and_compare
from replog.objects.transactions.workspace import Effect, ReadHasChanged, Workspace
from replog.text.loggers import named_logger
from replog.types import Time

_R = TypeVar("_R")
_as_tuple: Final = msgspec.structs.astuple
_WAIT_SECONDS: Final = 10

logger = named_logger("replog")


class EffectLog(Protocol):
    def note(self, hosted: Hosted, name: str, effect: Effect, *, is_timer: bool = False) -> None:
        """The method `name` of `hosted` has succeeded."""


class Transactions:
    """The `Executor` under which each call is a transaction.

    The locks and barriers run directly on their stored states. No code of the application reaches
    them, and their commands change nothing before they raise.
    """

    def __init__(self, effects: EffectLog) -> None:
        self._effects = effects
        self._reaches: dict[Callable[..., Any], Reach] = {}
        self._own_classes: set[type] = set()
        self._workspace = Workspace(self, lambda hosted: vars(hosted.instance))
        self._lock = RLock()
        """Guards the workspace and the stored states, since any thread may use a handle."""
        self._outer: list[tuple[Any, bool, bool]] = []
        self._classes: dict[Hosted, type] = {}
        self._converted: list[Replicated] = []

    # -- the objects ------------------------------------------------------------------------------

    def take_over(self, objects: Iterable[Hosted]) -> None:
        """Move each state out of the program's instance, which other threads may be reading."""
        for hosted in objects:
            if not hosted.is_internal:
                wrap_heapq(unwrap(each).__globals__ for each in hosted.methods)
                wrap_validation(hosted.classes)
                self._own_classes |= hosted.classes
                hosted.hold_in(with_state(hosted.handle, vars(hosted.instance)))
                set_class(hosted.handle, self._classes.get(hosted) or self._new_class(hosted))
                set_own_attributes(hosted.handle, {})
                self._converted.append(hosted.handle)

    def leave_originals(self, objects: Iterable[Hosted]) -> None:
        """Copy the values that the program has passed in. An old log may need their aliases."""
        self._copy_states(objects, Copier().one)

    def end_aliases(self, objects: Iterable[Hosted]) -> None:
        """Replace each state by a copy, of which nothing else holds a part."""
        self._copy_states(objects, _separated)

    def _copy_states(self, objects: Iterable[Hosted], copy: Callable[[Any], Any]) -> None:
        with self._lock:
            for hosted, state in [(each, vars(each.instance)) for each in objects if not each.is_internal]:
                set_state(hosted.instance, {name: copy(value) for name, value in state.items()})
                hosted.handle._replog_cache = None
                self._workspace.forget(hosted)

    def hand_back(self, objects: Sequence[Hosted]) -> None:
        """The inverse of `take_over`, for an entry or a snapshot of an earlier version."""
        with self._lock:
            for hosted in objects:
                set_own_attributes(hosted.handle, vars(hosted.instance))
                hosted.handle._replog_cache = None
                self._workspace.forget(hosted)
            self.direct([])
            for hosted in objects:
                hosted.hold_in(hosted.handle)

    def direct(self, routes: Iterable[tuple[Replicated, Hosted]]) -> None:
        """Let each instance stand for the object that holds its state now."""
        with self._lock:
            wanted = {id(each): (each, hosted) for each, hosted in routes}
            for each in self._converted:
                if id(each) not in wanted:
                    set_class(each, each.__class__)
            for each, hosted in wanted.values():
                if each is hosted.handle:
                    set_class(each, self._classes.get(hosted) or self._new_class(hosted))
                else:
                    set_class(each, forwarding_class(each.__class__, hosted.handle, self))
            self._converted = [each for each, _ in wanted.values()]

    def _new_class(self, hosted: Hosted) -> type:
        made = self._classes[hosted] = handle_class(hosted, self)
        binding = hosted.handle._replog
        assert binding is not None
        wrappers = (each for each in vars(made).values() if exported(each))
        binding.methods = {**binding.methods, **{each: hosted.methods[each.__wrapped__] for each in wrappers}}
        return made

    def install(
        self,
        hosted: Hosted,
        attributes: dict[str, Any],
        kept: Collection[str],
        decode_again: Callable[[], dict[str, Any] | None],  # noqa: ARG002 - the working copy is made on demand
    ) -> None:
        with self._lock:
            before = vars(hosted.instance)
            set_state(hosted.instance, attributes | {name: before[name] for name in before if name in kept})
            hosted.handle._replog_cache = None
            self._workspace.forget(hosted)

    def states(self, hosted: Hosted) -> list[dict[str, Any]]:
        return [vars(hosted.instance)]

    def capture(self, hosted: Hosted) -> dict[str, Any] | None:
        if hosted.is_internal:
            return None
        with self._lock:
            self._workspace.epoch += 1
            return vars(hosted.instance)

    # -- commands ---------------------------------------------------------------------------------

    def begin(self) -> None:
        self._lock.acquire()
        self._outer.append((step.workspace, step.is_running, step.refuses_unhosted))
        step.workspace, step.is_running, step.refuses_unhosted = self._workspace, True, True

    def end(self) -> None:
        step.workspace, step.is_running, step.refuses_unhosted = self._outer.pop()
        self._lock.release()

    def run_command(self, runner: Runner, call: msgspec.Struct, payload: bytes) -> bytes:  # noqa: ARG002 - none runs again
        hosted, method, encode_result = runner
        if hosted.is_internal:
            return encode_result(self._run_directly(method.run, hosted.instance, *_as_tuple(call)))
        result, effect = self._run(method.name, method.run, (hosted.handle, *_as_tuple(call)), encode_result)
        self._effects.note(hosted, method.name, effect)
        return result

    def advance(self, hosted: Hosted, time: Time) -> None:
        function, name = type(hosted.instance).advance, f"{hosted.name}.advance"
        if hosted.is_internal:
            self._run_directly(function, hosted.instance, time)
        else:
            _, effect = self._run(name, function, (hosted.handle, time), bool)
            self._effects.note(hosted, name, effect, is_timer=True)

    def change(self, hosted: Hosted, function: Callable[[Any], object]) -> None:
        if hosted.is_internal:
            self._run_directly(function, hosted.instance)
        else:
            self._workspace.only_assigns = False
            self._workspace.run(function, [hosted.handle], bool)
            self._workspace.commit()

    def _run(
        self,
        name: str,
        function: Callable[..., Any],
        arguments: Sequence[Any],
        finish: Callable[[Any], _R],
    ) -> tuple[_R, Effect]:
        """Run `function`, the method `name`, as one transaction."""
        reach, workspace = self._reaches.get(function) or self._search(name, function), self._workspace
        workspace.only_assigns = reach.only_assigns
        if not (reach.may_vary or reach.bypass):
            return workspace.run(function, arguments, finish), workspace.commit()
        with workspace.untracked(bool(reach.bypass)):
            if reach.may_vary:
                return run_and_compare(workspace, name, reach.aliases, function, arguments, finish)
            return workspace.run(function, arguments, finish), workspace.commit()

    def _search(self, name: str, function: Callable[..., Any]) -> Reach:
        reach = self._reaches[function] = reach_of(function, self._own_classes)
        if reach.bypass:
            logger.warning(
                "%s can use %s, so each of its calls copies and compares the whole attributes that it uses. To avoid"
                " that, use a value's own methods, as in `items.sort()`, replace frozen records, and start no threads",
                name,
                reach.bypass,
            )
        return reach

    def _read(
        self,
        workspace: Workspace,
        name: str,
        function: Callable[..., Any],
        arguments: Sequence[Any],
        finish: Callable[[Any], _R],
        kwargs: Any = None,
    ) -> _R:
        reach = self._reaches.get(function) or self._search(name, function)
        function = partial(function, **kwargs) if kwargs else function
        outer, step.workspace, workspace.only_assigns = step.workspace, workspace, reach.only_assigns
        try:
            if not reach.bypass:
                return workspace.read(function, arguments, finish)
            with workspace.untracked(True):
                return workspace.read(function, arguments, finish)
        finally:
            step.workspace = outer

    def _run_directly(self, function: Callable[..., _R], *arguments: Any) -> _R:
        step.workspace = None
        try:
            return function(*arguments)
        finally:
            step.workspace = self._workspace

    # -- reads ------------------------------------------------------------------------------------

    def read(
        self,
        hosted: Hosted,
        name: str,
        function: Callable[..., Any],
        arguments: Sequence[Any],
        finish: Callable[[Any], _R],
    ) -> _R:
        if hosted.is_internal:
            result = function(hosted.instance, *arguments)
            try:
                return finish(result)
            except RESULT_ERRORS as error:
                raise UnfitResult(result) from error
        try:
            with self._lock:
                return self._read(self._workspace, name, function, (hosted.handle, *arguments), finish)
        except ReadHasChanged as change:
            raise WrongClass(
                f"{name} is read-only, and must not change the state, but has changed {change}; do that in a"
                " @replog.command. The change was undone"
            ) from None

    def with_sources(self, read: Callable[[], _R]) -> tuple[_R, list[Hosted]]:
        """Return the result of `read`, and the objects that its queries have used."""
        with self._lock:
            sources = self._workspace.sources = {}
            try:
                return read(), list(sources)
            finally:
                self._workspace.sources = None

    def wakes_at(self, hosted: Hosted) -> object:
        return self.read(hosted, f"{hosted.name}.wakes_at", type(hosted.instance).wakes_at, (), plain_copy)

    def copy_of(self, hosted: Hosted, name: str | None) -> Any:
        """See `Outside`."""
        with self._between_calls(hosted.name):
            state = vars(hosted.instance)
            return plain_copy(state if name is None else state[name])

    @contextmanager
    def _between_calls(self, name: str) -> Iterator[None]:
        """The running call could be waiting for this thread, so the wait has a limit."""
        if not self._lock.acquire(timeout=_WAIT_SECONDS):
            raise RuntimeError(
                f"{name} is in use by a call in another thread, which has not ended within {_WAIT_SECONDS} s. If that"
                " call has started this thread, pass it the values that it needs, and not the object"
            )
        try:
            yield
        finally:
            self._lock.release()

    def call(self, name: str, function: Callable[..., Any], args: Any, kwargs: Any, *, may_block: bool) -> Any:
        """See `Outside`. A method that `may_block` could wait for the node, so it gets no lock."""
        try:
            if not may_block:
                with self._between_calls(name):
                    if not self._workspace.used:  # a call of this thread may have left its node's objects
                        return self._read(self._workspace, name, function, args, _separated, kwargs)
            return self._read(Workspace(self, self._captured), name, function, args, _separated, kwargs)
        except ReadHasChanged as change:
            raise RuntimeError(
                f"{name} would change {change} only on this node, so the change was undone. Mark the method as a"
                " @replog.command, and use `node.call`"
            ) from None

    def _captured(self, hosted: Hosted) -> dict[str, Any]:
        with self._between_calls(hosted.name):
            found = self.capture(hosted)
        assert found is not None
        return found


def _separated(value: Any) -> Any:
    """A copy of `value`, unless it contains itself. No snapshot could hold such a value."""
    try:
        return plain_copy(value)
    except (Mismatch, RecursionError):
        return value
