"""`JointStep`: a command or an `advance` that has used several objects.

Each shadow copy lags behind its object by the steps that used that object alone. A joint step is
never left pending: the shadow copies of its objects catch up, and repeat it together at once. So
any shadow copy can be replayed or renewed by itself, and untouched objects cost nothing.
"""

from __future__ import annotations

import traceback
from collections.abc import Sequence
from functools import partial
from typing import Any, Final

import msgspec

from replog.objects.calls import ObjectMethod
from replog.objects.copying import Copier
from replog.objects.encoding.survey import check_disjoint, has_more_values
from replog.objects.moments import ADVICE, current, source_of
from replog.objects.muting import muted_logging
from replog.objects.old_rules.failures import close_generators
from replog.objects.old_rules.shadow import ScratchCopies, SetReorderer
from replog.objects.old_rules.shadowed import CHECKED_CALLS, REPEATED_CALLS, SLOW_SECONDS, Host, Shadowed
from replog.objects.old_rules.sharing import Crossings, Place, copy_at, separate_all
from replog.objects.replicated import live_view
from replog.objects.routing import CopyOf
from replog.objects.state import SMALL, TINY
from replog.system.interrupts import reraise_if_interrupt
from replog.text.loggers import named_logger

SHARES: Final = " shares"
"""With this suffix, a step's name is a key in the replicated counts of checked calls."""
_ALWAYS: Final = CHECKED_CALLS + 1
"""In place of that count: the step has shared a value that only a pass over the states finds."""

logger = named_logger("replog")


