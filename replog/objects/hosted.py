"""`Hosted`: an object on a node, with its methods and its stored state."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from functools import cached_property, partial
from itertools import chain
from typing import Any, NamedTuple, Protocol, TypeVar

import msgspec

from replog.errors import SnapshotCorrupt, WrongClass
from replog.objects.calls import ObjectMethod, methods_of
from replog.objects.encoding import records
from replog.objects.moments import Moment, at
from replog.objects.muting import muted_logging
from replog.objects.replicated import Applying, Binding, Replicated, live_view
from replog.objects.routing import Router
from replog.objects.state import Attributes, StateCodec
from replog.system.interrupts import reraise_if_interrupt
from replog.types import Time

_R = TypeVar("_R")


class Runner(NamedTuple):
    """Everything needed to apply one command, as a tuple to unpack on the hot path."""

    hosted: Hosted
    method: ObjectMethod
    encode_result: Callable[[Any], bytes]


class Executor(Protocol):
    """Runs the methods of a node's objects by the rules of the cluster version in force.

    `replog.objects.transactions` implements it, and `replog.objects.old_rules` for old logs.
    """

    def begin(self) -> None:
        """Prepare this thread for `run_command`, `advance` and `change`, until `end`."""

    def end(self) -> None: ...

    def run_command(self, runner: Runner, call: msgspec.Struct, payload: bytes) -> bytes:
        """Apply the decoded `payload`. If that raises, also `UnfitResult`, it is rolled back."""

    def advance(self, hosted: Hosted, time: Time) -> None:
        """Call the object's `advance`, and roll it back if it raises."""

    def change(self, hosted: Hosted, function: Callable[[Any], object]) -> None:
        """Let a function of replog, which does not fail, change the object."""

    def read(
        self,
        hosted: Hosted,
        name: str,
        function: Callable[..., Any],
        arguments: Sequence[Any],
        finish: Callable[[Any], _R],
    ) -> _R:
        """Run the query `name`, and return `finish` of its result, which must not keep it."""

    def wakes_at(self, hosted: Hosted) -> object:
        """Call the object's `wakes_at`."""

    def install(
        self,
        hosted: Hosted,
        attributes: dict[str, Any],
        kept: Collection[str],
        decode_again: Callable[[], dict[str, Any] | None],
    ) -> None:
        """Replace all attributes but those in `kept`. `decode_again` may give a second copy."""

    def states(self, hosted: Hosted) -> list[dict[str, Any]]:
        """Return each copy of the state, for a change in place. `install` must follow."""

    def capture(self, hosted: Hosted) -> dict[str, Any] | None:
        """Return attributes that later commands leave as they are; None if it has none."""


class Host(Protocol):
    """What an object needs of `replog.objects.host.ObjectHost`."""

    machine: Applying
    router: Router
    executor: Executor

    def isolate(self, function: Callable[[], Any]) -> Any:
        """Call `function`. While a step is being applied, it reaches only copies of the objects."""

    def recorded_copy(self, instance: Replicated) -> Replicated:
        """Return a copy of a hosted instance without its provisional values."""


class Hosted:
    def __init__(self, name: str, instance: Replicated, host: Host) -> None:
        """Raises `WrongClass`."""
        if instance._replog is not None and instance._replog.is_hosted:
            raise WrongClass(
                f"{name}: this object belongs to a node already; make a new {instance.__class__.__name__}()"
            )
        self.name = name
        self.handle = instance
        """The instance that the program has given to the node, and that is `self` in a method."""
        self.instance = instance
        """The instance that holds the stored state. Up to cluster version 16, it is `handle`."""
        self.methods = methods_of(name, instance)
        if not self.methods:
            raise WrongClass(f"{type(instance).__name__}: has no @command and no @query")
        self._host = host
        machine = host.machine
        self.state = StateCodec(instance, self.methods.values(), lambda: machine.cluster_version, host.isolate)
        cls = type(instance)
        self.advances = cls.advance is not Replicated.advance
        self.is_built_in = cls.__module__.startswith("replog.objects.recipes.")
        self.is_internal = name.startswith("replog")
        """Every node has this object, and no code of the application reaches it."""
        self.changes = 0
        """It grows whenever the state may have changed. Each node has its own count."""
        self._has_reported_failure = False
        instance._replog = Binding(name, self.methods, machine)

    def hold_in(self, instance: Replicated) -> None:
        """Let `instance` hold the state from now on."""
        instance._replog, instance._replog_is_scratch = self.handle._replog, False
        self.instance = self.state.instance = instance

    def view(self) -> Replicated:
        """Return an instance that shares the stored state, and that no router guards."""
        return live_view(self.instance)

    def query(self, method: ObjectMethod, arguments: Sequence[Any], finish: Callable[[Any], _R]) -> _R:
        """See `Executor.read`."""
        return self._host.executor.read(self, method.name, method.run, arguments, finish)

    def wakes_at(self) -> int | None:
        """Call the object's `wakes_at`.

        If that fails, the error is raised once. Further failures return None, so that the other
        objects still wake up.
        """
        try:
            time = self._host.executor.wakes_at(self)
            if time is not None and type(time) is not int:
                found = f"{self.name} found {type(time).__name__} {time!r:.40} in wakes_at"
                raise TypeError(f"{found}, allowed: an int or None")  # noqa: TRY301 - it is reported like any other
        except BaseException as error:
            reraise_if_interrupt(error)
            if self._has_reported_failure:
                return None
            self._has_reported_failure = True
            raise
        self._has_reported_failure = False
        return time

    def states(self) -> list[dict[str, Any]]:
        """See `Executor.states`."""
        return self._host.executor.states(self)

    def capture(self) -> dict[str, Any] | None:
        """See `Executor.capture`."""
        return self._host.executor.capture(self)

    def normalize_numbers(self) -> None:
        """Make the state what an untagged snapshot would restore, before results become exact.

        A node that has restored such a snapshot holds 0.0 where the others may still hold 0.
        """
        if any(codec.model.has_floats for codec in self.state.codecs.values()):
            with suppress(TypeError, SnapshotCorrupt):  # then no node has a snapshot of this state
                attributes = self.state.encode(self.instance)
                self.state.check_restored(self.state.survey(self.instance), attributes)
                self.replace(attributes)()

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

        def decode_again() -> dict[str, Any] | None:
            if not (is_older and self._has_default_functions()):  # they would run again
                with at(moment), muted_logging, suppress(Exception):
                    return decode(state)
            return None

        return lambda: self._host.executor.install(self, attributes, kept, decode_again)

    @cached_property
    def classes(self) -> set[type]:
        """The classes of the object, of its state and of its arguments."""
        codecs = chain(self.state.codecs.values(), *(method.codecs for method in self.methods.values()))
        return {type(self.instance)}.union(*(each.model.classes for each in codecs))

    def _has_default_functions(self) -> bool:
        """Whether a field has a default factory other than a class such as `list`."""
        defaults = (it for cls in self.classes if records.is_record(cls) for it in records.defaults_of(cls).values())
        return any(each.factory is not None and not isinstance(each.factory, type) for each in defaults)
