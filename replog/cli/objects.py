"""`replog objects`: list, call and dump replicated objects through the nodes' HTTP API."""

from __future__ import annotations

import asyncio
import json
import os
import sys
from http import HTTPStatus
from itertools import cycle
from typing import Annotated, Any, Final
from urllib.parse import quote
from uuid import uuid4

import typer

from replog.cli.exit_codes import NegativeAnswer
from replog.cli.groups import Commands
from replog.cli.options import Request
from replog.cli.output import Form, emit, print_result, say
from replog.errors import CallerError, OutcomeUnknown, PeerRefused, Unavailable
from replog.net.certificates import Certificates
from replog.net.dial import CertificateRejected, ConnectFailed, NoResponse, fetch, needs_certificate
from replog.server.services import OBJECTS
from replog.text import decoding

_RETRIED: Final = (HTTPStatus.TOO_MANY_REQUESTS, HTTPStatus.SERVICE_UNAVAILABLE, HTTPStatus.GATEWAY_TIMEOUT)
_OF_USAGE: Final = (400, 403, 404, 413, 422)
_PAUSE_SECONDS: Final = 0.1

app = Commands(name="objects", help="List, call and dump replicated objects. Their classes are not needed.")


@app.command(name="list")
def list_objects(request: Request = Request()) -> None:
    """Show each object's commands and queries, with their parameters."""
    found = _ask(request, "GET", "")
    lines = []
    for name, described in found["objects"].items():
        for method, each in described["methods"].items():
            parameters = ", ".join(
                f"{it['name']}: {it['type']}" + (f" = {json.dumps(it['default'])}" if "default" in it else "")
                for it in each["parameters"]
            )
            lines.append(f"{each['kind']:<8} {name}.{method}({parameters}) -> {each['result']}")
    print_result(request.as_json, found, *lines)


@app.command()
def call(
    method: Annotated[str, typer.Argument(metavar="OBJECT.METHOD", help="A command or query, such as Shop.order.")],
    arguments: Annotated[
        str, typer.Argument(metavar="[JSON]", help="The arguments by name, as a JSON object; - reads standard input.")
    ] = "{}",
    key: Annotated[
        str | None,
        typer.Option("--idempotency-key", metavar="KEY", help="A command that is repeated with this key runs once."),
    ] = None,
    request: Request = Request(),
) -> None:
    """Call a command or a query, and print its result as JSON. Exits with 1 if it raises."""
    owner, _, name = method.replace("/", ".").rpartition(".")
    if not owner or not name:
        raise typer.BadParameter(f"expected OBJECT.METHOD, got {method!r}; `replog objects list` shows them")
    if key is not None and not (key.strip() and key.isascii() and key.isprintable()):
        raise typer.BadParameter("--idempotency-key must be printable ASCII, and not empty")
    try:
        body = decoding.decode(sys.stdin.buffer.read()).encode() if arguments == "-" else os.fsencode(arguments)
    except decoding.NotText as error:
        raise typer.BadParameter(f"standard input is not UTF-8 text: {error}") from None
    path = f"/{_segment(owner)}/{_segment(name)}"
    _print(request, _ask(request, "POST", path, body, (key or str(uuid4())).strip()), "result")


@app.command()
def dump(
    name: Annotated[str, typer.Argument(metavar="OBJECT", help="The object's name, such as Shop.")],
    request: Request = Request(timeout=60.0),
) -> None:
    """Print an object's attributes as JSON. This needs the admin role."""
    _print(request, _ask(request, "POST", f"/{_segment(name)}:dump"), "state")


def _segment(name: str) -> str:
    return quote(os.fsencode(name), safe="")


def _print(request: Request, response: dict[str, Any], field: str) -> None:
    if request.as_json:
        emit(Form.JSON, [response])
        return
    # `say` would escape a character that is unsafe on a terminal in a way that JSON does not have.
    text = json.dumps(response[field], indent=2, ensure_ascii=False)
    if not text.replace("\n", "").isprintable() or (sys.stdout.encoding or "").lower() != "utf-8":
        text = json.dumps(response[field], indent=2)
    for line in text.split("\n"):
        say(line)


def _ask(request: Request, method: str, path: str, body: bytes = b"", key: str = "") -> dict[str, Any]:
    """Try the nodes in turn until one serves the request. `key` makes that safe for a command."""
    where = request.find(OBJECTS)
    certificates = Certificates(where.tls, listens=False) if where.tls else None
    headers = [("content-type", "application/json"), *([("idempotency-key", key)] if key else [])]

    async def until_served() -> dict[str, Any]:
        clock = asyncio.get_running_loop().time
        ends, reason, may_have_run = clock() + request.timeout, "", False
        addresses = cycle(where.addresses)
        while (left := ends - clock()) > _PAUSE_SECONDS / 2:
            address, seconds = next(addresses), min(left, request.timeout / min(len(where.addresses), 3))
            target = f"/v1/objects{path}?timeout={min(0.9 * seconds, 3600):.3f}"
            try:
                status, data = await fetch(address, certificates, method, target, headers, body, seconds)
            except CertificateRejected as error:
                raise PeerRefused(str(error)) from None
            except ConnectFailed as error:
                reason, may_have_run = str(error), may_have_run or isinstance(error, NoResponse)
            else:
                if status == HTTPStatus.FORBIDDEN and certificates is None:
                    raise PeerRefused(f"{address}: {needs_certificate(data.decode(errors='replace'))}")
                content = _content(address, status, data)
                if status == HTTPStatus.OK:
                    return content
                if status not in _RETRIED:
                    raise _error(status, content["error"])
                reason = f"{address}: {content['error']['message']}"
                may_have_run |= status == HTTPStatus.GATEWAY_TIMEOUT
            await asyncio.sleep(_PAUSE_SECONDS)
        if may_have_run and key:
            raise OutcomeUnknown(f"{reason}. To retry safely, repeat the call with --idempotency-key {key}")
        raise Unavailable(f"no node has served the request within {request.timeout:g} s; {reason}")

    return asyncio.run(until_served())


def _content(address: str, status: int, data: bytes) -> dict[str, Any]:
    try:
        content = json.loads(data)
    except ValueError:
        content = None
    if isinstance(content, dict) and (status == HTTPStatus.OK or isinstance(content.get("error"), dict)):
        return content
    message = " ".join(data[:300].decode(errors="replace").split())
    if status in (HTTPStatus.OK, HTTPStatus.NOT_FOUND, HTTPStatus.METHOD_NOT_ALLOWED):
        raise CallerError(f"{address} serves no objects: it runs another state machine")
    return {"error": {"message": message}}


def _error(status: int, error: dict[str, Any]) -> Exception:
    if error.get("source") == "application":
        return NegativeAnswer(f"{error['type']}: {error['message']}")
    return (CallerError if status in _OF_USAGE else NegativeAnswer)(error["message"])
