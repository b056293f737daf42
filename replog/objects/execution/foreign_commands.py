"""Converts or refuses the commands that this version of the application cannot run as they are.

During a rolling upgrade, the log has calls from callers with older or newer code. A call with an
admitted signature is converted to this code's signature. Any other call fails alike on every node.
"""

from __future__ import annotations

from typing import Final

import msgspec

from replog.errors import UnknownCall
from replog.errors.requests import no_object
from replog.objects.evolution.compatibility import Code, decode_call
from replog.objects.evolution.versions import Versions, name_of, object_of
from replog.objects.execution.methods import MethodTable
from replog.objects.moments import NEEDS_CLOCK, NoClock
from replog.objects.position import Position
from replog.statemachine import CommandError
from replog.types import Declined

NOT_ANNOUNCED: Final = "NotAnnounced"
"""The error kind for calls made before the first announcement. The condition is transient."""
UPGRADE_PENDING: Final = "UpgradePending"


def refusal(versions: Versions, tag: str) -> CommandError:
    """The error for a command that is not admitted.

    It depends only on replicated state, so every node returns the same one at this index.
    """
    name, owner = name_of(tag), object_of(tag)
    schemas = versions.schemas.values()  # from cluster version 4 on
    if not versions.admitted:
        return Declined(NOT_ANNOUNCED, "no node has announced its commands yet; try again in a moment")
    if not schemas and versions.admits(tag):
        return Declined(UPGRADE_PENDING, f"{name} needs cluster version 4")
    if any(each.removes(tag) for each in schemas):
        return Declined(UnknownCall.__name__, f"{name} was removed from the application")
    if not (any(each.object_name(owner) for each in schemas) if schemas else owner in versions.objects()):
        return CommandError(UnknownCall.__name__, str(no_object(owner, versions.objects())))
    lacking = ", ".join(versions.without(tag))
    reason = f"still to be upgraded: {lacking or 'a member'}"
    if schemas and not lacking:
        reason = f"the members disagree on the state of {owner}, or the leader's log shows a failed migration"
    elif versions.admitted.get(name):
        reason += f" (or {'the caller' if schemas else 'this program'}: they have it with other parameters)"
    text = f"{name} can be used when every member runs a version of the application that has it; {reason}"
    return Declined(UPGRADE_PENDING, text)


class ForeignCommands:
    """Reads the calls that another version of the application has encoded."""

    def __init__(self, code: Code, position: Position) -> None:
        self._code = code
        self._position = position
        self._has_skipped = False

    def read(
        self, payload: bytes, versions: Versions, methods: MethodTable, *, exact: bool
    ) -> msgspec.Struct | CommandError:
        """Return the call of this code that `payload` stands for, or else the command's result."""
        tag, arguments = decode_call(payload, knows_exact=exact)
        if tag is None:
            return CommandError(UnknownCall.__name__, "not a call of a command")
        if not versions.admits(tag):
            return refusal(versions, tag)
        name = name_of(tag)
        is_own = any(method.tag == tag for _, method in methods.by_call.values())
        given = None if is_own else versions.admitted[name][tag].read(arguments)
        if given is None:
            return CommandError(UnknownCall.__name__, f"the arguments are none of {name}")
        self._position.is_converting = True
        try:
            call = self._code.read_command(versions, tag, given, exact=exact)
        except NoClock:
            return Declined(UPGRADE_PENDING, NEEDS_CLOCK)
        finally:
            self._position.is_converting = False
        if call is None:
            self._has_skipped = True
            return Declined(UnknownCall.__name__, f"the object {object_of(tag)} was removed")
        return call

    def take_skipped(self) -> bool:
        """Whether a command of a removed object was skipped since the last call."""
        has_skipped, self._has_skipped = self._has_skipped, False
        return has_skipped
