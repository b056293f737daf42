"""A hosted object: its methods, its state, and its shadow copy for rollback."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from functools import cached_property, partial
from itertools import chain, takewhile
from time import perf_counter, thread_time
from typing import Any, Final, NamedTuple, Protocol

import msgspec

from replog.errors import SnapshotCorrupt, WrongClass
from replog.objects.calls import CallDecoder, ObjectMethod, methods_of
from replog.objects.code_search import SpecialMethods, may_vary
from replog.objects.encoding import records, tags
from replog.objects.encoding.survey import has_more_values
from replog.objects.moments import REPLACEMENTS, Moment, at
from replog.objects.replicated import Applying, Binding, Replicated, set_state
from replog.objects.rollback.copying import Copier
from replog.objects.rollback.dry_run import DryRun, close_generators
from replog.objects.rollback.imprint import Imprint
from replog.objects.rollback.muting import muted_logging
from replog.objects.rollback.partial_changes import PartialChanges
from replog.objects.rollback.undo import Attempt, ScratchCopies, ShadowCopy
from replog.objects.routing import Router
from replog.objects.state import SMALL, TINY, Attributes, StateCodec, first_change
from replog.system.interrupts import reraise_if_interrupt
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
_SLOW_ROLLBACK_SECONDS: Final = 0.01
_READ_BUDGET: Final = 1_000
"""How many values an `Imprint` records for each query."""
ADVICE: Final = (
    f"{REPLACEMENTS}. Pass what comes from outside the object as an argument, and sort what comes out of a set"
)

logger = named_logger("replog")


class NotRepeatable(TypeError):
    """A second run of a command has left another state. The command is rolled back."""


class Runner(NamedTuple):
    """Everything needed to apply one command, as a tuple to unpack on the hot path."""

    instance: Replicated
    function: Callable[..., Any]
    encode_result: Callable[[Any], bytes]
    note: Callable[[bytes], None] | None
    """Records a successful command for the shadow copy."""
    hosted: Hosted


class Host(Protocol):
    """What an object needs of `replog.objects.host.ObjectHost`."""

    machine: Applying
    router: Router

    def isolate(self, function: Callable[[], Any]) -> Any:
        """Call `function`. While a step is being applied, it reaches only copies of the objects."""

    def begin_read(self, hosted: Hosted, on_touch: Callable[[Hosted], object]) -> None:
        """Report the other objects that a query of `hosted` uses, until `release`."""

    def release(self) -> None: ...

    def recorded_copy(self, instance: Replicated) -> Replicated:
        """Return a copy of a hosted instance without its provisional values."""

    def previous_state(self, instance: Replicated) -> Replicated:
        """Return the shadow copy of a hosted instance, or a view of it if it has none."""

    def renew_shadow(self, hosted: Hosted) -> None:
        """Give `hosted` a shadow copy with its present state, also if it has had none."""

    def roll_back(self, members: Sequence[Hosted], repeat: Callable[[], object]) -> None:
        """Undo a failed step, which `repeat` runs on the shadow copies. They have caught up."""

    def cause_of_drift(self, attribute: str) -> str:
        """Return a sentence that names the command which has made `attribute` drift."""


class Hosted:
    """An object on a node. Invariant: it has `attributes_count` attributes between commands."""

    def __init__(self, name: str, instance: Replicated, host: Host) -> None:
        """Raises `WrongClass`."""
        if instance._replog is not None and instance._replog.is_hosted:
            raise WrongClass(f"{name}: this object belongs to a node already; make a new {type(instance).__name__}()")
        self.name = name
        self.instance = instance
        self.methods = methods_of(name, instance)
        if not self.methods:
            raise WrongClass(f"{type(instance).__name__}: has no @command and no @query")
        self._host = host
        self._by = by = host.machine
        self.state = StateCodec(instance, self.methods.values(), lambda: by.cluster_version, host.isolate)
        cls = type(instance)
        self.advances = cls.advance is not Replicated.advance
        self._runs = {call_type: method.run for method in self.methods.values() for call_type in method.call_types}
        self.rolls_back = any(method.kind == "command" and method.undo for method in self.methods.values())
        self._decode = CallDecoder(
            (method for method in self.methods.values() if method.kind == "command"), lambda: by.cluster_version
        )
        self.latest: dict[type, bytes] = {}
        """The last repeated call of each type, for `replog.objects.drift`."""
        self.shadow = self.new_shadow() if self.rolls_back else None
        self._dry_run = DryRun()
        self._judged: dict[tuple[frozenset[type], frozenset[str], bool], SpecialMethods] = {}
        self.attributes_count = len(vars(instance))
        self._reads = Counter[str]()
        self.is_built_in = cls.__module__.startswith("replog.objects.recipes.")
        self._has_reported_failure = False
        self._catches_up = 0
        self._differed: set[str] = set()
        """The attributes, commands and messages that were already logged."""
        self._suspects_by_rule: dict[bool, set[str]] = {}
        self._prepared: dict[str, int] = {}
        """By command, the last count for which `prepare_check` has done its work."""
        instance._replog = Binding(name, self.methods, by)
        watched = [] if self.is_built_in else [function.__name__ for function in self.methods]
        self.watch = instance._replog.watch = PartialChanges(name, instance, watched)

    def new_shadow(self) -> ShadowCopy:
        return ShadowCopy(self.instance, self.run, self._isolate, self._by)

    def _isolate(self, attempt: Attempt, copy: Replicated) -> object:
        copies = ScratchCopies(self._host.previous_state)
        copies.by_id[id(self.instance)] = copy
        return self._host.router.repeat(copies, attempt, copy)

    def runner(
        self, method: ObjectMethod, call_type: type[msgspec.Struct], check: Callable[[bytes], None] | None = None
    ) -> Runner:
        """`check` replaces `note`, and must record the command itself."""
        note = self._note_for(self.shadow, method.name) if self.shadow is not None else None
        encode_result = method.result_encoder(call_type, self._by.cluster_version)
        return Runner(self.instance, method.run, encode_result, check or note, self)

    def _note_for(self, shadow: ShadowCopy, name: str) -> Callable[[bytes | int], None]:
        return shadow.note_varying if name in self.suspects else shadow.steps.append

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
            self._note_for(self.shadow, method.name)(payload)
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
        """Raise `NotRepeatable` if rerunning the last command leaves a different state.

        If only the result differs, the command stands and an error is logged: whether that is
        detected varies between nodes, so it must not affect their states.
        """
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
            first = shadow.rerun(payload, encode_result, reorder_sets=False)[0] if shadow.may_differ else None
            runs = [shadow.rerun(payload, encode_result, reorder_sets=each) for each in reorderings]
            found = next(filter(None, (self.difference(state, first) for state, _ in runs)), "")
        except Exception as error:  # noqa: BLE001 - it did not raise before
            runs, found = [], f"it has raised {type(error).__name__}: {error}"
        if found:
            self.roll_back(shadow, partial(self.run, payload=payload), shadow.undo_all)
            raise NotRepeatable(f"{method.name} does not do the same on every node: run again, {found}. {ADVICE}")
        one, other = runs[0][1], runs[-1][1]
        if one != other and method.name not in self._differed:
            self._differed.add(method.name)
            logger.error(
                "%s does not return the same on every node: here %.100r, and then %.100r. %s",
                method.name,
                _shown(one),
                _shown(other),
                ADVICE,
            )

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

    @cached_property
    def _classes(self) -> set[type]:
        """The classes of the object, of its state and of its arguments."""
        codecs = chain(self.state.codecs.values(), *(method.codecs for method in self.methods.values()))
        return {type(self.instance)}.union(*(each.model.classes for each in codecs))

    def difference(self, state: Attributes, first: Attributes | None = None) -> str:
        """How the `state` of a rerun differs from `first`, by default the object's; or empty."""
        first = vars(self.instance) if first is None else first
        changed = first_change(first, state)
        if changed is None:
            return ""
        name = f"{type(self.instance).__name__}.{changed}"
        return f"{name} became {first[changed]!r:.100}, and then {state[changed]!r:.100}"

    def catch_up(self) -> None:
        """Bring the shadow copy up to date, and occasionally compare it with the object.

        This catches nondeterminism that appears only after a command's first calls.
        """
        if self.shadow is None or not self.shadow.catch_up():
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
        state = vars(shadow.instance)
        changed = first_change(vars(self.instance), state)
        if changed is not None:
            if changed not in self._differed:
                self._differed.add(changed)
                logger.error(
                    "%s.%s became %s, and %s when the same commands ran again, so the nodes have different"
                    " states. A command has used randomness, a clock or external state, or the object was changed"
                    " outside a command. %s%s",
                    self.name,
                    changed,
                    *_excerpts(vars(self.instance)[changed], state.get(changed)),
                    f"{self._host.cause_of_drift(changed)}. " if self._by._replog_rules.verifies_rollbacks else "",
                    REPLACEMENTS,
                )
            shadow.reset()

    def run(self, instance: Replicated, payload: bytes) -> object:
        try:
            call = self._decode.fast(payload)
        except msgspec.DecodeError:
            call = self._decode(payload)
        self.latest[call_type := type(call)] = payload
        return self._runs[call_type](instance, *_as_tuple(call))

    def check_attributes(self) -> None:
        """Handle a changed number of attributes. Raises `TypeError` if the change is illegal."""
        self.state.check_names(self.instance)
        self.attributes_count = len(vars(self.instance))

    def query(self, method: ObjectMethod, arguments: tuple[Any, ...]) -> Any:
        """Run a query. Raises `WrongClass` if one of its first calls changes the state."""
        return self._run_read_only(method.name, "is a query", _READ_BUDGET, method.run, *arguments)

    def wakes_at(self) -> int | None:
        """Call the object's `wakes_at`.

        If that fails, the error is raised once. Further failures return None, so that the other
        objects still wake up.
        """
        try:
            time: int | None = self._run_read_only(f"{self.name}.wakes_at", "is read-only", 0, _wakes_at)
        except BaseException as error:
            reraise_if_interrupt(error)
            if self._has_reported_failure:
                return None
            self._has_reported_failure = True
            raise
        self._has_reported_failure = False
        return time

    def _run_read_only(self, name: str, what: str, budget: int, function: Callable[..., Any], *arguments: Any) -> Any:
        """Call the read-only `function`, and undo any change that it is seen to make."""
        if self.is_built_in:
            return function(self.instance, *arguments)
        self._reads[name] += 1
        is_early = self._reads[name] <= CHECKED_CALLS
        before = self._contents() if is_early else None
        imprint = self._imprint(budget)
        others: dict[Hosted, Imprint] = {}
        result = None
        try:
            self._host.begin_read(self, lambda other: others.setdefault(other, other._imprint(budget)))
            result = function(self.instance, *arguments)
        finally:
            self._host.release()
            for other, theirs in others.items():
                theirs.drop_defaults()
                if not theirs.matches():
                    with suppress(Exception):
                        result = Copier().one(result)
                    is_undone = other._undo_read(theirs, None, lambda _: function(self.instance, *arguments))
                    other._report_read(f"{name} {what}", is_refused=False, is_undone=is_undone)
            imprint.drop_defaults()
            is_refused = is_early and before != self._contents()
            if is_refused or not imprint.matches():
                with suppress(Exception):  # such as a RecursionError; the undo matters more
                    result = Copier().one(result)  # it may be part of what is restored
                encoded = before[1] if before is not None and is_refused else None
                is_undone = self._undo_read(imprint, encoded, lambda each: function(each, *arguments))
                self._report_read(f"{name} {what}", is_refused=is_refused, is_undone=is_undone)
        return result

    def _imprint(self, budget: int) -> Imprint:
        nesting = self.state.nesting_defaultdicts() if budget else ()  # `wakes_at` runs too often for a search
        return Imprint(vars(self.instance), budget, nesting)

    def _contents(self) -> tuple[int, Attributes | None]:
        return len(vars(self.instance)), self.state.encode_small(self.instance)

    def _undo_read(self, imprint: Imprint, encoded: Attributes | None, attempt: Attempt) -> bool:
        """Undo all of a change or none, since half of one could corrupt the object."""
        if imprint.restore() and (encoded is None or encoded == self.state.encode_small(self.instance)):
            return True
        shadow = self.shadow
        if shadow is not None and (encoded is None or not shadow.may_differ) and shadow.catch_up():
            self.roll_back(shadow, attempt, shadow.undo_all)
            return True
        if encoded is not None:
            self.replace(encoded)()
            return True
        imprint.keep_change()
        return False

    def _report_read(self, subject: str, *, is_refused: bool, is_undone: bool) -> None:
        """A late change is only logged, because the application may be in production by then."""
        message = f"{subject}, and must not change the state; do that in a @replog.command"
        if is_refused:
            raise WrongClass(message)
        message += ". The change was undone" if is_undone else ". The change could not be undone, so this node differs"
        if message not in self._differed:
            self._differed.add(message)
            logger.error("%s", message)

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
                # A dry run would take as long as the call.
                self.roll_back(self.shadow, partial(self.run, payload=payload), self.shadow.undo)
            else:
                attempt = partial(self.run, payload=payload)
                roll_back = partial(self.roll_back, self.shadow, attempt, self.shadow.undo)
                self.undo_call(method, payload, error, [self], roll_back)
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
                if ADVICE not in self._differed:
                    self._differed.add(ADVICE)
                    logger.error(
                        "commands do not do the same on every node: run again, %s. They are not refused, because each"
                        " node would find this at another call. %s",
                        difference,
                        ADVICE,
                    )
                return
        copy_back()

    def report_drift(self, attribute: str) -> None:
        """Log once that a rollback could not rely on the shadow copy of `attribute`."""
        if (subject := f"rollback of {attribute}") not in self._differed:
            self._differed.add(subject)
            logger.error(
                "%s.%s differs when the same commands run again, so a failed command may not have been undone exactly,"
                " and the nodes may have different states. %s. %s",
                self.name,
                attribute,
                self._host.cause_of_drift(attribute),
                ADVICE,
            )

    def undo_call(
        self,
        method: ObjectMethod,
        payload: bytes,
        error: BaseException,
        members: Sequence[Hosted],
        roll_back: Callable[[], None],
    ) -> None:
        """Call `roll_back`, unless a dry run shows that the call has changed none of `members`."""
        special, shadows = self._special_methods(members), [each.shadow for each in members if each.shadow]
        if special.writer:
            obstacle = f"{special.writer} may change the state"
        else:
            with muted_logging, at(shadows[0].moment):
                arguments = partial(self._arguments, payload)
                obstacle = self._dry_run.obstacle(method.run, arguments, error, shadows, self._host.router, special)
        if obstacle:
            began, cpu_began = perf_counter(), thread_time()
            roll_back()
            # A busy machine inflates the one clock, and the other is coarse on Windows.
            self._report_rollback(method, obstacle, min(perf_counter() - began, thread_time() - cpu_began))

    def _arguments(self, payload: bytes) -> tuple[Any, ...]:
        return msgspec.structs.astuple(self._decode(payload))

    def _special_methods(self, members: Sequence[Hosted]) -> SpecialMethods:
        """A command may store the first `defaultdict` at any time."""
        attributes = (item for each in members for item in vars(each.instance).items())
        names = frozenset(name for name, value in attributes if type(value) is defaultdict)
        classes = frozenset[type]().union(*(each._classes for each in members))
        key = classes, names, any(each.state.nesting_defaultdicts() for each in members)
        if key not in self._judged:
            self._judged[key] = SpecialMethods(classes, names, has_nested=key[2])
        return self._judged[key]

    def _report_rollback(self, method: ObjectMethod, obstacle: str, seconds: float) -> None:
        if seconds >= _SLOW_ROLLBACK_SECONDS and (subject := f"{method.name}: {obstacle}") not in self._differed:
            self._differed.add(subject)
            logger.warning(
                "%s raised, and its rollback blocked the node for %.0f ms, because %s. Raise before the first change"
                " of the state. If it never raises after a change, declare it with @replog.command(undo=False)",
                method.name,
                seconds * 1000,
                obstacle,
            )

    def normalize_numbers(self) -> None:
        """Make the state what an untagged snapshot would restore, before results become exact.

        A node that has restored such a snapshot holds 0.0 where the others may still hold 0.
        """
        if any(codec.model.has_floats for codec in self.state.codecs.values()):
            with suppress(TypeError, SnapshotCorrupt):  # then no node has a snapshot of this state
                attributes = self.state.encode(self.instance)
                self.state.check_restored(self.state.survey(self.instance), attributes)
                self.replace(attributes)()

    def note_advance(self, time: int) -> None:
        if self.shadow is not None:
            self._note_for(self.shadow, _ADVANCE)(time)

    def replace(
        self, state: Attributes, moment: Moment | None = None, *, is_older: bool = False, kept: Collection[str] = ()
    ) -> Callable[[], None]:
        """Decode a state and return the function that installs it. Raises `SnapshotCorrupt`.

        With `is_older`, `state` may lack added fields. `moment` is for their defaults, unless they
        are provisional. The attributes in `kept` stay as they are.
        """
        decode = partial(self.state.restored if is_older else self.state.decode, is_snapshot=moment is None)
        with at(moment := moment or Moment.local()):
            attributes = decode(state)

        def kept_in(instance: Replicated) -> dict[str, Any]:
            return {name: value for name, value in vars(instance).items() if name in kept}

        def put() -> None:
            shadow, copy = self.shadow, None
            # Decoding again is faster than copying, unless default factories would run again.
            if shadow is not None and not (is_older and self._has_default_functions()):
                with at(moment), muted_logging, suppress(Exception):
                    copy = decode(state)
            copied = None if kept else copy
            # A copy of a set has another order than the set. `reset` gives both sides the same.
            sets = (codec.model.has_sets for name, codec in self.state.codecs.items() if name not in kept)
            needs_reset = copy is None and self._by._replog_rules.verifies_rollbacks and any(sets)
            if kept and shadow is not None and not needs_reset and shadow.catch_up() and not shadow.may_differ:
                copied = (Copier().one(attributes) if copy is None else copy) | kept_in(shadow.instance)
            set_state(self.instance, attributes | kept_in(self.instance))
            self.attributes_count = len(vars(self.instance))
            if shadow is not None:
                is_proven = shadow.is_proven or not kept or copied is None
                shadow.reset(copied)
                shadow.is_proven = is_proven

        return put

    def _has_default_functions(self) -> bool:
        """Whether a field has a default factory other than a class such as `list`."""
        defaults = (it for cls in self._classes if records.is_record(cls) for it in records.defaults_of(cls).values())
        return any(each.factory is not None and not isinstance(each.factory, type) for each in defaults)


def _shown(result: bytes) -> object:
    return tags.parse(tags.untagged(result))


def _wakes_at(instance: Replicated) -> int | None:
    """Call `wakes_at`. Raises `TypeError` unless it returns an int or None."""
    time = instance.wakes_at()
    if time is not None and type(time) is not int:
        raise TypeError(f"{instance!r} found {type(time).__name__} {time!r:.40} in wakes_at, allowed: an int or None")
    return time


def _excerpts(value: object, other_value: object) -> list[str]:
    """Return about 100 characters of each `repr`, around the first one in which they differ."""
    try:
        one, other = repr(value), repr(other_value)
    except Exception:  # noqa: BLE001 - an application's `__repr__` must not fail the command
        return ["one value", "another"]
    same = sum(takewhile(bool, map(str.__eq__, one, other)))
    return [each[:100] if same < 80 else f"...{each[same - 50 : same + 50]}" for each in (one, other)]
