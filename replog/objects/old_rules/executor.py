"""`OldRules`: the `Executor` for cluster versions up to 16.

A *step* is an encoded call of a method, or else the time of an `advance`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Any, Final, Protocol, TypeVar

import msgspec

from replog.errors import LocalFailure
from replog.objects.calls import RESULT_ERRORS, ObjectMethod, UnfitResult
from replog.objects.evolution.versions import Versions
from replog.objects.hosted import Hosted, Runner
from replog.objects.moments import ADVICE, Moment
from replog.objects.old_rules.comparison import differing_attributes
from replog.objects.old_rules.joint import SHARES, JointStep
from replog.objects.old_rules.queries import run_query
from replog.objects.old_rules.saving import save
from replog.objects.old_rules.shadowed import CHECKED_CALLS, SLOW_SECONDS, NotRepeatable, Shadowed
from replog.objects.old_rules.sharing import Crossings, separate_all
from replog.objects.replicated import Applying, Replicated, live_view, step
from replog.objects.routing import Router
from replog.system.interrupts import reraise_if_interrupt
from replog.types import Time

_R = TypeVar("_R")
Call = msgspec.Struct | None
_REFUSED: Final = -1
"""In place of its number of checked calls: the command was found to be nondeterministic."""
_STEPS_BYTES_MAX: Final = 256 * 1024
_STEPS_SECONDS_MAX: Final = 0.05
_STEP_BYTES: Final = 64
"""The minimum size charged per step. Shadow copies catch up after `_STEPS_BYTES_MAX` of steps."""
_as_tuple: Final = msgspec.structs.astuple


class Machine(Applying, Protocol):
    versions: Versions
    _step_clock: Callable[[], float]


class OldRules:
    def __init__(self, machine: Machine) -> None:
        self.checked: dict[str, int] = {}
        """How many calls of each command have been checked. Part of the replicated state."""
        self.machine: Applying = machine
        self.router = Router(self._touch, lambda values: self._crossings.note(values))
        self._clock: Callable[[], float] = lambda: machine._step_clock()
        self._crossings = Crossings()
        self._shadowed: dict[Hosted, Shadowed] = {}
        self._by_instance: dict[int, Hosted] = {}
        self._focused: Shadowed | None = None
        """The object whose steps may run now."""
        self._touched: list[Shadowed] = []
        """The other objects that the running step has used so far."""
        self._began = self._call_began = 0.0
        """When the batch began; and the current command, or earlier: only batches are timed."""
        self._steps_bytes = 0

    # -- the objects ------------------------------------------------------------------------------

    def set_shadowed(self, objects: Iterable[Hosted]) -> None:
        """Give `objects` their shadow copies, and drop all others."""
        self._shadowed = {each: Shadowed(each, self) for each in objects}

    def set_routes(self, routes: Iterable[tuple[Replicated, Hosted]]) -> None:
        routes = list(routes)
        self._by_instance = {id(instance): hosted for instance, hosted in routes}
        self.router.set_routes((instance, hosted.handle) for instance, hosted in routes)

    def _active(self) -> list[Shadowed]:
        return [self._shadowed[each] for each in dict.fromkeys(self._by_instance.values())]

    def install(
        self,
        hosted: Hosted,
        attributes: dict[str, Any],
        kept: Collection[str],
        decode_again: Callable[[], dict[str, Any] | None],
    ) -> None:
        self._shadowed[hosted].install(attributes, kept, decode_again)

    def states(self, hosted: Hosted) -> list[dict[str, Any]]:
        if (shadow := self._shadowed[hosted].shadow) is None:
            return [vars(hosted.instance)]
        shadow.catch_up()
        return [vars(hosted.instance), vars(shadow.instance)]

    def capture(self, hosted: Hosted) -> None:  # noqa: ARG002 - every command changes the state in place
        return None

    def note_moment(self, hosted: Hosted, moment: Moment) -> None:
        """The running step of `hosted` has asked for the time or for random values."""
        if (shadowed := self._shadowed.get(hosted)) is not None and shadowed.shadow is not None:
            shadowed.shadow.steps.append(moment)

    def restart_checks(self) -> None:
        """Forget the findings that new code may have fixed."""
        self.checked = {
            name: count for name, count in self.checked.items() if count != _REFUSED and not name.endswith(SHARES)
        }

    def begin_separating_values(self) -> None:
        """Separate the values that were shared before version 16, and renew the shadow copies."""
        if len(objects := self._active()) > 1:
            separate_all([vars(each.instance) for each in objects])
        for each in objects:
            if each.shadow is not None:
                each.shadow.align_sets()

    # -- steps ------------------------------------------------------------------------------------

    def begin(self) -> None:
        self._began = self._call_began = self._clock()

    def end(self) -> None:
        self._release()
        seconds, objects = self._clock() - self._began, self._active()
        if seconds >= SLOW_SECONDS:
            for each in objects:
                each.skip_replay(seconds)
        # Slow commands count as large ones, or replaying them all at once would block the node.
        self._steps_bytes += int(seconds / _STEPS_SECONDS_MAX * _STEPS_BYTES_MAX) + _STEP_BYTES
        is_due = self._steps_bytes > _STEPS_BYTES_MAX
        self._steps_bytes *= not is_due
        try:
            for each in objects:
                if each.shadow is not None and (is_due or each.shadow.is_urgent):
                    self._focus(each)  # or each replay would guard all objects anew
                    each.catch_up(may_compare=is_due)
        finally:
            self._release()

    def run_command(self, runner: Runner, call: msgspec.Struct, payload: bytes) -> bytes:
        hosted, method, encode_result = runner
        own, count = self._shadowed[hosted], self.checked.get(method.name, 0)
        if count == _REFUSED:
            raise TypeError(
                f"{method.name} does not do the same on every node, and is refused until the code changes. {ADVICE}"
            )
        if own is not self._focused:
            self._focus(own)
        self._steps_bytes += len(payload) + _STEP_BYTES
        try:
            if is_checked := method.undo and count < CHECKED_CALLS:
                own.prepare_check(method, count + 1)
                self._call_began = self._clock()
            result = _encoded(encode_result, method.run(own.instance, *_as_tuple(call)))
            if len(own.instance.__dict__) != own.attributes_count:
                own.check_attributes()
            if self._touched:
                self._commit(own, method, payload, self._clock() - self._call_began, call)
                self._call_began = self._clock()
            elif is_checked:
                self._check_call(own, method, payload, count + 1)
            else:
                own.note(method.name, payload)
        except BaseException as error:
            reraise_if_interrupt(error)
            if not isinstance(error, LocalFailure) and self.checked.get(method.name) != _REFUSED:
                self._undo(own, method, payload, self._clock() - self._call_began, error, call)
                self._call_began = self._clock()
            raise
        return result

    def _check_call(self, own: Shadowed, method: ObjectMethod, payload: bytes, count: int) -> None:
        """Raise `TypeError` if a call has violated the rules for commands."""
        self.checked[method.name] = count
        try:
            own.check_call(method, payload, count, self._clock() - self._call_began)
        except NotRepeatable as error:
            if self.machine._replog_rules.refuses_unrepeatable:
                self.checked[method.name] = _REFUSED
            raise TypeError(*error.args) from None  # nodes compare the class, and callers catch it

    def advance(self, hosted: Hosted, time: Time) -> None:
        self._focus(own := self._shadowed[hosted])
        try:
            own.instance.advance(time)
            if len(vars(own.instance)) != own.attributes_count:
                own.check_attributes()
            if self._touched:
                self._commit(own, None, time, 0.0)
            else:
                own.note("advance", time)
        except BaseException as error:
            self._undo(own, None, time, 0.0, error)
            raise

    def change(self, hosted: Hosted, function: Callable[[Any], object]) -> None:
        own = self._shadowed[hosted]
        own.catch_up(may_compare=True)
        for each in [own] if own.shadow is None else [own, own.shadow]:
            function(each.instance)  # type: ignore[attr-defined]  # both have one

    def read(
        self,
        hosted: Hosted,
        name: str,  # noqa: ARG002 - no change is reported
        function: Callable[..., Any],
        arguments: Sequence[Any],
        finish: Callable[[Any], _R],
    ) -> _R:
        objects = list(dict.fromkeys(self._by_instance.values()))
        return run_query(self.router, objects, hosted, lambda it: _encoded(finish, function(it, *arguments)))

    def wakes_at(self, hosted: Hosted) -> object:
        return hosted.instance.wakes_at()

    # -- steps that use several objects -----------------------------------------------------------

    def _focus(self, own: Shadowed) -> None:
        self._focused = own
        rules = self.machine._replog_rules
        step.is_running = not own.is_built_in and rules.joins_objects
        step.refuses_unhosted = step.is_running and rules.refuses_unhosted
        self._touched.clear()
        self.router.focus(own.instance, may_touch=not own.is_built_in, collects=rules.separates_shared_values)

    def _release(self) -> None:
        self._focused = None
        step.is_running = step.refuses_unhosted = False
        self.router.release()

    def _touch(self, instance: Replicated) -> None:
        other = self._shadowed[self._by_instance[id(instance)]]
        assert self._focused is not None
        self._touched.append(other)
        if other.shadow is None and self._focused.rolls_back:
            other.renew_shadow()

    def previous_state(self, instance: Replicated) -> Replicated:
        shadow = self._shadowed[self._by_instance[id(instance)]].shadow
        return live_view(instance) if shadow is None else shadow.instance

    def roll_back(self, members: Sequence[Shadowed], repeat: Callable[[], object]) -> None:
        shadows = {each: each.shadow for each in members if each.shadow is not None}
        is_proven = all(shadow.is_proven for shadow in shadows.values())
        drifts: list[tuple[Shadowed, str]] = []
        seen: set[int] = set()
        try:
            saved = {each: save(vars(each.instance), vars(shadow.instance), seen) for each, shadow in shadows.items()}
            # How far a step gets before it exhausts the stack or the memory shows no drift.
            is_exhausted = not is_proven and isinstance(repeat(), RecursionError | MemoryError)
            is_trusted = is_proven or is_exhausted
            for each, shadow in shadows.items():
                drifted = [] if is_trusted else differing_attributes(vars(each.instance), vars(shadow.instance))
                if drifted := [name for name in drifted if name in saved[each].live]:
                    shadow.undo_drifted(saved[each], drifted)
                    drifts.append((each, drifted[0]))
                    continue
                if not is_trusted:
                    saved[each].replace_displaced(vars(shadow.instance))
                shadow.undo(saved[each])
                if is_exhausted:
                    shadow.reset()  # the repetition may have changed values that the step did not reach
        except Exception:
            for shadow in shadows.values():
                shadow.reset()
            raise
        for each, attribute in drifts:
            each.report_drift(attribute)

    def _end_step(self) -> Crossings:
        self.router.end_step()
        crossings, self._crossings = self._crossings, Crossings()
        return crossings

    def _commit(
        self, own: Shadowed, method: ObjectMethod | None, given: bytes | int, seconds: float, call: Call = None
    ) -> None:
        """End a step that has touched other objects. `call` is the decoded form of `given`.

        Raises `TypeError` if the step has violated a rule. The caller must then undo it.
        """
        crossings, checked = self._end_step(), self.checked
        for each in self._touched:
            if len(vars(each.instance)) != each.attributes_count:
                each.check_attributes()
        joint = JointStep(self, [own, *self._touched], method, given, seconds, crossings)
        joint.separate(call, checked)
        if method is not None and method.undo:
            # Earlier calls must not use up the checks of a release in which the command uses more.
            key = f"{method.name} with {self._touched[0].name if len(self._touched) == 1 else len(self._touched)}"
            if (count := checked.get(key, 0) + 1) <= CHECKED_CALLS:
                joint.check(method.name, count)
                checked[key] = count
        joint.commit()
        self._focus(own)

    def _undo(
        self,
        own: Shadowed,
        method: ObjectMethod | None,
        given: bytes | int,
        seconds: float,
        error: BaseException,
        call: Call = None,
    ) -> None:
        """Roll back a step that has raised `error`, in every object that it has used."""
        if self._touched or (own.shadow is not None and self._shadow_follows_failure(own, method)):
            joint = JointStep(self, [own, *self._touched], method, given, seconds, self._end_step())
            joint.undo(error, call, self.checked)
            self._focus(own)
        elif isinstance(given, int):
            own.undo(None, b"", error, given)
        else:
            own.undo(method, given, error, seconds=seconds)

    def _shadow_follows_failure(self, own: Shadowed, method: ObjectMethod | None) -> bool:
        """Whether the shadow copy must repeat a failed step, because its changes are kept.

        A later rollback would otherwise drop them, except on a node that has restored a snapshot.
        """
        if not own.rolls_back:
            return True  # the shadow copy exists only for other objects' commands
        if method is None or method.undo or not self.machine._replog_rules.keeps_changes_without_undo:
            return False
        try:
            own.state.check_names(own.instance)
        except TypeError:
            return False  # the next rollback must still repair the set of attributes
        return True


def _encoded(encode: Callable[[Any], _R], result: Any) -> _R:
    try:
        return encode(result)
    except RESULT_ERRORS as error:
        raise UnfitResult(result) from error
