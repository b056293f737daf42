"""`replog sql --activity` and `--kill`. They ask each node, since any node may be serving reads."""

from __future__ import annotations

import asyncio
from typing import Any, Final

from replog.blocking.wrappers import inner_of, loop_thread_of
from replog.cli.exit_codes import NegativeAnswer
from replog.cli.output import print_warning, say
from replog.client import ReplogClient
from replog.errors import QueryFailed, ReplogError
from replog.security.discovery import Tls
from replog.sqlite import protocol
from replog.sqlite.dbapi import Connection
from replog.sqlite.dbapi.internals import channel_of
from replog.sqlite.service.activity import Activity

COLUMNS: Final = ("node", *Activity._fields)
_NODE_SECONDS: Final = 3.0
_NOT_LISTED: Final = "a node did not list its statements; check that the cluster hosts the SQL service"


def list_all(connection: Connection, cluster_id: str, tls: Tls) -> list[tuple[Any, ...]]:
    """Return the rows of all nodes that answer, and warn of the others."""
    channel = channel_of(connection)
    client: ReplogClient = inner_of(channel.client)
    request = protocol.pack(bytes(16), protocol.ListActivity(0))

    async def ask(name: str, address: str) -> list[tuple[Any, ...]]:
        is_required = address == client.leader_address
        try:
            async with ReplogClient([address], cluster_id=cluster_id, tls=tls, follow_leader=False) as node:
                response = await node.query(request, "stale", timeout=channel.timeout if is_required else _NODE_SECONDS)
        except QueryFailed:
            raise NegativeAnswer(_NOT_LISTED) from None
        except ReplogError as error:
            if is_required:
                raise
            print_warning(f"the statements of {name} are not listed: {error}")
            return []
        if (reply := protocol.REPLIES.decode(response)).status is not protocol.Status.DONE:
            raise NegativeAnswer(_NOT_LISTED)
        return [(name, *row[: len(Activity._fields)]) for row in reply.rows]

    async def ask_all() -> list[tuple[Any, ...]]:
        members = client._replog_members() or {"": client.leader_address}
        return [row for rows in await asyncio.gather(*map(ask, members, members.values())) for row in rows]

    return loop_thread_of(channel.client).run(ask_all)


def kill(connection: Connection, cluster_id: str, tls: Tls, activity_id: str) -> None:
    activities = (Activity(*row[1:]) for row in list_all(connection, cluster_id, tls))
    if (found := next((each for each in activities if each.id == activity_id), None)) is None:
        raise NegativeAnswer(f"no statement or transaction has the id {activity_id!r}; it may have ended already")
    channel = channel_of(connection)
    channel.client.propose(protocol.kill_command(found.id), timeout=channel.timeout)
    say(f"ended the {'transaction' if found.holds_lock else 'statement'} {found.id} of {found.client or 'a client'}")
