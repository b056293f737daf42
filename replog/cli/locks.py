"""`replog locks`: list the locks, elections and queues, and evict a holder."""

from __future__ import annotations

import os
from typing import Annotated, Any
from urllib.parse import urlencode

import typer

from replog.cli.exit_codes import NegativeAnswer
from replog.cli.groups import Commands
from replog.cli.object_requests import ask
from replog.cli.options import Request
from replog.cli.output import print_result

app = Commands(name="locks", help="List locks, elections and queues, and evict a holder.")


@app.command(name="list")
def list_locks(request: Request = Request()) -> None:
    """Show the holders and waiters of each lock or election, and the depth of each queue."""
    found = ask(request, "GET", "/v1/locks")
    lines = [line for lock in found["locks"] for line in _lock_lines(lock)] or ["no lock or election is held"]
    for queue in found["queues"]:
        depths = ", ".join(f"{queue[state]} {state}" for state in ("ready", "running", "delayed", "failed"))
        lines.append(f"queue {queue['name']}: {depths}")
    print_result(request.as_json, found, *lines)


@app.command()
def evict(
    name: Annotated[str, typer.Argument(metavar="NAME", help="The name of the lock or election.")],
    token: Annotated[
        int | None, typer.Option(min=1, help="Evict the holder with this token. The default is the only holder.")
    ] = None,
    now: Annotated[
        bool, typer.Option("--now", help="Hand the lock over at once, although its holder may still be at work.")
    ] = False,
    request: Request = Request(),
) -> None:
    """Take a lock from its holder. This needs the admin role.

    The holder loses the lock at its next renewal. The next waiter gets it, with a higher fencing
    token, once the holder has let go or its ttl has passed.
    """
    if token is None:  # a repeated request must not evict the successor
        token = _only_token(name, ask(request, "GET", "/v1/locks")["locks"])
    parameters = urlencode({"name": os.fsencode(name), "token": token, "now": str(now).lower()})
    found = ask(request, "POST", "/v1/locks/evict", parameters=parameters)
    holder = found["evicted"]
    when = "now" if now else f"once it has let go, at the latest in {holder['expires_in_seconds']:.0f} s"
    print_result(request.as_json, found, f"evicted {_name_of(holder)} from {name}; the lock passes on {when}")


def _only_token(name: str, locks: list[dict[str, Any]]) -> int:
    holders: list[dict[str, Any]] = next((each["holders"] for each in locks if each["name"] == name), [])
    if not holders:
        raise NegativeAnswer(f"nobody holds the lock {name!r}; `replog locks list` shows the held ones")
    if len(holders) > 1:
        raise typer.BadParameter(f"{name!r} has {len(holders)} holders; choose one with --token")
    return int(holders[0]["token"])


def _lock_lines(lock: dict[str, Any]) -> list[str]:
    lines = [f"lock {lock['name']}" + (f", for {lock['limit']} holders" if lock["limit"] > 1 else "")]
    for holder in lock["holders"]:
        notes = ", reading" * holder["is_reader"] + ", revoked" * holder["is_revoked"]
        lines.append(f"  holder  {_name_of(holder)}{notes}, expires in {holder['expires_in_seconds']:.0f} s")
    return lines + [f"  waiter  {identifier or '(unnamed)'}" for identifier in lock["waiters"]]


def _name_of(holder: dict[str, Any]) -> str:
    return f"{holder['identifier'] or '(unnamed)'} (token {holder['token']})"
