"""`replog kv`: keys, transactions, watches, compaction, locks and leases."""

from __future__ import annotations

import asyncio
import base64
import os
import re
import sys
from collections.abc import Awaitable, Callable
from typing import Annotated, Final, TypeVar, cast, get_args

import typer

from replog.cli import values
from replog.cli.exit_codes import NegativeAnswer
from replog.cli.groups import Commands
from replog.cli.locked_program import run_while_held
from replog.cli.options import (
    ClusterOptions,
    Request,
)
from replog.cli.output import JSON_OPTION, Form, Json, emit_one, print_result, say, write_data
from replog.client.client import ReplogClient
from replog.client.requests import Consistency
from replog.errors import CommandFailed, ConfigError
from replog.kv.client import KeyValueClient
from replog.kv.commands import (
    HISTORY_BYTES_MAX,
    Compare,
    Decided,
    Delete,
    Field,
    Found,
    Item,
    Operation,
    Put,
    Range,
    Relation,
    check_key,
    end_of,
)
from replog.kv.errors import RevisionCompacted
from replog.kv.lock import KeyValueLock
from replog.server.state_machine import KEY_VALUE
from replog.validation import parsing

_T = TypeVar("_T")

app = Commands(name="kv", help="Use the key-value store: keys, transactions, watches, leases, locks.")

ConsistencyName = Annotated[str, typer.Option("--consistency", help="Read consistency: linearizable, lease or stale.")]
Key = Annotated[str, typer.Argument(help="The key: 1 to 65535 bytes.")]
Value = Annotated[str, typer.Argument(help="The value; '-' reads it from standard input.")]


lease_app = Commands(name="lease", help="Grant, renew and revoke leases.")
app.add_typer(lease_app)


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


Lease = Annotated[
    int,
    typer.Argument(help="Lease ID. Prefix a hexadecimal ID from etcdctl with 0x.", parser=lease_of, metavar="LEASE"),
]
Texts = list[str]
_NOTHING: Final[Texts] = []


@app.command(short_help="Set KEY to VALUE and print the new revision.")
def put(
    key: Key,
    value: Value,
    lease: Annotated[
        int, typer.Option("--lease", help="Attach the key to this lease.", parser=lease_of, metavar="LEASE")
    ] = 0,
    request: Request = Request(),
) -> None:
    """Set KEY to VALUE, and print the new revision once the write is durable on a majority."""
    key_bytes, value_bytes = key_of(key), value_of(value)
    revision = ask(request, lambda client: client.put(key_bytes, value_bytes, lease=lease, timeout=request.timeout))
    print_result(request.as_json, {"revision": revision}, f"revision {revision}")


@app.command()
def get(key: Key, consistency: ConsistencyName = "linearizable", request: Request = Request()) -> None:
    """Print the value of KEY. Exits with 1 if it does not exist."""
    key_bytes, named = key_of(key), consistency_of(consistency)
    item = ask(request, lambda client: client.get(key_bytes, consistency=named, timeout=request.timeout))
    if item is None:
        raise NegativeAnswer(f"{key}: no such key")
    if request.as_json:
        emit_one(Form.JSON, item_as_json(item))
    else:
        write_data(item.value)
        sys.stdout.flush()


@app.command()
def delete(key: Key, request: Request = Request()) -> None:
    """Delete KEY and print the new revision. Exits with 1 if the key does not exist."""
    key_bytes = key_of(key)
    revision = ask(request, lambda client: client.delete(key_bytes, timeout=request.timeout))
    if request.as_json:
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
    request: Request = Request(),
) -> None:
    """Compare-and-set: set KEY to VALUE if a condition holds.

    Give exactly one of --absent, --revision and --expect. Exits with 1 if the comparison fails.
    """
    if absent + (revision is not None) + (expect is not None) != 1:
        raise ConfigError("cas", "none or several expectations", "exactly one of --absent, --revision, --expect")
    expected = os.fsencode(expect) if expect is not None else revision
    key_bytes, value_bytes = key_of(key), value_of(value)
    result = ask(
        request, lambda client: client.compare_and_set(key_bytes, value_bytes, expected, timeout=request.timeout)
    )
    if request.as_json:
        emit_one(Form.JSON, {"swapped": result.swapped, "revision": result.revision})
    elif result.swapped:
        say(f"revision {result.revision}")
    if not result.swapped:
        found = f"has revision {result.revision}" if result.revision else "is absent"
        raise NegativeAnswer(f"{key}: not swapped, it {found}")


