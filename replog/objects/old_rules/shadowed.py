"""`Shadowed`: an object with its shadow copy, and the checks of its commands' first calls."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final, Protocol

import msgspec

from replog.objects.calls import CallDecoder, ObjectMethod
from replog.objects.code_search import may_vary
from replog.objects.copying import Copier
from replog.objects.encoding.survey import has_more_values
from replog.objects.hosted import Hosted
from replog.objects.moments import ADVICE, Moment
from replog.objects.old_rules.failures import changes_nothing, close_generators
from replog.objects.old_rules.shadow import Attempt, ScratchCopies, ShadowCopy
from replog.objects.replicated import Applying, Replicated, set_state
from replog.objects.routing import Router
from replog.objects.state import SMALL, TINY, Attributes, first_change
from replog.text.loggers import named_logger

CHECKED_CALLS: Final = 100
"""The first calls of each method are checked for mistakes."""
REPEATED_CALLS: Final = 10
"""This many of the checked calls are also rerun, to detect nondeterminism."""
COMPARED_EVERY: Final = 16
"""The shadow copy is compared with the object once in this many catch-ups."""
SLOW_SECONDS: Final = 0.5
"""A command that takes this long is not run again to check it.

Nodes may disagree on that. For a deterministic command, the state is the same either way. So the
first call of a command that refers to a clock or to randomness is checked at any speed.
"""

_COPIED_VALUES_PER_SECOND: Final = 100_000
"""Dataclasses are the slowest values to copy, and a loaded machine reaches about this rate."""
_as_tuple: Final = msgspec.structs.astuple
_ADVANCE: Final = "advance"

logger = named_logger("replog")


class NotRepeatable(TypeError):
    """A second run of a command has left another state. The command is rolled back."""


class Host(Protocol):
    """What an object needs of `replog.objects.old_rules.executor.OldRules`."""

    machine: Applying
    router: Router

    def previous_state(self, instance: Replicated) -> Replicated:
        """Return the shadow copy of a hosted instance, or a view of it if it has none."""

    def roll_back(self, members: Sequence[Shadowed], repeat: Callable[[], object]) -> None:
        """Undo a failed step, which `repeat` runs on the shadow copies. They have caught up."""


class Shadowed:
    """Invariant: the object has `attributes_count` attributes between commands."""

    def __init__(self, hosted: Hosted, host: Host) -> None:
        self.hosted, self.name, self.instance = hosted, hosted.name, hosted.instance
        self.methods, self.state, self.is_built_in = hosted.methods, hosted.state, hosted.is_built_in
        self._host = host
        self._by = by = host.machine
        self._runs = {call_type: method.run for method in self.methods.values() for call_type in method.call_types}
        commands = [method for method in self.methods.values() if method.kind == "command"]
        self.rolls_back = any(method.undo for method in commands)
        self._decode = CallDecoder(commands, lambda: by.cluster_version)
        self.shadow: ShadowCopy | None = None
        if self.rolls_back:
            self.renew_shadow()
        self.attributes_count = len(vars(self.instance))
        self._catches_up = 0
        self._drifted: set[str] = set()
        """The attributes that were already logged."""
        self._suspects_by_rule: dict[bool, set[str]] = {}
        self._prepared: dict[str, int] = {}
        """By command, the last count for which `prepare_check` has done its work."""

    def renew_shadow(self) -> None:
        """Give the object a shadow copy with its present state, also if it has had none."""
        if self.shadow is None:
            self.shadow = ShadowCopy(self.instance, self.run, self._isolate, self._by)
        else:
            self.shadow.reset()

    def _isolate(self, attempt: Attempt, copy: Replicated) -> object:
        copies = ScratchCopies(self._host.previous_state)
        copies.by_id[id(self.instance)] = copy
        return self._host.router.repeat(copies, attempt, copy)

    def note(self, name: str, step: bytes | int) -> None:
        """Record a successful step of the method `name` for the shadow copy."""
        if self.shadow is not None:
            (self.shadow.note_varying if name in self.suspects else self.shadow.steps.append)(step)

    def prepare_check(self, method: ObjectMethod, count: int) -> None:
        """Make the shadow copy exact before the `count`th call of `method`, if that is checked.

        A refusal can then restore every value of an earlier call. Calls that raise are not counted,
        and must stay cheap, so this happens once for each count.
        """
        if self.shadow is None or self._prepared.get(method.name) == count:
            return
        has_run = not self.shadow.is_proven or any(type(each) is not Moment for each in self.shadow.steps)
        if not (self.shadow.may_differ or (has_run and self._by._replog_rules.verifies_rollbacks)):
            return
        self._prepared[method.name] = count
        if self._is_first_suspect(method, count) or not has_more_values(vars(self.instance), SMALL // count):
            moment = [each for each in self.shadow.steps[-1:] if type(each) is Moment]  # the arguments have drawn
            if self.shadow.catch_up():
                self._compare(self.shadow)
            self.shadow.reset()
            self.shadow.steps += moment

    def _is_first_suspect(self, method: ObjectMethod, count: int) -> bool:
        """A pass over a large state is affordable for a command that is likely to fail."""
        return count == 1 and self._by._replog_rules.refuses_unrepeatable and method.name in self.suspects

    def check_call(self, method: ObjectMethod, payload: bytes, count: int, seconds: float = 0.0) -> None:
        """Check and record the `count`th call of `method`, which has just run for `seconds`.

        Raises `TypeError` if the call violated a rule; it is then rolled back.
        """
        # The shrinking limit keeps all checks of one method together at about `SMALL` values. They
        # are counted first, because the order in which a survey finds errors differs between nodes.
        if not self._by._replog_rules.checks_only_small_states or not has_more_values(
            vars(self.instance), SMALL // count
        ):
            self._check_state(payload)
        if self.shadow is not None:
            is_slow = self._is_slow(seconds)
            if self._is_first_suspect(method, count) if is_slow else count <= REPEATED_CALLS:
                self._check_repeatable(self.shadow, method, payload, count, is_slow=is_slow)
            self.note(method.name, payload)
            self.skip_replay(seconds)

    def _is_slow(self, seconds: float) -> bool:
        return seconds >= SLOW_SECONDS and self._by._replog_rules.copies_after_slow_commands

    def is_copy_faster(self, seconds: float) -> bool:
        """Whether to copy the state instead of repeating commands that took `seconds`."""
        values_max = int(seconds * _COPIED_VALUES_PER_SECOND)
        return self._is_slow(seconds) and not has_more_values(vars(self.instance), values_max)

    def skip_replay(self, seconds: float) -> None:
        """The latest commands took `seconds`. Renew the shadow copy if that beats their replay."""
        if self.shadow is not None and self.shadow.steps and self.is_copy_faster(seconds):
            with suppress(Exception):  # a state that cannot be copied can still be replayed
                self.shadow.reset()

    def _check_state(self, payload: bytes) -> None:
        """Raise `TypeError` if the last command made the state stop round-tripping a snapshot."""
        try:
            self.state.check_small(self.instance)
        except TypeError:
            if self.shadow is not None and self.shadow.catch_up() and self.state.is_exact(self.shadow.instance):
                self.roll_back(self.shadow, partial(self.run, payload=payload), self.shadow.undo_all)
                raise

    def _check_repeatable(
        self, shadow: ShadowCopy, method: ObjectMethod, payload: bytes, count: int, *, is_slow: bool
    ) -> None:
        """Raise `NotRepeatable` if rerunning the last command leaves a different state."""
        is_tiny = partial(self.state.encode_small, values_max=TINY)
        is_suspect = self._is_first_suspect(method, count)
        if is_suspect and not shadow.catch_up():
            return
        if not (is_suspect or (is_tiny(self.instance) and shadow.catch_up() and is_tiny(shadow.instance))):
            return
        reorderings = (False, True) if is_tiny(self.instance) and not is_slow else (False,)
        try:
            encode_result = method.result_encoder(type(self._decode(payload)), self._by.cluster_version)
            # The values of an earlier call must not count against this one.
            first = shadow.rerun(payload, encode_result, reorder_sets=False) if shadow.may_differ else None
            runs = [shadow.rerun(payload, encode_result, reorder_sets=each) for each in reorderings]
            found = next(filter(None, (self.difference(state, first) for state in runs)), "")
        except Exception as error:  # noqa: BLE001 - it did not raise before
            found = f"it has raised {type(error).__name__}: {error}"
        if found:
            self.roll_back(shadow, partial(self.run, payload=payload), shadow.undo_all)
            raise NotRepeatable(f"{method.name} does not do the same on every node: run again, {found}. {ADVICE}")

    @property
    def suspects(self) -> set[str]:
        """The commands whose code refers to a clock or to randomness, and `advance` if its does."""
        cls, tells_attributes = type(self.instance), self._by._replog_rules.tells_attributes
        if tells_attributes not in self._suspects_by_rule:
            commands = {each.name: function for function, each in self.methods.items() if each.kind == "command"}
            self._suspects_by_rule[tells_attributes] = {
                name
                for name, each in {**commands, _ADVANCE: cls.advance}.items()
                if may_vary(each, cls, tells_attributes=tells_attributes)
            }
        return self._suspects_by_rule[tells_attributes]

    def difference(self, state: Attributes, first: Attributes | None = None) -> str:
        """How the `state` of a rerun differs from `first`, by default the object's; or empty."""
        first = vars(self.instance) if first is None else first
        changed = first_change(first, state)
        if changed is None:
            return ""
        name = f"{type(self.instance).__name__}.{changed}"
        return f"{name} became {first[changed]!r:.100}, and then {state[changed]!r:.100}"

    def catch_up(self, *, may_compare: bool) -> None:
        """Bring the shadow copy up to date, and occasionally compare it with the object.

        This catches nondeterminism that appears only after a command's first calls.
        """
        if self.shadow is None or not self.shadow.catch_up() or not may_compare:
            return
        is_due = self._catches_up % COMPARED_EVERY == 0
        self._catches_up += 1
        if is_due:
            self._compare(self.shadow)

    def _compare(self, shadow: ShadowCopy) -> None:
        """If a small state differs from `shadow`, which has caught up, log that and copy it."""
        now, again = (self.state.encode_small(each) for each in (self.instance, shadow.instance))
        if now == again or now is None or again is None:
            return
        if (changed := first_change(vars(self.instance), vars(shadow.instance))) is not None:
            self.report_drift(changed)
            shadow.reset()

    def run(self, instance: Replicated, payload: bytes) -> object:
        try:
            call = self._decode.fast(payload)
        except msgspec.DecodeError:
            call = self._decode(payload)
        return self._runs[type(call)](instance, *_as_tuple(call))

    def check_attributes(self) -> None:
        """Handle a changed number of attributes. Raises `TypeError` if the change is illegal."""
        self.state.check_names(self.instance)
        self.attributes_count = len(vars(self.instance))

    def undo(
        self, method: ObjectMethod | None, payload: bytes, error: BaseException, time: int = 0, seconds: float = 0.0
    ) -> None:
        """Roll back the call `payload`, which raised; without a `method`, `advance(time)`.

        The call has taken at most `seconds`.
        """
        if self.shadow is None or (method is not None and not method.undo):
            return
        try:
            close_generators(error)
            if not self._by._replog_rules.undoes_from_shadow:
                self.shadow.undo_before_version_4()
            elif not self.shadow.catch_up():
                pass  # the previous state is unknown
            elif method is None:
                self.roll_back(self.shadow, lambda each: each.advance(time), self.shadow.undo)
            elif not self.shadow.may_differ and self.is_copy_faster(seconds):
                # `undo_call` would take as long as the call.
                self.roll_back(self.shadow, partial(self.run, payload=payload), self.shadow.undo)
            else:
                attempt = partial(self.run, payload=payload)
                roll_back = partial(self.roll_back, self.shadow, attempt, self.shadow.undo)
                self.undo_call(payload, error, [self], roll_back)
        except Exception:  # the node would apply the whole batch again after an error
            logger.exception("a failed command of %s could not be rolled back", type(self.instance).__name__)
        self.attributes_count = len(vars(self.instance))

    def roll_back(self, shadow: ShadowCopy, attempt: Attempt, copy_back: Callable[[], None]) -> None:
        """Undo `attempt`, with `copy_back` unless that would replace acknowledged values."""
        if self._by._replog_rules.verifies_rollbacks:
            self._host.roll_back([self], partial(shadow.repeat_failure, attempt, shadow.instance))
            return
        if self._by._replog_rules.refuses_unrepeatable and shadow.may_differ:
            after, difference = shadow.after_failure(attempt), ""
            with suppress(TypeError, ValueError, OverflowError, RecursionError):  # the command has left a mess
                difference = self.difference(after) if after.keys() == vars(self.instance).keys() else ""
            # A loop over a set may fail elsewhere on the copy, which proves nothing.
            has_sets = any(codec.model.has_sets for codec in self.state.codecs.values())
            if difference and not (has_sets and shadow.may_read_set_order(attempt)):
                shadow.undo_change(after)
                self.report_drift(difference.partition(" ")[0].partition(".")[2])
                return
        copy_back()

    def report_drift(self, attribute: str) -> None:
        """Log once that `attribute` differs from that of the shadow copy."""
        if attribute not in self._drifted:
            self._drifted.add(attribute)
            logger.error(
                "%s.%s differs when the same commands run again, so the nodes may have different states. A command has"
                " used randomness, a clock or external state, or the object was changed outside a command. %s",
                self.name,
                attribute,
                ADVICE,
            )

    def undo_call(
        self, payload: bytes, error: BaseException, members: Sequence[Shadowed], roll_back: Callable[[], None]
    ) -> None:
        """Call `roll_back`, which passes over the states, unless `members` are unchanged."""
        shadows = {each.hosted: each.shadow for each in members if each.shadow is not None}
        if not changes_nothing(partial(self.run, payload=payload), error, shadows, self._host.router):
            roll_back()

    def install(
        self, attributes: dict[str, Any], kept: Collection[str], decode_again: Callable[[], dict[str, Any] | None]
    ) -> None:
        """See `Executor.install`."""

        def kept_in(instance: Replicated) -> dict[str, Any]:
            return {name: value for name, value in vars(instance).items() if name in kept}

        shadow = self.shadow
        copy = None if shadow is None else decode_again()  # that is faster than copying
        copied = None if kept else copy
        # A copy of a set has another order than the set. `reset` gives both sides the same.
        sets = (codec.model.has_sets for name, codec in self.state.codecs.items() if name not in kept)
        needs_reset = copy is None and self._by._replog_rules.verifies_rollbacks and any(sets)
        if kept and shadow is not None and not needs_reset and shadow.catch_up() and not shadow.may_differ:
            copied = (Copier().one(attributes) if copy is None else copy) | kept_in(shadow.instance)
        set_state(self.instance, attributes | kept_in(self.instance))
        self.instance._replog_cache = None
        self.attributes_count = len(vars(self.instance))
        if shadow is not None:
            is_proven = shadow.is_proven or not kept or copied is None
            shadow.reset(copied)
            shadow.is_proven = is_proven
