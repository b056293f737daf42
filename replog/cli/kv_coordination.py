"""`replog kv`: transactions, watches, compaction, leases and locks."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from contextlib import suppress
from typing import Annotated, Final

import typer

from replog.cli import values
from replog.cli.exit_codes import NegativeAnswer
from replog.cli.kv_common import TIMEOUT_SECONDS, ask, item_as_json, key_of, lease_of, write_item
from replog.cli.options import ClientCertificates, Directory, Endpoints, Timeout, find_cluster
from replog.cli.output import JSON_OPTION, Form, emit_one, say
from replog.errors import ConfigError
from replog.kv.client import KeyValueClient
from replog.kv.commands import (
    HISTORY_BYTES_MAX,
    Compare,
    Decided,
    Delete,
    Field,
    Found,
    Operation,
    Put,
    Range,
    Relation,
    end_of,
)
from replog.kv.lock import KeyValueLock
from replog.security.discovery import DIRECTORY_DEFAULT
from replog.system import platform

app = typer.Typer(rich_markup_mode=None)
lease_app = typer.Typer(
    name="lease", help="Grant, renew and revoke leases.", no_args_is_help=True, rich_markup_mode=None
)
app.add_typer(lease_app)
Lease = Annotated[
    int,
    typer.Argument(
        help="Lease ID. Prefix a hexadecimal ID from etcdctl with 0x.",
        parser=lease_of,
        metavar="LEASE",
        show_default=False,
    ),
]
Texts = list[str]
_NOTHING: Final[Texts] = []
_GRACE_SHARE: Final = 0.05
"""Delay before SIGKILL as a fraction of the TTL: half the time until a lost lock can be taken."""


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
    endpoints: Endpoints = None,
    directory: Directory = DIRECTORY_DEFAULT,
    certificates: ClientCertificates = None,
    timeout: Timeout = TIMEOUT_SECONDS,
    as_json: bool = JSON_OPTION,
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
    answer = ask(
        find_cluster(endpoints, directory, certificates),
        lambda client: client.transaction(compare, success, failure, timeout=timeout),
    )
    decided = answer.result
    assert isinstance(decided, Decided)
    found = [item for result in decided.results if isinstance(result, Found) for item in result.items]
    if as_json:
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
    endpoints: Endpoints = None,
    directory: Directory = DIRECTORY_DEFAULT,
    certificates: ClientCertificates = None,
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

    ask(find_cluster(endpoints, directory, certificates), follow)


@app.command()
def compact(
    revision: Annotated[int, typer.Argument(min=1, help="The oldest revision to keep.", show_default=False)],
    endpoints: Endpoints = None,
    directory: Directory = DIRECTORY_DEFAULT,
    certificates: ClientCertificates = None,
    timeout: Timeout = TIMEOUT_SECONDS,
    as_json: bool = JSON_OPTION,
) -> None:
    """Discard the history before REVISION."""
    ask(
        find_cluster(endpoints, directory, certificates),
        lambda client: client.compact(revision, timeout=timeout),
    )
    if as_json:
        emit_one(Form.JSON, {"revision": revision})


@app.command(short_help="Configure automatic compaction.")
def keep(
    revisions: Annotated[
        int, typer.Argument(min=0, help="Maximum number of revisions; 0: no limit.", show_default=False)
    ],
    size_bytes: Annotated[
        int,
        typer.Option(
            "--bytes", parser=values.size(), metavar="SIZE", help="Maximum size of the history, as 64MiB; 0: no limit."
        ),
    ] = HISTORY_BYTES_MAX,
    endpoints: Endpoints = None,
    directory: Directory = DIRECTORY_DEFAULT,
    certificates: ClientCertificates = None,
    timeout: Timeout = TIMEOUT_SECONDS,
    as_json: bool = JSON_OPTION,
) -> None:
    """Set both limits for automatic compaction, for the whole cluster.

    When either limit is reached, the store discards the older half of its history.
    """
    ask(
        find_cluster(endpoints, directory, certificates),
        lambda client: client.keep_history(revisions=revisions, size_bytes=size_bytes, timeout=timeout),
    )
    if as_json:
        emit_one(Form.JSON, {"revisions": revisions, "bytes": size_bytes})


@app.command(
    short_help="Run a program while holding the lock NAME.",
    context_settings={"allow_extra_args": True, "allow_interspersed_args": False},
)
def lock(
    context: typer.Context,
    name: Annotated[str, typer.Argument(help="Name of the lock.", show_default=False)],
    ttl: Annotated[
        int,
        typer.Option(
            "--ttl",
            parser=values.whole_seconds(1),
            metavar="DURATION",
            help="Time after which a crashed holder loses the lock: 10, 30s, 2m.",
        ),
    ] = 10,
    endpoints: Endpoints = None,
    directory: Directory = DIRECTORY_DEFAULT,
    certificates: ClientCertificates = None,
) -> None:
    """Acquire the lock NAME, run the program that follows, and release the lock.

    Options must precede NAME. The program gets a fencing token in REPLOG_LOCK_TOKEN, which
    increases with each holder. If the lock is lost, the program receives SIGTERM, then SIGKILL
    after 5% of --ttl. SIGTERM and SIGHUP are forwarded to it. Exits with the program's exit code.
    """
    command = context.args[1:] if context.args[:1] == ["--"] else context.args
    if not command:
        raise ConfigError("lock", "no program", "NAME and a program with its arguments")
    if context.args[0] != "--" and command[0].startswith("-"):
        raise ConfigError("lock", command[0], "a program after NAME; options must precede NAME")

    async def run(client: KeyValueClient) -> int:
        async with KeyValueLock(client, os.fsencode(name), ttl=ttl) as held:
            return await _run_program(command, held)

    code = ask(find_cluster(endpoints, directory, certificates), run)
    raise typer.Exit(code if code >= 0 else 128 - code)  # 128 + signal number, as in shells


async def _run_program(command: Texts, held: KeyValueLock) -> int:
    """Run `command` and return its exit code. The process is reaped even on cancellation."""
    process: asyncio.subprocess.Process | None = None
    loop = asyncio.get_running_loop()

    def send(number: int) -> None:
        if process is None:  # it is being started
            loop.call_soon(send, number)
        elif process.returncode is None:
            with suppress(ProcessLookupError):
                process.send_signal(number)

    # A signal that is ignored, as under nohup, stays ignored.
    ignored = {number.name for number in signal.Signals if signal.getsignal(number) == signal.SIG_IGN}
    platform.on_signals(loop, tuple(name for name in ("SIGTERM", "SIGHUP") if name not in ignored), send)
    process = await asyncio.create_subprocess_exec(*command, env={**os.environ, "REPLOG_LOCK_TOKEN": str(held.token)})
    try:
        return await process.wait()
    except asyncio.CancelledError:
        send(signal.SIGTERM)
        # After Ctrl-C there is no deadline, but losing the lock cancels this wait too.
        with suppress(TimeoutError):
            await asyncio.wait_for(process.wait(), held.ttl * _GRACE_SHARE if held.is_lost else None)
        raise
    finally:
        send(platform.KILL)
        await process.wait()


# -- leases --------------------------------------------------------------------------------------


@lease_app.command()
def grant(
    ttl: Annotated[
        int,
        typer.Argument(parser=values.whole_seconds(1), help="Time to live: 60, 5m.", show_default=False),
    ],
    endpoints: Endpoints = None,
    directory: Directory = DIRECTORY_DEFAULT,
    certificates: ClientCertificates = None,
    timeout: Timeout = TIMEOUT_SECONDS,
    as_json: bool = JSON_OPTION,
) -> None:
    """Grant a lease and print its ID."""
    lease = ask(find_cluster(endpoints, directory, certificates), lambda client: client.grant(ttl, timeout=timeout))
    if as_json:
        emit_one(Form.JSON, {"lease": lease})
    else:
        say(lease)


@lease_app.command()
def renew(
    lease: Lease,
    endpoints: Endpoints = None,
    directory: Directory = DIRECTORY_DEFAULT,
    certificates: ClientCertificates = None,
    timeout: Timeout = TIMEOUT_SECONDS,
    as_json: bool = JSON_OPTION,
) -> None:
    """Reset a lease's TTL. Exits with 1 if the lease has expired."""
    if not ask(find_cluster(endpoints, directory, certificates), lambda client: client.renew(lease, timeout=timeout)):
        raise NegativeAnswer(f"lease {lease} has expired or does not exist")
    if as_json:
        emit_one(Form.JSON, {"lease": lease})


@lease_app.command()
def revoke(
    lease: Lease,
    endpoints: Endpoints = None,
    directory: Directory = DIRECTORY_DEFAULT,
    certificates: ClientCertificates = None,
    timeout: Timeout = TIMEOUT_SECONDS,
    as_json: bool = JSON_OPTION,
) -> None:
    """Revoke a lease and delete its keys."""
    ask(find_cluster(endpoints, directory, certificates), lambda client: client.revoke(lease, timeout=timeout))
    if as_json:
        emit_one(Form.JSON, {"lease": lease})