@app.command(short_help="List the keys with a prefix.")
def scan(
    prefix: Annotated[str, typer.Argument(help="Key prefix. Default: all keys.")] = "",
    limit: Annotated[int | None, typer.Option("--limit", min=1, help="Print at most this many keys.")] = None,
    consistency: ConsistencyName = "linearizable",
    request: Request = Request(),
) -> None:
    """List the keys that start with PREFIX, in byte order.

    Each line has the key, revision and value, separated by tabs, or one object with --json.
    """
    named = consistency_of(consistency)

    async def read(client: KeyValueClient) -> None:
        count = 0
        async for item in client.scan(os.fsencode(prefix), consistency=named, timeout=request.timeout):
            if count == limit:
                say(f"more keys follow; --limit has ended the list after {limit}", stderr=True)
                return
            if request.as_json:
                emit_one(Form.JSON, item_as_json(item))
            else:
                write_item(item)
            count += 1

    ask(request, read)
    sys.stdout.flush()


def _pair(option: str, text: str) -> tuple[bytes, bytes]:
    key, equals, value = text.partition("=")
    if not equals:
        raise ConfigError(option, text, "KEY=VALUE")
    return key_of(key), os.fsencode(value)


def _operations(puts: Texts, deletes: Texts, gets: Texts, put_option: str) -> list[Operation]:
    return [
        *(Put(*_pair(put_option, text)) for text in puts),
        *(Delete(key_of(text)) for text in deletes),
        *(Range(key=key_of(text)) for text in gets),
    ]


@app.command(short_help="Run a conditional transaction.")
def txn(
    expect: Annotated[
        Texts, typer.Option("--if", metavar="KEY=VALUE", help="Require that the key has this value.")
    ] = _NOTHING,
    absent: Annotated[
        Texts, typer.Option("--if-absent", metavar="KEY", help="Require that the key does not exist.")
    ] = _NOTHING,
    puts: Annotated[Texts, typer.Option("--put", metavar="KEY=VALUE", help="Pair to set on success.")] = _NOTHING,
    deletes: Annotated[Texts, typer.Option("--delete", metavar="KEY", help="Key to delete on success.")] = _NOTHING,
    gets: Annotated[Texts, typer.Option("--get", metavar="KEY", help="Key to read on success.")] = _NOTHING,
    else_puts: Annotated[
        Texts, typer.Option("--else-put", metavar="KEY=VALUE", help="Pair to set on failure.")
    ] = _NOTHING,
    else_deletes: Annotated[
        Texts, typer.Option("--else-delete", metavar="KEY", help="Key to delete on failure.")
    ] = _NOTHING,
    else_gets: Annotated[Texts, typer.Option("--else-get", metavar="KEY", help="Key to read on failure.")] = _NOTHING,
    request: Request = Request(),
) -> None:
    """Atomically run --put, --delete and --get if every --if and --if-absent condition holds.

    Otherwise run --else-put, --else-delete and --else-get, and exit with 1. Conditions and
    operations are repeatable. Keys that are read are printed in the format of `scan`.
    """
    compare = [
        *(Compare(key, Relation.EQUAL, Field.VALUE, value) for key, value in (_pair("--if", text) for text in expect)),
        *(Compare(key_of(text), Relation.EQUAL, Field.CREATED, 0) for text in absent),
    ]
    success = _operations(puts, deletes, gets, "--put")
    failure = _operations(else_puts, else_deletes, else_gets, "--else-put")
    answer = ask(request, lambda client: client.transaction(compare, success, failure, timeout=request.timeout))
    decided = answer.result
    assert isinstance(decided, Decided)
    found = [item for result in decided.results if isinstance(result, Found) for item in result.items]
    if request.as_json:
        items = [item_as_json(item) for item in found]
        emit_one(Form.JSON, {"succeeded": decided.succeeded, "revision": answer.revision, "items": items})
    else:
        for item in found:
            write_item(item)
        sys.stdout.flush()
    if not decided.succeeded:
        raise NegativeAnswer("transaction conditions not met")


@app.command(short_help="Stream changes to the keys with a prefix.")
def watch(
    prefix: Annotated[str, typer.Argument(help="Key prefix. Default: all keys.")] = "",
    since: Annotated[int, typer.Option("--since", min=0, help="Start at this revision; 0: only new changes.")] = 0,
    count: Annotated[int, typer.Option("--count", min=0, help="Exit after this many events; 0: no limit.")] = 0,
    cluster: ClusterOptions = ClusterOptions(),
    as_json: bool = JSON_OPTION,
) -> None:
    """Stream changes to the keys that start with PREFIX, until interrupted.

    Each line has `put` or `delete`, the key, the revision and the value, separated by tabs, or one
    object with --json.
    """

    async def follow(client: KeyValueClient) -> None:
        seen = 0
        begin = os.fsencode(prefix)
        async for item in client.watch(begin or b"\0", end_of(begin), since=since):
            change = "put" if item.version else "delete"
            if as_json:
                emit_one(Form.JSON, {"change": change, **item_as_json(item)})
            else:
                write_item(item, change.encode())
                sys.stdout.flush()
            seen += 1
            if seen == count:
                return

    ask(cluster, follow)


