"""Maps a command with an idempotency key to a session with a single command.

The key selects the session, and the fingerprint of the call is the command's number. Every node
derives the same two, so a retry is a duplicate wherever it arrives. The session table refuses any
other number in such a session (`replog.replica.sessions.table`).
"""

from __future__ import annotations

import asyncio

from replog.errors import SessionExpired
from replog.node.group import Group
from replog.replica.effects import Result
from replog.replica.sessions.table import CLIENT_SESSION_MIN, KEYED_NUMBER_MIN
from replog.security.identity import Subject
from replog.service.idempotency import Keyed, hash_of
from replog.types import Numbers, Refusal


def numbers_of_key(keyed: Keyed, identity: Subject | None) -> Numbers:
    """Each user has keys of their own, and so cannot obtain the results of another."""
    owner = f"{identity.kind} {identity.name}" if identity is not None else ""
    session = hash_of(f"{owner}\n".encode(errors="backslashreplace") + keyed.key)
    return Numbers(
        CLIENT_SESSION_MIN + session % CLIENT_SESSION_MIN,
        KEYED_NUMBER_MIN + keyed.fingerprint % KEYED_NUMBER_MIN,
        opens=True,
    )


async def propose_keyed(group: Group, command: bytes, numbers: Numbers) -> Result:
    """Commit `command`, or return the first result if `numbers` were used before."""
    drawn = group.cluster_time()
    while True:
        try:
            (result,) = await group.writes.propose_numbered([command], numbers._replace(drawn=drawn))
            if isinstance(result, Refusal) and isinstance(result.error, SessionExpired):
                raise result.error
        except SessionExpired as expired:
            # This node's clock was behind, or the key has just been forgotten. A session outlives
            # the timeout of a request, so no attempt of this request was applied.
            drawn = max(expired.time, group.cluster_time())
            await asyncio.sleep(group.cluster.tick_ms / 1000)
        else:
            return result
