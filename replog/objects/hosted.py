"""A hosted object: its methods, its state, and its shadow copy (`Twin`) for rollback."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from copy import deepcopy
from typing import Any, Final, NamedTuple

import msgspec

from replog.errors import SnapshotDamaged, WrongClass
from replog.objects.binding import Applying, Binding
from replog.objects.calls import Method, decoder, methods_of
from replog.objects.replicated import Replicated, set_state
from replog.objects.state import Attributes, StateCodec
from replog.objects.undo import Twin
from replog.system.interrupts import pass_on_ctrl_c
from replog.text.loggers import named_logger

CHECKED_CALLS: Final = 100
"""The first calls of each method are checked for mistakes, at about 0.1 ms each."""
REPEATED_CALLS: Final = 10
"""This many of the checked calls are also rerun, to detect nondeterminism."""
COMPARED_EVERY: Final = 16
"""The shadow copy is compared with the object once in this many catch-ups."""

_LOOK_FOR: Final = (
    "Look for random, uuid, time, datetime, the order of a set, and what is outside of the object. Draw or look up such"
    " things before the call, and pass them. Sort what comes out of a set"
)

logger = named_logger("replog")


class Runner(NamedTuple):
    """Everything needed to apply one command, as a tuple to unpack on the hot path."""

    instance: Replicated
    function: Callable[..., Any]
    encode_result: Callable[[Any], bytes]
    note: Callable[[bytes], None] | None
    """Records a successful command for the shadow copy."""
    hosted: Hosted


class Hosted:
    """An object on a node. Invariant: it has `attributes_count` attributes between commands."""

    def __init__(self, name: str, instance: Replicated, by: Applying) -> None:
        """Raises `WrongClass`."""
        if instance._replog is not None and instance._replog.is_hosted:
            raise WrongClass(f"{name}: this object belongs to a node already; make a new {type(instance).__name__}()")
        self.name = name
        self.instance = instance
        self.methods = methods_of(name, instance)
        if not self.methods:
            raise WrongClass(f"{type(instance).__name__}: has no @command and no @query, so nobody could use it")
        self.state = StateCodec(instance)
        cls = type(instance)
        self.advances = cls.advance is not Replicated.advance
        self._runs: dict[type[msgspec.Struct], Callable[..., Any]] = {}
        for method in self.methods.values():
            self._runs[method.arguments] = method.run
        needs_twin = any(method.kind == "command" and method.undo for method in self.methods.values())
        self._decode = decoder(method for method in self.methods.values() if method.kind == "command")
        self.twin = Twin(instance, self._run) if needs_twin else None
        self.attributes_count = len(vars(instance))
        self._looks_checked = Counter[str]()
        self._is_blamed = False
        self._catches_up = 0
        self._differed: set[str] = set()
        """Attributes and commands that were already reported as nondeterministic."""
        instance._replog = Binding(name, self.methods, by)

    def runner(self, method: Method, check: Callable[[bytes], None] | None = None) -> Runner:
        """`check` replaces `note`, and must record the command itself."""
        note = self.twin.steps.append if self.twin is not None else None
        return Runner(self.instance, method.run, method.encode_result, check or note, self)

    def check_call(self, method: Method, payload: bytes, count: int) -> None:
        """Check and record the `count`th call of `method`, which has just run.

        Raises `TypeError` if the call violated a rule; it is then rolled back.
        """
        self._check_state()
        if self.twin is not None:
            if count <= REPEATED_CALLS:
                self._check_repeatable(self.twin, method, payload)
            self.twin.steps.append(payload)

    def _check_state(self) -> None:
        """Raise `TypeError` if the last command made the state stop round-tripping a snapshot."""
        try:
            self.state.check_small(self.instance)
        except TypeError:
            if self.twin is not None and self.twin.catch_up() and self.state.is_exact(self.twin.instance):
                self.twin.undo_all()
                raise

    def _check_repeatable(self, twin: Twin, method: Method, payload: bytes) -> None:
        """Raise `TypeError` if rerunning the last command leaves a different state.

        If only the result differs, the command stands and an error is logged: whether that is
        detected varies between nodes, so it must not affect their states.
        """
        is_tiny = self.state.is_tiny
        if not (is_tiny(self.instance) and twin.catch_up() and is_tiny(twin.instance)):
            return
        try:
            runs = [twin.again(payload, method.encode_result, elsewhere=each) for each in (False, True)]
            found = next(filter(None, (self._difference(state) for state, _ in runs)), "")
        except Exception as error:  # noqa: BLE001 - it did not raise before
            runs, found = [], f"it has raised {type(error).__name__}: {error}"
        if found:
            twin.undo_all()
            raise TypeError(f"{method.name} does not do the same on every node: run again, {found}. {_LOOK_FOR}")
        one, other = (result for _, result in runs)
        if one != other and method.name not in self._differed:
            self._differed.add(method.name)
            logger.error(
                "%s does not return the same on every node: here %.100r, and then %.100r. %s",
                method.name,
                msgspec.msgpack.decode(one),
                msgspec.msgpack.decode(other),
                _LOOK_FOR,
            )

    def _difference(self, state: Attributes) -> str:
        """Describe how `state`, left by a rerun, differs from the object's; empty if it does
        not.
        """
        changed = self.state.first_change(self.instance, state)
        if changed is None:
            return ""
        now = vars(self.instance)[changed]
        return f"{type(self.instance).__name__}.{changed} became {now!r:.100}, and then {state[changed]!r:.100}"

    def catch_up(self) -> None:
        """Bring the shadow copy up to date, and occasionally compare it with the object.

        This catches nondeterminism that appears only after a command's first calls.
        """
        if self.twin is None or not self.twin.catch_up():
            return
        is_due = self._catches_up % COMPARED_EVERY == 0
        self._catches_up += 1
        if not is_due:
            return
        now, again = (self.state.encode_small(each) for each in (self.instance, self.twin.instance))
        if now == again or now is None or again is None:
            return
        state = vars(self.twin.instance)
        changed = self.state.first_change(self.instance, state)
        if changed is not None:
            if changed not in self._differed:
                self._differed.add(changed)
                logger.error(
                    "%s.%s became %.100r, and %.100r when the same commands ran again, so the nodes have different"
                    " states. A command has drawn a number, asked a clock or looked at something outside, or the object"
                    " was changed by something else than a command",
                    self.name,
                    changed,
                    vars(self.instance)[changed],
                    state.get(changed),
                )
            self.twin.reset(deepcopy(vars(self.instance)))

    def _run(self, instance: Replicated, payload: bytes) -> object:
        call = self._decode(payload)
        return self._runs[type(call)](instance, *msgspec.structs.astuple(call))

    def check_attributes(self) -> None:
        """Handle a changed number of attributes. Raises `TypeError` if the change is illegal."""
        self.state.check_names(self.instance)
        self.attributes_count = len(vars(self.instance))

    def query(self, method: Method, arguments: tuple[Any, ...]) -> Any:
        """Run a query. Raises `WrongClass` if it changed the state."""
        return self._run_read_only(method.name, "is a query", method.run, *arguments)

    def wakes_at(self) -> int | None:
        """Call the object's `wakes_at`.

        If that fails, the error is raised once. Further failures return None, so that the other
        objects still wake up.
        """
        try:
            time: int | None = self._run_read_only(f"{self.name}.wakes_at", "only looks", _asked)
        except BaseException as error:
            pass_on_ctrl_c(error)
            if self._is_blamed:
                return None
            self._is_blamed = True
            raise
        self._is_blamed = False
        return time

    def _run_read_only(self, name: str, what: str, function: Callable[..., Any], *arguments: Any) -> Any:
        """Call the read-only `function`, and roll back any change that it is seen to make.

        Such a change would exist on this node only.
        """
        before = None
        if self._looks_checked[name] < CHECKED_CALLS:
            self._looks_checked[name] += 1
            before = self.state.encode_small(self.instance)
        try:
            return function(self.instance, *arguments)
        finally:
            attributes = vars(self.instance)
            if len(attributes) != self.attributes_count or (
                before is not None and before != self.state.encode_small(self.instance)
            ):
                for attribute in list(attributes)[self.attributes_count :]:
                    del attributes[attribute]
                if before is not None and self.twin is not None and self.twin.catch_up():
                    self.twin.undo_all()
                elif before is not None:
                    self.replace(before)()
                raise WrongClass(f"{name} {what}, and must not change the state; do that in a @replog.command")

    def undo(self, method: Method | None) -> None:
        """Roll back after `method` has raised; None stands for `advance`."""
        if self.twin is not None and (method is None or method.undo):
            self.twin.undo()
            self.attributes_count = len(vars(self.instance))

    def advance(self, time: int) -> None:
        """Call the object's `advance`. If it raises, roll back and re-raise."""
        try:
            self.instance.advance(time)
            if len(vars(self.instance)) != self.attributes_count:
                self.check_attributes()
        except BaseException:
            self.undo(None)
            raise
        if self.twin is not None:
            self.twin.steps.append(time)

    def replace(self, state: Attributes) -> Callable[[], None]:
        """Decode a state and return the function that installs it. Raises `SnapshotDamaged`."""
        try:
            attributes = self.state.decode(state)
        except SnapshotDamaged as error:
            raise SnapshotDamaged(
                f"{error}. If a new version of the program has that type, start the old one again, and give what is new"
                " another name"
            ) from error
        copy = self.state.decode(state) if self.twin is not None else None

        def put() -> None:
            set_state(self.instance, attributes)
            self.attributes_count = len(attributes)
            if self.twin is not None and copy is not None:
                self.twin.reset(copy)

        return put


def _asked(instance: Replicated) -> int | None:
    """Call `wakes_at`. Raises `TypeError` unless it returns an int or None."""
    time = instance.wakes_at()
    if time is not None and type(time) is not int:
        raise TypeError(f"{instance!r} found {type(time).__name__} {time!r:.40} in wakes_at, allowed: an int or None")
    return time
