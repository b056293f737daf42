"""`ObjectHost`: tracks which of a node's objects the running step uses, and ends it in all."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from threading import get_ident
from typing import Any, Protocol

import msgspec

from replog.objects.calls import ObjectMethod
from replog.objects.drift import DriftSearch
from replog.objects.evolution.lineage import ObjectLineage
from replog.objects.evolution.versions import Versions
from replog.objects.hosted import CHECKED_CALLS, Hosted
from replog.objects.joint import JointStep
from replog.objects.replicated import Applying, Replicated, live_view, step
from replog.objects.rollback.comparison import differing_attributes
from replog.objects.rollback.saving import save
from replog.objects.rollback.undo import ScratchCopies
from replog.objects.routing import Router
from replog.objects.sharing import Crossings, separate_all

Call = msgspec.Struct | None


class Machine(Applying, Protocol):
    versions: Versions


class ObjectHost:
    """A step is an encoded call of a method, or else the time of an `advance`."""

    def __init__(
        self, machine: Machine, checked: Callable[[], dict[str, int]], on_shadow: Callable[[Hosted], None]
    ) -> None:
        """`checked` returns the replicated counts of the calls that have been checked.

        `on_shadow` is called for an object that has just got its first shadow copy.
        """
        self._checked = checked
        self.machine: Applying = machine
        self._versions: Callable[[], Versions] = lambda: machine.versions
        self.router = Router(self._touch, lambda values: self._crossings.note(values))
        self._crossings = Crossings()
        self.focused: Hosted | None = None
        """The object whose steps may run now."""
        self.touched: list[Hosted] = []
        """The other objects that the running step has used so far."""
        self._on_shadow = on_shadow
        self._drift = DriftSearch(self)
        self._on_read: Callable[[Hosted], object] | None = None
        self._by_instance: dict[int, ObjectLineage] = {}

    def set_objects(self, lineages: Iterable[ObjectLineage]) -> None:
        """Call this between steps, whenever another class has come to hold an object's state."""
        routes = [(instance, each) for each in lineages for instance in each.instances()]
        self._by_instance = {id(instance): each for instance, each in routes}
        self.router.set_routes((instance, each.active.hosted.instance) for instance, each in routes)

    def focus(self, hosted: Hosted) -> None:
        self.focused = hosted
        rules = self.machine._replog_rules
        step.is_running = not hosted.is_built_in and rules.joins_objects
        step.refuses_unhosted = step.is_running and rules.refuses_unhosted
        self.touched.clear()
        self.router.focus(hosted.instance, may_touch=not hosted.is_built_in, collects=rules.separates_shared_values)

    def begin_read(self, hosted: Hosted, on_touch: Callable[[Hosted], object]) -> None:
        self._on_read = on_touch
        self.router.focus(hosted.instance, may_touch=True)

    def release(self) -> None:
        self.focused, self._on_read = None, None
        step.is_running = step.refuses_unhosted = False
        self.router.release()

    def _touch(self, instance: Replicated) -> None:
        hosted = self._by_instance[id(instance)].active.hosted
        if self._on_read is not None:
            self._on_read(hosted)
            return
        assert self.focused is not None
        self.touched.append(hosted)
        hosted.watch.failed = ""
        if (imprints := self.focused.watch.running) is not None:
            imprints += hosted.watch.imprints()
        if hosted.shadow is None and self.focused.rolls_back:
            self.renew_shadow(hosted)

    def isolate(self, function: Callable[[], Any]) -> Any:
        if self.machine.thread != get_ident():
            return function()  # the objects refuse its commands
        return self.router.repeat(ScratchCopies(live_view), function)

    def recorded_copy(self, instance: Replicated) -> Replicated:
        lineage, versions = self._by_instance[id(instance)], self._versions()
        stored = versions.stored(lineage.names)
        attributes = lineage.migrated(stored, stored.version, keeps_ints=versions.rules.keeps_ints)[1] if stored else {}
        return lineage.active.detached(attributes)

    def previous_state(self, instance: Replicated) -> Replicated:
        shadow = self._by_instance[id(instance)].active.hosted.shadow
        return live_view(instance) if shadow is None else shadow.instance

    def renew_shadow(self, hosted: Hosted) -> None:
        if hosted.shadow is None:
            hosted.shadow = hosted.new_shadow()
            self._on_shadow(hosted)
        else:
            hosted.shadow.reset()

    def roll_back(self, members: Sequence[Hosted], repeat: Callable[[], object]) -> None:
        shadows = {each: each.shadow for each in members if each.shadow is not None}
        is_proven = all(shadow.is_proven for shadow in shadows.values())
        may_differ = any(shadow.may_differ for shadow in shadows.values())
        drifts: list[tuple[Hosted, str]] = []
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
        self._drift.report_hidden(members[0], may_differ=may_differ)

    def cause_of_drift(self, attribute: str) -> str:
        objects = dict.fromkeys(each.active.hosted for each in self._by_instance.values())
        return self._drift.cause(list(objects), attribute)

    def begin_separating_values(self, objects: Sequence[Hosted]) -> None:
        """Separate the values that were shared before version 16, and renew the shadow copies."""
        if len(objects) > 1:
            separate_all([vars(each.instance) for each in objects])
        for each in objects:
            if each.shadow is not None:
                each.shadow.align_sets()

    def _end_step(self) -> Crossings:
        self.router.end_step()
        crossings, self._crossings = self._crossings, Crossings()
        return crossings

    def commit(
        self, hosted: Hosted, method: ObjectMethod | None, given: bytes | int, seconds: float, call: Call = None
    ) -> None:
        """End a step that has touched other objects. `call` is the decoded form of `given`.

        Raises `TypeError` if the step has violated a rule. The caller must then undo it.
        """
        crossings, checked = self._end_step(), self._checked()
        for each in self.touched:
            if len(vars(each.instance)) != each.attributes_count:
                each.check_attributes()
        joint = JointStep(self, [hosted, *self.touched], method, given, seconds, crossings)
        joint.separate(call, checked)
        if method is not None and method.undo:
            # Earlier calls must not use up the checks of a release in which the command uses more.
            key = f"{method.name} with {self.touched[0].name if len(self.touched) == 1 else len(self.touched)}"
            if (count := checked.get(key, 0) + 1) <= CHECKED_CALLS:
                joint.check(method.name, count)
                checked[key] = count
        joint.commit()
        for each in self.touched:
            if each.watch.failed:
                each.watch.report_caught(f"{hosted.name}.advance" if method is None else method.name)
        self.focus(hosted)

    def undo(
        self,
        hosted: Hosted,
        method: ObjectMethod | None,
        given: bytes | int,
        seconds: float,
        error: BaseException,
        call: Call = None,
    ) -> None:
        """Roll back a step that has raised `error`, in every object that it has used."""
        if self.touched or (hosted.shadow is not None and self._shadow_follows_failure(hosted, method)):
            joint = JointStep(self, [hosted, *self.touched], method, given, seconds, self._end_step())
            joint.undo(error, call, self._checked())
            self.focus(hosted)
        elif isinstance(given, int):
            hosted.undo(None, b"", error, given)
        else:
            hosted.undo(method, given, error, seconds=seconds)

    def _shadow_follows_failure(self, hosted: Hosted, method: ObjectMethod | None) -> bool:
        """Whether the shadow copy must repeat a failed step, because its changes are kept.

        A later rollback would otherwise drop them, except on a node that has restored a snapshot.
        """
        if not hosted.rolls_back:
            return True  # the shadow copy exists only for other objects' commands
        if method is None or method.undo or not self.machine._replog_rules.keeps_changes_without_undo:
            return False
        try:
            hosted.state.check_names(hosted.instance)
        except TypeError:
            return False  # the next rollback must still repair the set of attributes
        return True