@app.command()
def compact(
    revision: Annotated[
        int | None, typer.Argument(min=1, help="The oldest revision to keep. Default: the current one.")
    ] = None,
    request: Request = Request(),
) -> None:
    """Discard the history before REVISION."""

    async def run(client: KeyValueClient) -> int:
        oldest = revision or (await client.range(Range(key=b"\0"), timeout=request.timeout)).revision
        try:
            await client.compact(oldest, timeout=request.timeout)
        except CommandFailed as failure:
            if revision or failure.kind != RevisionCompacted.__name__:
                raise
        return oldest

    print_result(request.as_json, {"revision": ask(request, run)})


@app.command(short_help="Configure automatic compaction.")
def keep(
    revisions: Annotated[int, typer.Argument(min=0, help="Maximum number of revisions; 0: no limit.")],
    size_bytes: Annotated[
        int,
        typer.Option(
            "--bytes", parser=values.size(), metavar="SIZE", help="Maximum size of the history, as 64MiB; 0: no limit."
        ),
    ] = HISTORY_BYTES_MAX,
    request: Request = Request(),
) -> None:
    """Set both limits for automatic compaction, for the whole cluster.

    When either limit is reached, the store discards the older half of its history.
    """
    ask(
        request, lambda client: client.keep_history(revisions=revisions, size_bytes=size_bytes, timeout=request.timeout)
    )
    print_result(request.as_json, {"revisions": revisions, "bytes": size_bytes})


@app.command(
    short_help="Run a program while holding the lock NAME.",
    context_settings={"allow_extra_args": True, "allow_interspersed_args": False},
)
def lock(
    context: typer.Context,
    name: Annotated[str, typer.Argument(help="Name of the lock.")],
    ttl: Annotated[
        int,
        typer.Option(
            "--ttl",
            parser=values.whole_seconds(1),
            metavar="DURATION",
            help="Time after which a crashed holder loses the lock: 10, 30s, 2m.",
        ),
    ] = 10,
    cluster: ClusterOptions = ClusterOptions(),
) -> None:
    """Acquire the lock NAME, run the program that follows, and release the lock.

    Options must precede NAME. The program gets a fencing token in REPLOG_LOCK_TOKEN, which
    increases with each holder. If the lock is lost or this command is killed, the program and its
    children receive SIGTERM, then SIGKILL after 5% of --ttl. SIGTERM and SIGHUP are forwarded to
    the program. Exits with the program's exit code.
    """
    command = context.args[1:] if context.args[:1] == ["--"] else context.args
    if not command:
        raise ConfigError("lock", "no program", "NAME and a program with its arguments")
    if context.args[0] != "--" and command[0].startswith("-"):
        raise ConfigError("lock", command[0], "a program after NAME; options must precede NAME")

    async def run(client: KeyValueClient) -> int:
        async with KeyValueLock(client, os.fsencode(name), ttl=ttl) as held:
            return await run_while_held(command, held)

    code = ask(cluster, run)
    raise typer.Exit(code if code >= 0 else 128 - code)  # 128 + signal number, as in shells


# -- leases --------------------------------------------------------------------------------------


@lease_app.command()
def grant(
    ttl: Annotated[int, typer.Argument(parser=values.whole_seconds(1), help="Time to live: 60, 5m.")],
    request: Request = Request(),
) -> None:
    """Grant a lease and print its ID."""
    lease = ask(request, lambda client: client.grant(ttl, timeout=request.timeout))
    print_result(request.as_json, {"lease": lease}, lease)


@lease_app.command()
def renew(lease: Lease, request: Request = Request()) -> None:
    """Reset a lease's TTL. Exits with 1 if the lease has expired."""
    if not ask(request, lambda client: client.renew(lease, timeout=request.timeout)):
        raise NegativeAnswer(f"lease {lease} has expired or does not exist")
    print_result(request.as_json, {"lease": lease})


@lease_app.command()
def revoke(lease: Lease, request: Request = Request()) -> None:
    """Revoke a lease and delete its keys."""
    ask(request, lambda client: client.revoke(lease, timeout=request.timeout))
    print_result(request.as_json, {"lease": lease})


# -- arguments and output -------------------------------------------------------------------------


def ask(cluster: ClusterOptions, request: Callable[[KeyValueClient], Awaitable[_T]]) -> _T:
    """Connect to the cluster, run `request` with the client and return its result."""
    where = cluster.find(KEY_VALUE)

    async def run() -> _T:
        async with KeyValueClient(ReplogClient(where.addresses, cluster_id=where.cluster_id, tls=where.tls)) as client:
            return await request(client)

    return asyncio.run(run())


def key_of(text: str) -> bytes:
    return check_key(os.fsencode(text))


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
