"""`replog kv`: the key-value store, which nodes serve by default."""

from __future__ import annotations

import os
import sys
from typing import Annotated

import typer

from replog.cli import kv_together
from replog.cli.exit_codes import NegativeAnswer
from replog.cli.kv_asking import SECONDS, ask, consistency_of, for_programs, key_of, lease_of, value_of, write_item
from replog.cli.options import ClientCertificates, Directory, Endpoints, Timeout, find_cluster
from replog.cli.output import JSON_OPTION, Form, emit_one, say, write_data
from replog.errors import ConfigError
from replog.kv.client import KeyValueClient
from replog.security.finding import DIRECTORY_DEFAULT

app = typer.Typer(
    name="kv",
    help="The key-value store: keys, transactions, watches, leases, locks.",
    no_args_is_help=True,
    rich_markup_mode=None,
)

ConsistencyName = Annotated[str, typer.Option("--consistency", help="linearizable, lease or stale.")]
Key = Annotated[str, typer.Argument(help="The key: 1 to 65535 bytes.", show_default=False)]
Value = Annotated[str, typer.Argument(help="The value; '-' reads it from standard input.", show_default=False)]


def register(root: typer.Typer) -> None:
    """Add `kv` to the command line."""
    app.add_typer(kv_together.app)
    root.add_typer(app)


# -- the commands --------------------------------------------------------------------------------


@app.command(short_help="Set KEY to VALUE; prints the new revision.")
def put(
    key: Key,
    value: Value,
    lease: Annotated[
        int, typer.Option("--lease", help="The key ends with this lease.", parser=lease_of, metavar="LEASE")
    ] = 0,
    endpoints: Endpoints = None,
    directory: Directory = DIRECTORY_DEFAULT,
    certificates: ClientCertificates = None,
    timeout: Timeout = SECONDS,
    as_json: bool = JSON_OPTION,
) -> None:
    """Set KEY to VALUE; prints the new revision once a majority holds it on disk."""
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
    timeout: Timeout = SECONDS,
    as_json: bool = JSON_OPTION,
) -> None:
    """Print the value of KEY. Exit code 1 when it is absent."""
    key_bytes, named = key_of(key), consistency_of(consistency)
    item = ask(
        find_cluster(endpoints, directory, certificates),
        lambda client: client.get(key_bytes, consistency=named, timeout=timeout),
    )
    if item is None:
        raise NegativeAnswer(f"{key}: no such key")
    if as_json:
        emit_one(Form.JSON, for_programs(item))
    else:
        write_data(item.value)
        sys.stdout.flush()


@app.command()
def delete(
    key: Key,
    endpoints: Endpoints = None,
    directory: Directory = DIRECTORY_DEFAULT,
    certificates: ClientCertificates = None,
    timeout: Timeout = SECONDS,
    as_json: bool = JSON_OPTION,
) -> None:
    """Remove KEY; prints the new revision. Exit code 1 when there was no such key."""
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


@app.command(short_help="Set KEY to VALUE if it is as expected.")
def cas(
    key: Key,
    value: Value,
    absent: Annotated[bool, typer.Option("--absent", help="Expect that the key is absent.")] = False,
    revision: Annotated[int | None, typer.Option("--revision", min=1, help="Expect this revision.")] = None,
    expect: Annotated[str | None, typer.Option("--expect", help="Expect this value.")] = None,
    endpoints: Endpoints = None,
    directory: Directory = DIRECTORY_DEFAULT,
    certificates: ClientCertificates = None,
    timeout: Timeout = SECONDS,
    as_json: bool = JSON_OPTION,
) -> None:
    """Set KEY to VALUE if it is as expected (exactly one of --absent, --revision, --expect).

    Exit code 1 when it is not.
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


@app.command(short_help="Print keys, revisions and values, by prefix.")
def scan(
    prefix: Annotated[str, typer.Argument(help="Keys that begin with this; empty: all.")] = "",
    limit: Annotated[int, typer.Option("--limit", min=1, help="At most so many keys.")] = 1000,
    endpoints: Endpoints = None,
    directory: Directory = DIRECTORY_DEFAULT,
    certificates: ClientCertificates = None,
    consistency: ConsistencyName = "linearizable",
    timeout: Timeout = SECONDS,
    as_json: bool = JSON_OPTION,
) -> None:
    """Print keys, revisions and values, in the order of the keys' bytes.

    They are separated by tabs. With --json it is one object a line.
    """
    named = consistency_of(consistency)

    async def read(client: KeyValueClient) -> None:
        count = 0
        async for item in client.scan(os.fsencode(prefix), consistency=named, timeout=timeout):
            if as_json:
                emit_one(Form.JSON, for_programs(item))
            else:
                write_item(item)
            count += 1
            if count == limit:
                return

    ask(find_cluster(endpoints, directory, certificates), read)
    sys.stdout.flush()
