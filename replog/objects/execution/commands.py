"""`Commands`: applies the commands of replicated objects, and rolls back those that raise.

Each admitted command has a `Runner`, which holds all that the hot path needs for one call. The
runner of a new command also checks its first calls, and is then replaced by a plain one.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final, Protocol

import msgspec

from replog.errors import LocalFailure
from replog.objects.calls import EXACT, HOW_TO_FIT, ObjectMethod, is_exact, is_of_result, tag_of
from replog.objects.encoding.values import describe
from replog.objects.exceptions import with_details, without_details
from replog.objects.execution.foreign_commands import UPGRADE_PENDING, ForeignCommands, refusal
from replog.objects.execution.methods import MethodTable
from replog.objects.host import Machine, ObjectHost
from replog.objects.hosted import ADVICE, CHECKED_CALLS, Hosted, NotRepeatable, Runner
from replog.objects.joint import SHARES
from replog.objects.moments import NEEDS_CLOCK, NoClock
from replog.statemachine import CommandError
from replog.system.interrupts import reraise_if_interrupt
from replog.text.escaping import readable
from replog.types import Declined

_REFUSED: Final = -1
"""In place of its number of checked calls: the command was found to be nondeterministic."""
BUGS: Final = (TypeError, AttributeError, NameError, AssertionError, RecursionError, MemoryError)
"""Exceptions that indicate a bug, and are logged with a traceback. Any other `Exception`, such as
`ValueError("sold out")`, is a regular outcome.
"""
_as_tuple: Final = msgspec.structs.astuple


class TimedMachine(Machine, Protocol):
    """What `Commands` reads of its state machine."""

    _step_clock: Callable[[], float]


class Commands:
    """Applies commands, and owns their runners and the counts of their checked calls."""

    def __init__(self, machine: TimedMachine, host: ObjectHost, methods: MethodTable, foreign: ForeignCommands) -> None:
        self.checked: dict[str, int] = {}
        """How many calls of each command have been checked. Part of the replicated state."""
        self._machine = machine
        self._host = host
        self._methods = methods
        self._foreign = foreign
        self._runners: dict[type[msgspec.Struct], Runner] = {}
        """The runners of the admitted commands."""
        self._call_began = 0.0
        """When the current command began, or earlier: the hot path times only whole batches."""

    def admit(self, methods: MethodTable) -> None:
        """Prepare a runner for each of `methods` that the cluster has admitted."""
        self._methods = methods
        self._runners.clear()  # `apply` may hold this very dict
        versions, has_exact_calls = self._machine.versions, self._machine._replog_rules.has_exact_calls
        for arguments, (_, method) in methods.by_call.items():
            needs_version_4 = method.needs_version_4 or arguments is method.exact_arguments
            if versions.admits(method.tag) and (has_exact_calls or not needs_version_4):
                self._runners[arguments] = self._runner(arguments)

    # -- applying ---------------------------------------------------------------------------------

    def apply(self, payloads: Sequence[bytes], results: list[bytes | CommandError], began: float) -> None:
        """Append the result of each command to `results`. `began` is the step clock's reading."""
        self._call_began = began
        append, decode, runners, host = results.append, self._methods.decode_command.fast, self._runners, self._host
        for payload in payloads:
            call = None
            try:
                try:
                    call = decode(payload)
                except msgspec.DecodeError:
                    call = self._methods.decode_command(payload)
                instance, function, encode_result, note, hosted = runners[type(call)]
                if hosted is not host.focused:
                    host.focus(hosted)
                result = encode_result(function(instance, *_as_tuple(call)))
                if len(instance.__dict__) != hosted.attributes_count:
                    hosted.check_attributes()
                if host.touched:
                    seconds = self._machine._step_clock() - self._call_began
                    host.commit(hosted, self._methods.by_call[type(call)][1], payload, seconds, call)
                    self._call_began = self._machine._step_clock()
                elif note is not None:
                    note(payload)
                append(result)
            except BaseException as error:  # noqa: BLE001 - whatever a command raises is its result
                reraise_if_interrupt(error)
                append(self._failed(payload, call, error))

    def _failed(self, payload: bytes, call: msgspec.Struct | None, error: BaseException) -> bytes | CommandError:
        """The result of a call that left the fast path: undecodable, not admitted, or raising."""
        if isinstance(error, LocalFailure):
            raise error
        if call is None or type(call) not in self._runners:
            exact = self._machine._replog_rules.has_exact_calls and is_exact(payload)
            return self._apply_foreign(payload, is_decoded=call is not None, exact=exact)
        hosted, method = self._methods.by_call[type(call)]
        if self.checked.get(method.name) != _REFUSED:  # otherwise the state is restored, or was not touched
            self._host.undo(hosted, method, payload, self._machine._step_clock() - self._call_began, error, call)
            self._call_began = self._machine._step_clock()
        if not (method.undo or hosted.is_built_in) and hosted.watch.renew(_attribute_of(method)):
            self.renew_runners(hosted)
        if isinstance(error, NoClock):
            return Declined(UPGRADE_PENDING, without_details(NEEDS_CLOCK))
        if is_of_result(error):
            # The message is part of the result, which a replay must not change.
            remedy = f". {HOW_TO_FIT}" if self._machine._replog_rules.keeps_values_exact else ""
            error = TypeError(f"the result of {method.name} cannot be encoded: {describe(error)}{remedy}")
        is_outcome = isinstance(error, Exception) and not isinstance(error, BUGS)
        message = (
            with_details(error, method.scope, self._machine.cluster_version)
            if type(call) is method.exact_arguments
            else readable(error)
        )
        return (Declined if is_outcome else CommandError)(type(error).__name__, message, error)

    def _apply_foreign(self, payload: bytes, *, is_decoded: bool, exact: bool) -> bytes | CommandError:
        """Apply a call that has no runner: it is malformed, not admitted, or from another version.

        Raises `ApplicationOutdated` for a command that other nodes apply but this one cannot. A
        malformed call cannot trigger that, because all nodes validate against the same shapes.
        """
        versions = self._machine.versions
        if is_decoded and (exact or not is_exact(payload)):
            call: msgspec.Struct | CommandError = refusal(versions, (tag_of(payload) or "").removesuffix(EXACT))
        else:
            call = self._foreign.read(payload, versions, self._methods, exact=exact)
        if isinstance(call, CommandError):
            return type(call)(call.kind, without_details(call.message)) if exact else call
        _, method = self._methods.by_call[type(call)]
        # The old signature is admitted, so the new one may run even if it is not admitted itself.
        self._runners.setdefault(type(call), self._runner(type(call)))
        results: list[bytes | CommandError] = []
        self.apply([method.encode_call(call)], results, self._call_began)
        if not versions.admits(method.tag):
            del self._runners[type(call)]
        return results[0]

    # -- runners, and the checks of a command's first calls ---------------------------------------

    def renew_runners(self, hosted: Hosted) -> None:
        """Rebuild the runners of `hosted`, after it has changed how its commands are recorded."""
        self._runners.update(
            {each: self._runner(each) for each in self._runners if self._methods.by_call[each][0] is hosted}
        )

    def _runner(self, arguments: type[msgspec.Struct]) -> Runner:
        hosted, method = self._methods.by_call[arguments]
        if self.checked.get(method.name) == _REFUSED:
            return hosted.runner(method, arguments)._replace(function=partial(_refuse, method.name))
        if method.undo and self.checked.get(method.name, 0) < CHECKED_CALLS:
            runner = hosted.runner(method, arguments, partial(self._check_call, hosted, method))
            return runner._replace(function=partial(self._run_checked, hosted, method))
        if not method.undo and _attribute_of(method) in hosted.watch.calls_left:
            return hosted.runner(method, arguments)._replace(function=partial(self._run_watched, hosted, method))
        return hosted.runner(method, arguments)

    def _run_watched(self, hosted: Hosted, method: ObjectMethod, *arguments: Any) -> Any:
        command = _attribute_of(method)
        try:
            return hosted.watch.run_without_undo(command, method.run, arguments)
        finally:
            if command not in hosted.watch.calls_left:
                self.renew_runners(hosted)

    def _run_checked(self, hosted: Hosted, method: ObjectMethod, *arguments: Any) -> Any:
        hosted.prepare_check(method, self.checked.get(method.name, 0) + 1)
        self._call_began = self._machine._step_clock()
        return method.run(*arguments)

    def _check_call(self, hosted: Hosted, method: ObjectMethod, payload: bytes) -> None:
        """Raise `TypeError` if a call has violated the rules for commands."""
        count = self.checked[method.name] = self.checked.get(method.name, 0) + 1
        if count == CHECKED_CALLS:
            for call_type in self._runners.keys() & method.call_types:
                self._runners[call_type] = hosted.runner(method, call_type)
        try:
            hosted.check_call(method, payload, count, self._machine._step_clock() - self._call_began)
        except NotRepeatable as error:
            if self._machine._replog_rules.refuses_unrepeatable:
                self.checked[method.name] = _REFUSED
                for call_type in self._runners.keys() & method.call_types:
                    self._runners[call_type] = self._runner(call_type)
            raise TypeError(*error.args) from None  # nodes compare the class, and callers catch it

    def restart_checks(self) -> bool:
        """Forget the findings that new code may have fixed. Return whether `admit` must follow."""
        had_refusals = any(count == _REFUSED and not name.endswith(SHARES) for name, count in self.checked.items())
        self.checked = {
            name: count for name, count in self.checked.items() if count != _REFUSED and not name.endswith(SHARES)
        }
        return had_refusals

    def restore_checks(self, checked: dict[str, int]) -> None:
        """Take the counts of checked calls from a snapshot. `admit` must follow."""
        self.checked = checked


def _attribute_of(method: ObjectMethod) -> str:
    return method.name.rpartition(".")[2]


def _refuse(name: str, *_: object) -> None:
    raise TypeError(f"{name} does not do the same on every node, and is refused until the code changes. {ADVICE}")
