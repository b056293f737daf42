"""Argument parsing, client setup and output shared by the `replog kv` commands."""

from __future__ import annotations

import asyncio
import base64
import os
import re
import sys
from collections.abc import Awaitable, Callable
from typing import Final, TypeVar, cast, get_args

import typer

from replog.cli.options import Where
from replog.cli.output import Json, write_data
from replog.client.client import ReplogClient
from replog.client.requests import Consistency
from replog.kv.client import KeyValueClient
from replog.kv.commands import Item, check_key
from replog.validation import parsing

_T = TypeVar("_T")
TIMEOUT_SECONDS: Final = 10.0
"""Default timeout of a command."""


def ask(where: Where, request: Callable[[KeyValueClient], Awaitable[_T]]) -> _T:
    """Connect to the cluster, run `request` with the client and return its result."""

    async def run() -> _T:
        async with KeyValueClient(ReplogClient(where.addresses, cluster_id=where.cluster_id, tls=where.tls)) as client:
            return await request(client)

    return asyncio.run(run())


def key_of(text: str) -> bytes:
    return check_key(os.fsencode(text))


def lease_of(text: str | int) -> int:
    """A lease ID in decimal, or in hexadecimal after ``0x``. Raises `typer.BadParameter`."""
    text = parsing.trim(str(text))
    hint = "Prefix a lease ID from etcdctl with 0x."
    if re.fullmatch(r"0[0-9]{15}|-0[0-9]{14}", text):  # as decimal it would name another lease
        raise typer.BadParameter(f"{text!r} is padded like a hexadecimal lease ID. {hint}")
    if not re.fullmatch(r"[+-]?([0-9]{1,40}|0[xX][0-9a-fA-F]{1,40})", text):
        raise typer.BadParameter(f"{text!r} is not a number. {hint}")
    lease = int(text, 16 if "x" in text.lower() else 10)
    if not -(2**63) <= lease < 2**63:
        raise typer.BadParameter(f"{text!r} is out of range: a lease ID is a signed 64-bit integer.")
    return lease


def value_of(text: str) -> bytes:
    return sys.stdin.buffer.read() if text == "-" else os.fsencode(text)


def consistency_of(name: str) -> Consistency:
    return cast("Consistency", parsing.choice("--consistency", name, get_args(Consistency)))


def write_item(item: Item, *before: bytes) -> None:
    """Print key, revision and value as one record."""
    write_data(*before, item.key, b"%d" % item.revision, item.value)


def item_as_json(item: Item) -> Json:
    """Key and value as text if they are UTF-8, else as `key_base64` and `value_base64`."""
    fields: dict[str, object] = {}
    for name, data in (("key", item.key), ("value", item.value)):
        try:
            fields[name] = data.decode()
        except UnicodeDecodeError:
            fields[f"{name}_base64"] = base64.b64encode(data).decode()
    return {**fields, "revision": item.revision}
