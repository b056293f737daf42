"""The `Idempotency-Key` header, which maps a request to a session with a single command.

The key selects the session, and a fingerprint of the request is the command's number. Every node
derives the same two, so a retry is a duplicate wherever it arrives. The session table refuses any
other number in such a session (`replog.replica.sessions.table`).
"""

from __future__ import annotations

import asyncio
from hashlib import blake2b
from typing import Final

from replog.errors import CommandFailed, OutcomeUnknown, SessionExpired
from replog.net.http1 import HttpRequest
from replog.node.group import Group
from replog.replica.sessions.table import CLIENT_SESSION_MIN, KEY_REUSED, KEYED_NUMBER_MIN
from replog.service.http import HttpError, wrong_argument
from replog.types import Numbers, Refusal

KEY_CHARACTERS_MAX: Final = 255


def numbers_for(request: HttpRequest, content: bytes, position: int = 0) -> Numbers | None:
    """The session and number of a request whose canonical form is `content`; None without a key.

    Each user has keys of their own, and so cannot obtain the results of another. `position` counts
    the earlier commands of the request, each of which has its own session.
    """
    key = request.headers.get("idempotency-key")
    if key is None:
        return None
    key = key.strip().removeprefix('"').removesuffix('"')  # the IETF draft quotes it, and most clients do not
    if not 1 <= len(key) <= KEY_CHARACTERS_MAX:
        raise wrong_argument("Idempotency-Key", f"expected 1 to {KEY_CHARACTERS_MAX} characters, got {len(key)}")
    identity = request.caller.identity
    owner = f"{identity.kind} {identity.name}" if identity is not None else ""
    key += f"\n{position}" if position else ""  # no header has a line break
    session = _spread(f"{owner}\n{key}".encode(errors="backslashreplace"), CLIENT_SESSION_MIN)
    return Numbers(session, _spread(content, KEYED_NUMBER_MIN), opens=True)


def _spread(data: bytes, least: int) -> int:
    """A hash from `least` to below twice that. Releases must agree on it."""
    return least + int.from_bytes(blake2b(data, digest_size=8).digest()) % least


async def propose_once(group: Group, command: bytes, numbers: Numbers) -> bytes:
    """Like `Node.propose`, but return the first result if `numbers` were used before."""
    drawn = group.cluster_time()
    while True:
        try:
            (result,) = await group.writes.propose_numbered([command], numbers._replace(drawn=drawn))
            if isinstance(result, Refusal) and isinstance(result.error, SessionExpired):
                raise result.error
            break
        except SessionExpired as expired:
            # This node's clock was behind, or the key has just been forgotten. A session outlives
            # the timeout of a request, so no attempt of this request was applied.
            drawn = max(expired.time, group.cluster_time())
            await asyncio.sleep(group.cluster.tick_ms / 1000)
    if isinstance(result, bytes):
        return result
    if result.kind == KEY_REUSED:
        raise HttpError(422, KEY_REUSED, result.message)
    if result.kind == OutcomeUnknown.__name__:
        raise HttpError(410, "ResultNotKept", "the call with this key has run, and its result is no longer kept")
    raise CommandFailed(result.kind, result.message)
