"""`replog objects`: list, call and dump replicated objects through the nodes' HTTP API."""

from __future__ import annotations

import json
import os
import sys
from typing import Annotated, Any
from urllib.parse import quote
from uuid import uuid4

import typer

from replog.cli.groups import Commands
from replog.cli.object_requests import ask
from replog.cli.options import Request
from replog.cli.output import Form, emit, print_result, say
from replog.text import decoding

app = Commands(name="objects", help="List, call and dump replicated objects. Their classes are not needed.")


@app.command(name="list")
def list_objects(request: Request = Request()) -> None:
    """Show each object's commands and queries, with their parameters."""
    found = ask(request, "GET", "/v1/objects")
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
    path = f"/v1/objects/{_segment(owner)}/{_segment(name)}"
    _print(request, ask(request, "POST", path, body, (key or str(uuid4())).strip()), "result")


@app.command()
def dump(
    name: Annotated[str, typer.Argument(metavar="OBJECT", help="The object's name, such as Shop.")],
    request: Request = Request(timeout=60.0),
) -> None:
    """Print an object's attributes as JSON. This needs the admin role."""
    _print(request, ask(request, "POST", f"/v1/objects/{_segment(name)}:dump"), "state")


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