class JointStep:
    """A step that has just run on the live objects. End it with `commit` or `undo`."""

    def __init__(
        self,
        host: Host,
        members: Sequence[Shadowed],
        method: ObjectMethod | None,
        step: bytes | int,
        seconds: float,
        crossings: Crossings,
    ) -> None:
        """The step belongs to the first of `members`, and has taken at most `seconds`.

        It is an encoded call of `method`, or else the time of an `advance`.
        """
        self._host, self._members, self._method, self._step, self._seconds = host, members, method, step, seconds
        self._owner = members[0]
        self._crossings = crossings
        self._copied: list[Place] = []
        """Where `separate` has put copies. The shadow copies need them too."""
        self._shadows = [each.shadow for each in members if each.shadow is not None and each.shadow.catch_up()]
        self._knows_previous = len(self._shadows) == len(members)
        self._previous = ScratchCopies(host.previous_state, self._shadows)

    def _run(self, *_: object) -> None:
        if isinstance(self._step, int):
            self._owner.instance.advance(self._step)
        else:
            self._owner.run(self._owner.instance, self._step)

    def _repeat(self, copy_of: CopyOf) -> BaseException | None:
        """Run the step on copies, and return what it raises."""
        outer, current.source = current.source, source_of(self._shadows[0].moment)
        try:
            with muted_logging:
                self._host.router.repeat(copy_of, self._run)
        except BaseException as error:  # noqa: BLE001 - a command may raise anything
            reraise_if_interrupt(error)
            return error
        finally:
            current.source = outer
        return None

    def separate(self, call: msgspec.Struct | None, checked: dict[str, int]) -> None:
        """Give each object its own copy of the values that the step has left in several.

        If the step has reached into a large value of another object, only a pass over the states
        can tell. Most such steps only read, so the first ones show whether the later ones need it.
        """
        if not self._crossings.is_used:
            return
        states = [vars(each.instance) for each in self._members]
        self._copied += self._crossings.separate(states, call, 0 if isinstance(self._step, int) else len(self._step))
        if not self._crossings.is_partial:
            return
        name = f"{self._owner.name}.advance" if self._method is None else self._method.name
        if (count := checked.get(name + SHARES, 0)) == CHECKED_CALLS:
            return
        is_known = count == _ALWAYS
        checked[name + SHARES] = count = min(count + 1, _ALWAYS)
        if is_known or count == 1 or not any(has_more_values(each, SMALL // count) for each in states):
            self._copied += (copied := separate_all(states))
            if copied and not is_known:
                checked[name + SHARES] = _ALWAYS

    def _separate_shadows(self) -> None:
        states = [vars(each.instance) for each in self._shadows]
        try:
            copy_at(states, self._copied)
        except (LookupError, AttributeError, TypeError):  # the step is nondeterministic
            separate_all(states)

    def commit(self, *, has_failed: bool = False) -> None:
        """Bring the shadow copies to the state after the step."""
        members, seconds = self._members, self._seconds
        is_copy_faster = seconds >= SLOW_SECONDS and all(each.is_copy_faster(seconds) for each in members)
        if self._knows_previous and not is_copy_faster and (self._repeat(self._previous) is not None) == has_failed:
            if self._copied:
                self._separate_shadows()
            for shadow in self._shadows:
                shadow.is_proven = False
            if any(each.suspects for each in members) or any(each.may_differ for each in self._shadows):
                for shadow in self._shadows:
                    shadow.may_differ = True
        elif self._shadows:
            for each in members:
                each.renew_shadow()

    def undo(self, error: BaseException, call: msgspec.Struct | None, checked: dict[str, int]) -> None:
        """Give every object the state from before the step, unless the step has opted out."""
        owner, method = self._owner, self._method
        try:
            if not (self._knows_previous and (owner.rolls_back if method is None else method.undo)):
                if self._crossings.is_used:
                    traceback.clear_frames(error.__traceback__)  # their variables would count as holders
                    self.separate(call, checked)
                self.commit(has_failed=True)
                return
            close_generators(error)
            if method is None or isinstance(self._step, int):
                self._roll_back()
            else:
                owner.undo_call(self._step, error, self._members, self._roll_back)
        except Exception:  # the node would apply the whole batch again after an error
            logger.exception("a failed command of %s could not be rolled back", owner.name)

    def _roll_back(self) -> None:
        if self._host.machine._replog_rules.verifies_rollbacks:
            self._host.roll_back(self._members, partial(self._repeat, self._previous))
        else:
            for each, shadow in zip(self._members, self._shadows, strict=True):
                shadow.moment = self._shadows[0].moment
                each.roll_back(shadow, self._run, shadow.undo)
        for each in self._members:
            each.attributes_count = len(vars(each.instance))
        if self._crossings.is_used:  # a value that was replaced by an equal one is not copied back
            separate_all([vars(each.instance) for each in self._members])

    def check(self, name: str, count: int) -> None:
        """Raise `TypeError` if the `count`th such call of `name` has violated a rule.

        A pass over a large state blocks the node, so only a first call that may use a clock or
        randomness gets one. A call between objects converts no argument, so the other objects may
        receive a mistyped value, which is stored and reported.
        """
        if not self._knows_previous:
            return
        is_strict = not self._host.machine._replog_rules.separates_shared_values
        for each, shadow in zip(self._members, self._shadows, strict=True):
            try:
                if not has_more_values(vars(each.instance), SMALL // count):
                    # The live instance would report a value that is about to be rolled back.
                    each.state.check_small(live_view(each.instance), strictly=is_strict or each is self._owner)
            except TypeError:
                if each.state.is_exact(shadow.instance):
                    raise
        is_large = any(has_more_values(vars(each.instance), SMALL // count) for each in self._members)
        is_suspect = count == 1 and (name in self._owner.suspects or any(each.suspects for each in self._members[1:]))
        if is_suspect or not is_large:
            self._check_rerun(name, count, is_suspect=is_suspect, is_large=is_large)

    def _check_rerun(self, name: str, count: int, *, is_suspect: bool, is_large: bool) -> None:
        """The copies share no value beforehand, so every node finds the same ones afterwards."""
        rerun = partial(self._states_after_rerun, name)
        states = rerun()
        if self._host.machine._replog_rules.refuses_shared_values and not is_large:
            check_disjoint(states)
        tiny = [
            each for each in self._members if count <= REPEATED_CALLS and each.state.encode_small(each.instance, TINY)
        ]
        compared = self._members if is_suspect else tiny
        again = rerun(reorder_sets=not is_large) if compared else {}
        for each in compared:
            if found := each.difference(again[each.name], states[each.name]):
                raise _not_repeatable(name, found)

    def _states_after_rerun(self, name: str, *, reorder_sets: bool = False) -> dict[str, dict[str, Any]]:
        copy_of = ScratchCopies(self._host.previous_state, (), SetReorderer if reorder_sets else Copier)
        if (error := self._repeat(copy_of)) is not None:
            raise _not_repeatable(name, f"it has raised {type(error).__name__}: {error}")
        return {each.name: vars(copy_of(each.instance)) for each in self._members}


def _not_repeatable(name: str, found: str) -> TypeError:
    return TypeError(f"{name} does not do the same on every node: run again, {found}. {ADVICE}")
