"""One object of a node: its methods, its state, and its twin for what has to be taken back."""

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
"""The first calls of a method, in which its mistakes show, are checked. A check takes
some 0.1 ms."""
REPEATED_CALLS: Final = 10
"""So many of them are run again, to see whether they do the same."""
COMPARED_EVERY: Final = 16
"""The twin's state is compared each time that it has caught up so often."""

_LOOK_FOR: Final = (
    "Look for random, uuid, time, datetime, the order of a set, and what is outside of the object. Draw or look up such"
    " things before the call, and pass them. Sort what comes out of a set"
)

logger = named_logger("replog")


class Runner(NamedTuple):
    """What applying one command needs, ready to be unpacked: this is a hot path."""

    instance: Replicated
    function: Callable[..., Any]
    encode_result: Callable[[Any], bytes]
    note: Callable[[bytes], None] | None
    """Tells the twin of a command that has succeeded."""
    hosted: Hosted


class Hosted:
    """Invariant: the object has `attributes_count` attributes between two commands."""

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
        """Attributes and commands' results that were not the same when the commands ran again."""
        instance._replog = Binding(name, self.methods, by)

    def runner(self, method: Method, check: Callable[[bytes], None] | None = None) -> Runner:
        """`check`: is called instead of `note`, and calls it."""
        note = self.twin.steps.append if self.twin is not None else None
        return Runner(self.instance, method.run, method.encode_result, check or note, self)

    def check_call(self, method: Method, payload: bytes, count: int) -> None:
        """Note the command `method`, which has just run for the `count`th time.

        Raises `TypeError` if it has broken a rule. Then it is taken back.
        """
        self._check_state()
        if self.twin is not None:
            if count <= REPEATED_CALLS:
                self._check_repeatable(self.twin, method, payload)
            self.twin.steps.append(payload)

    def _check_state(self) -> None:
        """Raise `TypeError` if the command that has just run has spoilt the state.

        A snapshot would not bring it back as it is now, and would have done so before.
        """
        try:
            self.state.check_small(self.instance)
        except TypeError:
            if self.twin is not None and self.twin.catch_up() and self.state.is_exact(self.twin.instance):
                self.twin.undo_all()
                raise

    def _check_repeatable(self, twin: Twin, method: Method, payload: bytes) -> None:
        """Raise `TypeError` if the command that has just run leaves another state each time.

        The nodes would have different states then. If only the result is another one, the command
        stands: whether that is noticed differs from node to node, and their states must not.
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
        """What the last command has done otherwise when it ran again, and left `state`."""
        changed = self.state.first_change(self.instance, state)
        if changed is None:
            return ""
        now = vars(self.instance)[changed]
        return f"{type(self.instance).__name__}.{changed} became {now!r:.100}, and then {state[changed]!r:.100}"

    def catch_up(self) -> None:
        """Have the twin do what the object has done. Now and then, see whether it is the same.

        This finds commands that draw a number, or ask a clock, only after their first calls.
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
        """The object has another number of attributes than before.

        Raises `TypeError` if that is wrong.
        """
        self.state.check_names(self.instance)
        self.attributes_count = len(vars(self.instance))

    def query(self, method: Method, arguments: tuple[Any, ...]) -> Any:
        """What `method` returns. Raises `WrongClass` if the query has changed the state."""
        return self._look(method.name, "is a query", method.run, *arguments)

    def wakes_at(self) -> int | None:
        """When the object's `advance` has something to do.

        Raises when the object cannot say so. It does that once, and then gives None, so that the
        other objects are woken.
        """
        try:
            time: int | None = self._look(f"{self.name}.wakes_at", "only looks", _asked)
        except BaseException as error:
            pass_on_ctrl_c(error)
            if self._is_blamed:
                return None
            self._is_blamed = True
            raise
        self._is_blamed = False
        return time

    def _look(self, name: str, what: str, function: Callable[..., Any], *arguments: Any) -> Any:
        """What `function` returns, which must not change the state.

        If it has, that is taken back, as the other nodes have not changed theirs.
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
        """`method` (None: `advance`) has raised."""
        if self.twin is not None and (method is None or method.undo):
            self.twin.undo()
            self.attributes_count = len(vars(self.instance))

    def advance(self, time: int) -> None:
        """Raises what the object's `advance` raises. Nothing has changed then."""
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
        """Decode another state. Returns what puts it in place. Raises `SnapshotDamaged`."""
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
    """When it wants to be woken. Raises `TypeError` if that is no time."""
    time = instance.wakes_at()
    if time is not None and type(time) is not int:
        raise TypeError(f"{instance!r} found {type(time).__name__} {time!r:.40} in wakes_at, allowed: an int or None")
    return time
