"""`replog kv`: single-key commands and scans of the key-value store."""

from __future__ import annotations

import os
import sys
from typing import Annotated

import typer

from replog.cli import kv_coordination
from replog.cli.exit_codes import NegativeAnswer
from replog.cli.kv_common import (
    TIMEOUT_SECONDS,
    ask,
    consistency_of,
    item_as_json,
    key_of,
    lease_of,
    value_of,
    write_item,
)
from replog.cli.options import ClientCertificates, Directory, Endpoints, Timeout, find_cluster
from replog.cli.output import JSON_OPTION, Form, emit_one, say, write_data
from replog.errors import ConfigError
from replog.kv.client import KeyValueClient
from replog.security.discovery import DIRECTORY_DEFAULT

app = typer.Typer(
    name="kv",
    help="Use the key-value store: keys, transactions, watches, leases, locks.",
    no_args_is_help=True,
    rich_markup_mode=None,
)

ConsistencyName = Annotated[str, typer.Option("--consistency", help="Read consistency: linearizable, lease or stale.")]
Key = Annotated[str, typer.Argument(help="The key: 1 to 65535 bytes.", show_default=False)]
Value = Annotated[str, typer.Argument(help="The value; '-' reads it from standard input.", show_default=False)]


def register(root: typer.Typer) -> None:
    """Add `kv` to the command line."""
    app.add_typer(kv_coordination.app)
    root.add_typer(app)


# -- the commands --------------------------------------------------------------------------------


@app.command(short_help="Set KEY to VALUE and print the new revision.")
def put(
    key: Key,
    value: Value,
    lease: Annotated[
        int, typer.Option("--lease", help="Attach the key to this lease.", parser=lease_of, metavar="LEASE")
    ] = 0,
    endpoints: Endpoints = None,
    directory: Directory = DIRECTORY_DEFAULT,
    certificates: ClientCertificates = None,
    timeout: Timeout = TIMEOUT_SECONDS,
    as_json: bool = JSON_OPTION,
) -> None:
    """Set KEY to VALUE, and print the new revision once the write is durable on a majority."""
    key_bytes, value_bytes = key_of(key), value_of(value)
    revision = ask(
        find_cluster(endpoints, directory, certificates),
        lambda client: client.put(key_bytes, value_bytes, lease=lease, timeout=timeout),
    )
    if as_json:
        emit_one(Form.JSON, {"revision": revision})
    else:
        say(f"revision {revision}")


@app.command()
def get(
    key: Key,
    endpoints: Endpoints = None,
    directory: Directory = DIRECTORY_DEFAULT,
    certificates: ClientCertificates = None,
    consistency: ConsistencyName = "linearizable",
    timeout: Timeout = TIMEOUT_SECONDS,
    as_json: bool = JSON_OPTION,
) -> None:
    """Print the value of KEY. Exits with 1 if it does not exist."""
    key_bytes, named = key_of(key), consistency_of(consistency)
    item = ask(
        find_cluster(endpoints, directory, certificates),
        lambda client: client.get(key_bytes, consistency=named, timeout=timeout),
    )
    if item is None:
        raise NegativeAnswer(f"{key}: no such key")
    if as_json:
        emit_one(Form.JSON, item_as_json(item))
    else:
        write_data(item.value)
        sys.stdout.flush()


@app.command()
def delete(
    key: Key,
    endpoints: Endpoints = None,
    directory: Directory = DIRECTORY_DEFAULT,
    certificates: ClientCertificates = None,
    timeout: Timeout = TIMEOUT_SECONDS,
    as_json: bool = JSON_OPTION,
) -> None:
    """Delete KEY and print the new revision. Exits with 1 if the key does not exist."""
    key_bytes = key_of(key)
    revision = ask(
        find_cluster(endpoints, directory, certificates), lambda client: client.delete(key_bytes, timeout=timeout)
    )
    if as_json:
        emit_one(Form.JSON, {"revision": revision or None})
    elif revision:
        say(f"revision {revision}")
    if not revision:
        raise NegativeAnswer(f"{key}: no such key")


@app.command(short_help="Compare-and-set: set KEY to VALUE if a condition holds.")
def cas(
    key: Key,
    value: Value,
    absent: Annotated[bool, typer.Option("--absent", help="Require that the key does not exist.")] = False,
    revision: Annotated[
        int | None, typer.Option("--revision", min=1, help="Require that the key has this revision.")
    ] = None,
    expect: Annotated[str | None, typer.Option("--expect", help="Require that the key has this value.")] = None,
    endpoints: Endpoints = None,
    directory: Directory = DIRECTORY_DEFAULT,
    certificates: ClientCertificates = None,
    timeout: Timeout = TIMEOUT_SECONDS,
    as_json: bool = JSON_OPTION,
) -> None:
    """Compare-and-set: set KEY to VALUE if a condition holds.

    Give exactly one of --absent, --revision and --expect. Exits with 1 if the comparison fails.
    """
    if absent + (revision is not None) + (expect is not None) != 1:
        raise ConfigError("cas", "none or several expectations", "exactly one of --absent, --revision, --expect")
    expected = os.fsencode(expect) if expect is not None else revision
    key_bytes, value_bytes = key_of(key), value_of(value)
    result = ask(
        find_cluster(endpoints, directory, certificates),
        lambda client: client.compare_and_set(key_bytes, value_bytes, expected, timeout=timeout),
    )
    if as_json:
        emit_one(Form.JSON, {"swapped": result.swapped, "revision": result.revision})
    elif result.swapped:
        say(f"revision {result.revision}")
    if not result.swapped:
        found = f"has revision {result.revision}" if result.revision else "is absent"
        raise NegativeAnswer(f"{key}: not swapped, it {found}")


@app.command(short_help="List the keys with a prefix.")
def scan(
    prefix: Annotated[str, typer.Argument(help="Key prefix. Default: all keys.")] = "",
    limit: Annotated[int, typer.Option("--limit", min=1, help="Maximum number of keys.")] = 1000,
    endpoints: Endpoints = None,
    directory: Directory = DIRECTORY_DEFAULT,
    certificates: ClientCertificates = None,
    consistency: ConsistencyName = "linearizable",
    timeout: Timeout = TIMEOUT_SECONDS,
    as_json: bool = JSON_OPTION,
) -> None:
    """List the keys that start with PREFIX, in byte order.

    Each line has the key, revision and value, separated by tabs, or one object with --json.
    """
    named = consistency_of(consistency)

    async def read(client: KeyValueClient) -> None:
        count = 0
        async for item in client.scan(os.fsencode(prefix), consistency=named, timeout=timeout):
            if as_json:
                emit_one(Form.JSON, item_as_json(item))
            else:
                write_item(item)
            count += 1
            if count == limit:
                return

    ask(find_cluster(endpoints, directory, certificates), read)
    sys.stdout.flush()
