"""The `Idempotency-Key` header. `replog.node.keyed_commands` has the mechanism."""

from __future__ import annotations

from replog.errors import CommandFailed, OutcomeUnknown
from replog.net.http1 import HttpRequest
from replog.node.group import Group
from replog.node.keyed_commands import numbers_of_key, propose_keyed
from replog.replica.sessions.table import KEY_REUSED
from replog.service.http import HttpError, wrong_argument
from replog.service.idempotency import KEY_CHARACTERS_MAX, bare_key, keyed
from replog.types import Numbers


def numbers_for(request: HttpRequest, content: bytes, position: int = 0) -> Numbers | None:
    """The session and number of a request whose canonical form is `content`; None without a key.

    `position` counts the earlier commands of the request, each of which has its own session.
    """
    key = request.headers.get("idempotency-key")
    if key is None:
        return None
    key = bare_key(key)
    if not 1 <= len(key) <= KEY_CHARACTERS_MAX:
        raise wrong_argument("Idempotency-Key", f"expected 1 to {KEY_CHARACTERS_MAX} characters, got {len(key)}")
    key += f"\n{position}" if position else ""  # no header has a line break
    return numbers_of_key(keyed(key, content), request.caller.identity)


async def propose_once(group: Group, command: bytes, numbers: Numbers) -> bytes:
    """Like `Node.propose`, but return the first result if `numbers` were used before."""
    result = await propose_keyed(group, command, numbers)
    if isinstance(result, bytes):
        return result
    if result.kind == KEY_REUSED:
        raise HttpError(422, KEY_REUSED, result.message)
    if result.kind == OutcomeUnknown.__name__:
        raise HttpError(410, "ResultNotKept", "the call with this key has run, and its result is no longer kept")
    raise CommandFailed(result.kind, result.message)
