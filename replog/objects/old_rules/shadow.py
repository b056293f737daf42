"""Rollback of a command that raised, using a shadow copy of the object.

The shadow copy lags behind the object and replays its successful commands in batches. A command
that raises is never replayed, so the copy holds the previous state. Most such commands have changed
nothing, which `failures` shows. Otherwise each attribute is copied back,
unless a comparison shows that it is unchanged (`replog.objects.old_rules.comparison`).

A nondeterministic command makes the copy drift. From cluster version 16 on, a rollback therefore
repeats the failed command on the copy, and trusts only the attributes that then equal the object's
(`replog.objects.old_rules.saving`). The sets of both are made by the same operations, so they have
the same order, and a command that relies on that order causes no drift.

The cost is a second run of each command, memory for a second state, and a pass over the state for
each failure after a change. `@command(undo=False)` opts out for commands that raise before they
change anything. If all commands of an object opt out, it has no shadow copy until a command of
another object uses it (`replog.objects.old_rules.joint`).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Iterable
from functools import partial
from itertools import islice
from typing import Any, Final, NoReturn

from replog.objects.calls import encode
from replog.objects.copying import IMMUTABLE, Copier, DeepCopier
from replog.objects.encoding.converters import MAPPINGS
from replog.objects.moments import Moment, at, current, source_of
from replog.objects.muting import muted_logging
from replog.objects.old_rules.comparison import unchanged_attributes
from replog.objects.old_rules.merging import without_change, without_own_change
from replog.objects.old_rules.saving import SavedState
from replog.objects.replicated import Applying, Replicated, set_state, with_state
from replog.objects.routing import CopyOf
from replog.system.interrupts import reraise_if_interrupt
from replog.text.loggers import named_logger

logger = named_logger("replog")

_CONTAINERS: Final = (set, list, deque, *MAPPINGS)
Step = bytes | int | Moment
"""An encoded command, a time that `advance` was called with, or the moment of the next of these."""
Attempt = Callable[[Replicated], object]
"""Runs the command, query or `advance` that is being rolled back, on the given object."""
Isolate = Callable[[Attempt, Replicated], object]
"""Runs code on a copy of the object, such that no reference leads it to a live state."""


class ScratchCopies:
    """Gives a repeated run a copy of each object that it reaches, made at the first access."""

    def __init__(
        self, source_of_copy: CopyOf, shadows: Iterable[ShadowCopy] = (), copier: type[Copier] = Copier
    ) -> None:
        """The objects of `shadows` lead to those instead."""
        self.by_id = {id(each.original): each.instance for each in shadows}
        self._source_of_copy, self._copier = source_of_copy, copier

    def __call__(self, instance: Replicated) -> Replicated:
        if (found := self.by_id.get(id(instance))) is None:
            state = _copy_state(self._source_of_copy(instance), self._copier())
            found = self.by_id[id(instance)] = with_state(instance, state)
        return found


class ShadowCopy:
    """A copy of `original`, and the successful steps that it has not replayed yet."""

    def __init__(
        self, original: Replicated, run: Callable[[Replicated, bytes], object], isolate: Isolate, machine: Applying
    ) -> None:
        """`run` applies an encoded command to an object."""
        self._machine = machine
        self.is_proven = True
        """No step has been repeated on the copy since it was known to equal the original."""
        self.steps: list[Step] = []
        self.moment: Moment | None = None
        """The time and seed of the last step that asked for them, which may still be running."""
        self.may_differ = False
        """A step that refers to a clock or to randomness has run since both states were equal."""
        self.is_urgent = False
        """Such a step is pending. Only a prompt replay is likely to read the same time."""
        self.original = original
        self._run = run
        self._isolate = isolate
        self.instance = with_state(original, {})
        self.reset()

    def reset(self, attributes: dict[str, Any] | None = None) -> None:
        """Restart from the original's state. `attributes` is a copy of it, if there is one."""
        if attributes is None:
            attributes = self._copy_of_original()
        self.steps.clear()
        self.may_differ, self.is_proven = False, True
        set_state(self.instance, attributes)
        self.instance._replog_cache = None

    def _copy_of_original(self) -> dict[str, Any]:
        """A copy of a set has another order than the set, so the original gets such a copy too."""
        if not self._machine._replog_rules.verifies_rollbacks:
            return _copy_state(self.original)
        try:
            return self._copy_with_sets(Copier)
        except RecursionError:
            return self._copy_with_sets(DeepCopier)

    def _copy_with_sets(self, make_copier: type[Copier]) -> dict[str, Any]:
        state, copier, copies, with_sets = vars(self.original), make_copier(), {}, []
        for name, value in state.items():
            known = len(copier.copies)
            copies[name] = copier.one(value)
            if set in map(type, islice(copier.copies.values(), known, None)):
                with_sets.append(name)
        if with_sets:
            copier = make_copier()
            set_state(self.original, state | {name: copier.one(state[name]) for name in with_sets})
        return copies

    def align_sets(self) -> None:
        """Restart from the original, unless no step has run and its attributes are all empty.

        A program may still refer to the empty sets with which it has created the object.
        """
        containers = (each for each in vars(self.original).values() if type(each) not in IMMUTABLE)
        if self.steps or not self.is_proven or not all(type(each) in _CONTAINERS and not each for each in containers):
            self.reset()

    def note_varying(self, step: Step) -> None:
        """Record a step whose replay may store other values."""
        self.steps.append(step)
        self.may_differ = self.is_urgent = True

    def catch_up(self) -> bool:
        """Replay the pending steps.

        Returns False if one fails although it succeeded on the original, which means that the class
        is nondeterministic.
        """
        steps, self.steps[:], self.is_urgent = self.steps[:], [], False
        if not steps:
            return True
        self.is_proven &= all(type(step) is Moment for step in steps)
        try:
            with muted_logging, at(self.moment):
                self._isolate(partial(self._replay, steps), self.instance)
        except Exception:
            logger.exception(
                "a command of %r failed when it was replayed: commands must not depend on a clock, randomness or"
                " anything outside the object",
                self.original,
            )
            self.reset()
            return False
        return True

    def _replay(self, steps: list[Step], instance: Replicated) -> None:
        for step in steps:
            if type(step) is Moment:
                self.moment, current.source = step, source_of(step)
            elif type(step) is int:
                instance.advance(step)
            else:
                self._run(instance, step)  # type: ignore[arg-type]  # the lines above narrow it

    def rerun(self, step: bytes, encode_result: Callable[[Any], bytes], *, reorder_sets: bool) -> dict[str, Any]:
        """Run the command `step` on a copy of the shadow copy, and return its state.

        Exceptions propagate, also those of `encode_result`. `reorder_sets` simulates another node.
        """
        copy = self._copy(SetReorderer() if reorder_sets else Copier())
        with muted_logging, at(self.moment):
            encode_result(self._isolate(lambda each: self._run(each, step), copy))
        return vars(copy)

    def _copy(self, copier: Copier) -> Replicated:
        return with_state(self.original, _copy_state(self.instance, copier))

    def may_read_set_order(self, attempt: Attempt) -> bool:
        """Whether `attempt` uses a set of the state in a way that can reveal its order."""
        self.after_failure(attempt, hider := _OrderHider())
        return hider.was_asked

    def after_failure(self, attempt: Attempt, copier: Copier | None = None) -> dict[str, Any]:
        """The state that `attempt` leaves in a copy of the shadow copy."""
        copy = self._copy(copier or Copier())
        self.repeat_failure(attempt, copy)
        return vars(copy)

    def repeat_failure(self, attempt: Attempt, copy: Replicated) -> BaseException | None:
        """Run a failed step on `copy`, and return what it raises."""
        with muted_logging, at(self.moment):
            try:
                self._isolate(attempt, copy)
            except BaseException as error:  # noqa: BLE001 - it is expected to raise
                reraise_if_interrupt(error)
                return error
        return None

    def undo_drifted(self, saved: SavedState, drifted: Collection[str]) -> None:
        """Undo a failed step that the copy has repeated, and restart from the result.

        In the `drifted` attributes, only the places that the repetition has changed are restored.
        """
        now, after = vars(self.original), vars(self.instance)
        state = saved.live | {name: without_own_change(now[name], saved.live[name], after[name]) for name in drifted}
        self.original._replog_cache = self.instance._replog_cache = None
        set_state(self.original, state)
        self.reset()

    def undo_change(self, after: dict[str, Any]) -> None:
        """Undo only the difference between the copy and `after`, and restart from the result."""
        now, before = vars(self.original), vars(self.instance)
        state = {name: without_change(now.get(name), value, after.get(name)) for name, value in before.items()}
        self.original._replog_cache = self.instance._replog_cache = None
        set_state(self.original, state)
        self.reset()

    def undo(self, saved: SavedState | None = None) -> None:
        """Give the original the state of the copy, which has caught up; or give both `saved`."""
        self.original._replog_cache = self.instance._replog_cache = None
        if saved is not None:
            set_state(self.original, saved.live)
            self.reset(saved.shadow)
            return
        now, before, copier = vars(self.original), vars(self.instance), Copier()
        try:
            unchanged = unchanged_attributes(now, before)
            state = {name: now[name] if name in unchanged else copier.one(before[name]) for name in before}
        except Exception:  # noqa: BLE001 - deep nesting, or an application's `__eq__` or `__hash__`
            state = _copy_state(self.instance)
        set_state(self.original, state)
        self.may_differ = False

    def undo_all(self) -> None:
        """Give the original a copy of the whole state."""
        set_state(self.original, _copy_state(self.instance))
        self.original._replog_cache = None
        self.may_differ = False

    def undo_before_version_4(self) -> None:
        """Copy back the attributes whose encoding differs. This misses types and aliases."""
        if not self.catch_up():
            return
        now, before = vars(self.original), vars(self.instance)
        for name in now.keys() - before.keys():
            del now[name]
        for name, value in before.items():
            if name not in now or not _encode_alike(now[name], value):
                now[name] = DeepCopier().one(value)


