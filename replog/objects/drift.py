"""Finds the command that makes an object differ from its shadow copy, for the log.

The search repeats each command's latest call on two copies of the state. It depends on what this
node has run since its start, so it must never decide the outcome of a command.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Final, NamedTuple

from replog.objects.code_search import names_used
from replog.objects.hosted import ADVICE, Host, Hosted
from replog.objects.moments import Moment, at
from replog.objects.rollback.copying import Copier
from replog.objects.rollback.muting import muted_logging
from replog.objects.rollback.undo import ScratchCopies, SetScrambler
from replog.objects.state import first_change
from replog.system.interrupts import reraise_if_interrupt
from replog.text.loggers import named_logger

_TRIALS_MAX: Final = 5
"""Each trial copies the state twice."""
_TAKING_ANY_MEMBER: Final = frozenset({"pop", "iter"})

logger = named_logger("replog")


class _Call(NamedTuple):
    hosted: Hosted
    command: str
    names: set[str]
    """The attributes and globals that the command's code names."""
    payload: bytes


class DriftSearch:
    def __init__(self, host: Host) -> None:
        self._host = host
        self._tried: set[str] = set()

    def cause(self, objects: Sequence[Hosted], attribute: str) -> str:
        """Return a sentence that names the commands which may have made `attribute` drift."""
        calls = sorted(_latest_calls(objects), key=lambda call: attribute not in call.names)
        if found := next(filter(self._varies, calls[:_TRIALS_MAX]), None):
            return f"{found.command} does not do the same on every node"
        users = [each for each in calls if attribute in each.names] or calls
        timers = [f"{each.name}.advance" for each in objects if each.advances and not each.is_built_in]
        names = ", ".join([*(each.command for each in users), *timers])
        return f"One of these does not do the same on every node: {names}"

    def report_hidden(self, hosted: Hosted, *, may_differ: bool) -> None:
        """Log the commands whose drift a rollback may not see. Each command is tried once.

        An object and its shadow copy take the same member from a set, so only another node would
        differ. And the failed command may have removed the one value that a clock has produced,
        but only if the shadow copy `may_differ`: a slow command is copied, and must not run again.
        """
        sets = {name for name, codec in hosted.state.codecs.items() if codec.model.has_sets}
        suspects = hosted.suspects if may_differ else set()
        for call in _latest_calls([hosted] if sets or suspects else []):
            is_doubtful = call.command in suspects or (call.names & sets and call.names & _TAKING_ANY_MEMBER)
            if is_doubtful and call.command not in self._tried:
                self._tried.add(call.command)
                if self._varies(call):
                    logger.error("%s does not do the same on every node. %s", call.command, ADVICE)

    def _varies(self, call: _Call) -> bool:
        moment, outcomes = Moment.local(), list[dict[str, Any]]()
        for copier in Copier, SetScrambler:
            copies = ScratchCopies(self._host.previous_state, (), copier)
            try:
                with muted_logging, at(moment):
                    self._host.router.repeat(copies, call.hosted.run, copies(call.hosted.instance), call.payload)
            except BaseException as error:  # noqa: BLE001 - what it has changed until then still counts
                reraise_if_interrupt(error)
            outcomes.append({str(key): vars(each) for key, each in copies.by_id.items()})
        try:
            return first_change(*outcomes) is not None
        except (TypeError, ValueError, OverflowError, RecursionError):  # the state cannot be encoded
            return False


def _latest_calls(objects: Sequence[Hosted]) -> Iterator[_Call]:
    for hosted in objects:
        for function, method in () if hosted.is_built_in else hosted.methods.items():
            if payloads := [hosted.latest[each] for each in method.call_types if each in hosted.latest]:
                yield _Call(hosted, method.name, names_used(function), payloads[0])
