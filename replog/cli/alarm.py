"""`replog alarm list` and `replog alarm disarm`, for the alarms of the key-value store."""

from __future__ import annotations

import time
from typing import Any, Final

from replog.cli import kv
from replog.cli.cluster.calls import ClusterCalls, ask
from replog.cli.exit_codes import NegativeAnswer
from replog.cli.groups import Commands
from replog.cli.options import Request
from replog.cli.output import print_result
from replog.client.cluster_report import newest
from replog.errors import Unavailable
from replog.kv.alarms import number_of_kind
from replog.kv.client import KeyValueClient
from replog.kv.commands import Alarm
from replog.server.state_machine import KEY_VALUE

_RECHECK_SECONDS: Final = 0.6
"""A node whose store still exceeds its quota raises the alarm again within this time."""

app = Commands(name="alarm", help="List and disarm the alarms that make the store refuse etcd writes.")


@app.command(name="list")
def list_alarms(request: Request = Request()) -> None:
    """Show the active alarms, each with its remedy."""
    alarms = _active(request)
    lines = dict.fromkeys(f"{each['kind']}: {each['text']}" for each in alarms)
    print_result(request.as_json, {"alarms": alarms}, *(lines or ["no alarm is active"]))


@app.command()
def disarm(request: Request = Request()) -> None:
    """Disarm all alarms. Exits with 1 if one is raised again, because its cause remains."""
    alarms = _active(request)

    async def clear(client: KeyValueClient) -> None:
        for each in alarms:
            if (kind := number_of_kind(each["kind"])) is not None:
                await client._replog_execute_as_admin(Alarm(each["member_id"], kind, False), request.timeout)

    if alarms:
        kv.ask(request, clear)
        time.sleep(_RECHECK_SECONDS)
        for each in _active(request):
            raise NegativeAnswer(f"{each['kind']} is active again: {each['text']}")
    kinds = ", ".join(sorted({each["kind"] for each in alarms}))
    print_result(request.as_json, {"disarmed": alarms}, f"disarmed {kinds}" if alarms else "no alarm is active")


def _active(request: Request) -> list[Any]:
    statuses = ask(request, ClusterCalls.statuses, app=KEY_VALUE)
    if (best := newest(statuses.values())) is None:
        raise Unavailable("no node responds: " + "; ".join(map(str, statuses.values())))
    if "alarms" not in best:
        raise Unavailable(f"{best['node_id']} runs a release that reports no alarms; use `etcdctl alarm`")
    return list(best["alarms"])