def _copy_state(instance: Replicated, copier: Copier | None = None) -> dict[str, Any]:
    try:
        return (copier or Copier()).attributes(instance)
    except RecursionError:
        return DeepCopier().attributes(instance)


def _encode_alike(one: object, other: object) -> bool:
    """Unlike `==`, this notices the order of dicts."""
    try:
        return encode(one) == encode(other)
    except (TypeError, ValueError, OverflowError, RecursionError):
        return False


class SetReorderer(Copier):
    """Gives each set a larger hash table, which changes its iteration order."""

    def one(self, value: Any) -> Any:
        if type(value) is not set:
            return super().one(value)
        found = set(list(super().one(value)))  # noqa: C414 - `set` alone would copy the table
        others = {((number,),) for number in range(100 + 10 * len(value))} - found
        found |= others
        for other in others:
            found.remove(other)  # `found -= others` would make the table smaller
        return found


class _OrderHider(Copier):
    """Replaces each set with an `_Unordered`."""

    was_asked = False
    """Code has tried to use one of them for more than it offers."""

    def one(self, value: Any) -> Any:
        return _Unordered(super().one(value), self) if type(value) is set else super().one(value)


class _Unordered:
    """Offers only those operations of a set that cannot reveal its order."""

    def __init__(self, members: set[Any], hider: _OrderHider) -> None:
        self._members, self._hider = members, hider
        self.add, self.discard, self.remove = members.add, members.discard, members.remove
        self.update, self.clear = members.update, members.clear

    def __contains__(self, member: object) -> bool:
        return member in self._members

    def __len__(self) -> int:
        return len(self._members)

    def _refuse(self, *_: object) -> NoReturn:
        self._hider.was_asked = True
        raise TypeError

    __getattr__ = __iter__ = __or__ = __ror__ = __and__ = __rand__ = __sub__ = __rsub__ = __xor__ = __rxor__ = _refuse
    __lt__ = __le__ = __gt__ = __ge__ = __eq__ = __hash__ = __reduce_ex__ = _refuse
