"""`Commands`: decodes the commands of replicated objects, and turns their outcomes into results."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec

from replog.errors import LocalFailure
from replog.objects.calls import EXACT, UnfitResult, is_exact, tag_of
from replog.objects.exceptions import with_details, without_details
from replog.objects.execution.foreign_commands import UPGRADE_PENDING, ForeignCommands, refusal
from replog.objects.execution.methods import MethodTable
from replog.objects.hosted import Host, Runner
from replog.objects.moments import NEEDS_CLOCK, NoClock
from replog.objects.old_rules.executor import Machine
from replog.statemachine import CommandError
from replog.system.interrupts import reraise_if_interrupt
from replog.text.escaping import readable
from replog.types import Declined

BUGS: Final = (TypeError, AttributeError, NameError, AssertionError, RecursionError, MemoryError)
"""Exceptions that indicate a bug, and are logged with a traceback. Any other `Exception`, such as
`ValueError("sold out")`, is a regular outcome.
"""


class Commands:
    def __init__(self, machine: Machine, host: Host, methods: MethodTable, foreign: ForeignCommands) -> None:
        self._machine = machine
        self._host = host
        self._methods = methods
        self._foreign = foreign
        self._runners: dict[type[msgspec.Struct], Runner] = {}
        """The runners of the admitted commands."""

    def admit(self, methods: MethodTable) -> None:
        """Prepare a runner for each of `methods` that the cluster has admitted."""
        self._methods = methods
        self._runners.clear()  # `apply` may hold this very dict
        versions, rules = self._machine.versions, self._machine._replog_rules
        for arguments, (_, method) in methods.by_call.items():
            needs_version_4 = method.needs_version_4 or arguments is method.exact_arguments
            is_early = (needs_version_4 and not rules.has_exact_calls) or (
                method.needs_version_17 and not rules.revokes_holds
            )
            if versions.admits(method.tag) and not is_early:
                self._runners[arguments] = self._runner(arguments)

    def _runner(self, arguments: type[msgspec.Struct]) -> Runner:
        hosted, method = self._methods.by_call[arguments]
        return Runner(hosted, method, method.result_encoder(arguments, self._machine.cluster_version))

    def apply(self, payloads: Sequence[bytes], results: list[bytes | CommandError]) -> None:
        """Append the result of each command to `results`."""
        append, decode, runners = results.append, self._methods.decode_command.fast, self._runners
        run = self._host.executor.run_command
        for payload in payloads:
            call = None
            try:
                try:
                    call = decode(payload)
                except msgspec.DecodeError:
                    call = self._methods.decode_command(payload)
                append(run(runners[type(call)], call, payload))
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
        _, method = self._methods.by_call[type(call)]
        if isinstance(error, NoClock):
            return Declined(UPGRADE_PENDING, without_details(NEEDS_CLOCK))
        if isinstance(error, UnfitResult):  # the message is part of the result, which a replay must not change
            error = (
                error.as_error(method) if self._machine._replog_rules.keeps_values_exact else error.as_error(method, "")
            )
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
        self.apply([method.encode_call(call)], results)
        if not versions.admits(method.tag):
            del self._runners[type(call)]
        return results[0]
