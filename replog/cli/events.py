"""`replog events`: append to the event log, read it, follow it and manage it."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer
from msgspec.structs import asdict

from replog.cli import lines, values
from replog.cli.cluster.calls import ask
from replog.cli.exit_codes import NegativeAnswer
from replog.cli.groups import Commands
from replog.cli.options import Request
from replog.cli.output import Form, emit, format_size, print_result, say, write_data
from replog.errors import CommandFailed, QueryFailed, RecordsRemoved, WrongService
from replog.server.state_machine import EVENTS

if TYPE_CHECKING:
    from replog.blocking import EventLog
    from replog.events import LogInfo, Record

_ANSWER_SECONDS: Final = 30.0

app = Commands()
events = Commands(help="Append to, read and follow the event log (`replog up events`).")
app.add_typer(events, name="events")

Stream = Annotated[str | None, typer.Argument(help="Default: the whole log.", show_default=False)]
Start = Annotated[
    int | None, typer.Option("--start", min=0, help="Begin at this version of the stream, or position of the log.")
]
After = Annotated[str | None, typer.Option("--after", metavar="CURSOR", help="Begin after this cursor, from --json.")]
Since = Annotated[
    str | None,
    typer.Option("--since", metavar="TIME", help="Begin at a time, such as 2030-01-31T12:00Z or '15m ago'."),
]
Prefix = Annotated[str, typer.Option("--prefix", help="Print only the streams whose names begin with this.")]
ConsumerName = Annotated[str, typer.Argument(help="The consumer's name.")]
DataOnly = Annotated[bool, typer.Option("--data-only", help="Print only the data of each record.")]


@contextmanager
def _connected(request: Request) -> Iterator[EventLog]:
    from replog.blocking import EventLog, ReplogClient

    addresses, cluster_id, tls = request.find(EVENTS)
    with ReplogClient(addresses, cluster_id=cluster_id, timeout=request.timeout, tls=tls) as client:
        try:
            yield EventLog(client)
        except WrongService as error:
            raise NegativeAnswer(f"{error} (`replog up events` starts one)") from None
        except (CommandFailed, QueryFailed) as error:  # a state machine of the user that passed the check
            raise NegativeAnswer(
                f"the cluster does not host the event log; `replog up events` does ({error})"
            ) from None


@events.command()
def append(
    stream: Annotated[str, typer.Argument(help="The stream, which need not exist.")],
    data: Annotated[list[str] | None, typer.Argument(help="Records to append atomically.", show_default=False)] = None,
    expected_version: Annotated[
        int | None, typer.Option("--expected-version", min=0, help="Fail unless the stream is at this version.")
    ] = None,
    whole: Annotated[bool, typer.Option("--whole", help="Append all of standard input as one record.")] = False,
    id: Annotated[str | None, typer.Option("--id", help="Store nothing if the stream has had this id.")] = None,
    header: Annotated[
        list[str] | None, typer.Option("--header", metavar="NAME=VALUE", help="Add this header. Repeatable.")
    ] = None,
    request: Request = Request(),
) -> None:
    """Append records to a stream, and print their positions.

    Without DATA, each line of standard input is a record, and is appended as it arrives. The
    input must be UTF-8, except with --whole, which stores any bytes as they are.
    """
    from replog.events import NewRecord

    if id is not None and not whole and len(data or ()) != 1:
        raise typer.BadParameter("--id needs exactly one record: give one DATA, or --whole")
    if any("=" not in each for each in header or ()):
        raise typer.BadParameter("--header needs the form NAME=VALUE")
    headers = dict(each.split("=", 1) for each in header or ())
    if data and whole:
        raise typer.BadParameter("give either DATA or --whole")
    with _connected(request) as log:
        for batch in [list(map(os.fsencode, data))] if data else [[sys.stdin.buffer.read()]] if whole else _lines():
            expected = {} if expected_version is None else {stream: expected_version}
            positions = log.append_batch(
                [NewRecord(stream, each, id, headers) for each in batch], expected_versions=expected
            )
            if expected_version is not None:
                expected_version += len(batch)
            _print(request, (({"position": each}, [str(each).encode()]) for each in positions))


def _lines() -> Iterator[list[bytes]]:
    return lines.batches(sys.stdin.buffer)  # type: ignore[arg-type]


@events.command()
def read(
    stream: Stream = None,
    prefix: Prefix = "",
    start: Start = None,
    after: After = None,
    since: Since = None,
    backwards: Annotated[bool, typer.Option("--backwards", help="Print the newest record first.")] = False,
    limit: Annotated[int | None, typer.Option("--limit", "-n", min=0, help="Print at most this many records.")] = None,
    data_only: DataOnly = False,
    whole: Annotated[bool, typer.Option("--whole", help="As --data-only, but add no line breaks in a pipe.")] = False,
    request: Request = Request(),
) -> None:
    """Print records: position, time, stream, version and data, separated by tabs.

    Tabs and line breaks within a field are escaped. --json gives the exact data, and so does
    --whole in a pipe.
    """
    with _connected(request) as log:
        records = log.read(
            stream, prefix=prefix, start=start, after=after, since=_time(since), backwards=backwards, limit=limit
        )
        if whole and not (request.as_json or sys.stdout.isatty()):
            sys.stdout.buffer.writelines(each.data for each in records)
            sys.stdout.flush()
        else:
            _print(request, (_shown(each, data_only or whole) for each in records))


@events.command()
def tail(
    stream: Stream = None,
    prefix: Prefix = "",
    last: Annotated[int, typer.Option("--last", "-n", min=0, help="Begin with this many existing records.")] = 10,
    start: Start = None,
    after: After = None,
    since: Since = None,
    data_only: DataOnly = False,
    request: Request = Request(),
) -> None:
    """Print the last records, and then new ones as they arrive, until Ctrl-C."""
    with _connected(request) as log:
        newest = log.info().last_position if stream is None else log.version(stream)  # fails if no node answers
        if start is None and after is None and since is None:
            start = newest + 1
            with suppress(RecordsRemoved):  # the search has reached what retention is removing
                for record in log.read(stream, prefix=prefix, backwards=True, limit=last):
                    start = min(start, record.position if stream is None else record.version)
        for record in log.subscribe(stream, prefix=prefix, start=start, after=after, since=_time(since)):
            _print(request, [_shown(record, data_only)])


@events.command("list")
def list_streams(
    prefix: Annotated[str, typer.Argument(help="List only the streams that begin with this.")] = "",
    request: Request = Request(),
) -> None:
    """List the streams, each with its version."""
    with _connected(request) as log:
        rows = ({"stream": name, "version": version} for name, version in log.streams(prefix))
        _print(request, ((row, [str(each).encode() for each in row.values()]) for row in rows))


@events.command()
def delete(
    stream: Annotated[str, typer.Argument(help="The stream's exact name.")],
    before_version: Annotated[
        int | None, typer.Option("--before-version", min=0, help="Delete only the records before this version.")
    ] = None,
    request: Request = Request(),
) -> None:
    """Delete a stream, or truncate it. Its bytes stay on disk until `replog events erase`."""
    with _connected(request) as log:
        if not log.delete_stream(stream, before_version=before_version) and not log.version(stream):
            raise NegativeAnswer(f"there is no stream {stream!r}")
    what = "the stream" if before_version is None else f"the versions before {before_version} of"
    print_result(request.as_json, {"deleted": stream}, f"deleted {what} {stream}")


@events.command()
def erase(
    streams: Annotated[list[str] | None, typer.Argument(help="Delete these streams first.", show_default=False)] = None,
    request: Request = Request(timeout=3600.0),
) -> None:
    """Erase all deleted records from the files of every member, including the Raft log.

    It names the backups that still hold them. Exits with 1 if a member has not finished, as when it
    is down. Then repeat the command.
    """
    with _connected(replace(request, timeout=min(request.timeout, _ANSWER_SECONDS))) as log:
        found = log.info()  # fails early if no node answers
        for stream in (each for each in streams or () if not log.version(each)):
            if not found.max_expired_streams or found.first_position == 1:
                raise NegativeAnswer(f"there is no stream {stream!r}; nothing was deleted")
            say(f"warning: there is no stream {stream!r}; check its name, unless it expired long ago", stderr=True)
    report = ask(
        request, lambda calls: calls.at_leader(lambda admin: admin.erase_deleted(*streams or ()), repeatable=True)
    )
    print_result(request.as_json, {"done": report}, *report.splitlines())


@events.command()
def consumers(request: Request = Request()) -> None:
    """List the named consumers, each with its stream, progress, lag, backoff and dead letters."""
    from replog.events.json_form import time_text
    from replog.events.values import UNIX_EPOCH

    with _connected(request) as log:
        for each in log.consumers():
            state = "shared" if each.is_shared else "held" if each.is_held else "free"
            source = each.stream or (f"(prefix {each.prefix})" if each.prefix else "(whole log)")
            fields = each.name, source, f"committed {each.committed}", f"lag {each.lag}", state
            counts = {"expired": each.expired, "dead letters": each.dead_letters, "in backoff": each.in_backoff}
            setbacks = [f"{label} {count}" for label, count in counts.items() if count]
            if each.next_attempt_ms is not None:
                setbacks.append(f"next attempt {time_text(UNIX_EPOCH + timedelta(milliseconds=each.next_attempt_ms))}")
            _print(request, [(asdict(each), [field.encode() for field in (*fields, *setbacks)])])


@events.command("reset-consumer")
def reset_consumer(
    name: ConsumerName,
    start: Start = None,
    keep_commits: Annotated[
        bool, typer.Option("--keep-commits", help="Only pass what retention has removed, and repeat nothing.")
    ] = False,
    request: Request = Request(),
) -> None:
    """Rewind a named consumer to the oldest retained record, or move it to --start.

    A rewind delivers committed records again. To accept the loss of expired records, pass
    --keep-commits instead.
    """
    if keep_commits and start is not None:
        raise typer.BadParameter("give either --start or --keep-commits")
    with _connected(request) as log:
        if not log.reset_consumer(name, start=start, keep_commits=keep_commits):
            raise NegativeAnswer(f"there is no consumer {name!r}")
    done = f"the consumer {name} keeps its commits, and is past all expired records"
    print_result(request.as_json, {"reset": name}, done if keep_commits else f"reset the consumer {name}")


@events.command()
def backoff(name: ConsumerName, request: Request = Request()) -> None:
    """Print the records of a shared consumer that wait for their next attempt.

    Each line has the time of that attempt and the number of attempts so far, and then the record as
    `read` prints it.
    """
    from replog.events.json_form import time_text

    with _connected(request) as log:
        _check_consumer(log, name)
        for record, attempts, time in log.in_backoff(name):
            row, fields = _shown(record, data_only=False)
            row |= {"attempts": attempts, "next_attempt": time_text(time)}
            labels = f"next attempt {row['next_attempt']}", f"attempts {attempts}"
            _print(request, [(row, [*map(str.encode, labels), *fields])])


@events.command("retry-now")
def retry_now(name: ConsumerName, request: Request = Request()) -> None:
    """Give a shared consumer's records in backoff to its workers now.

    Each record uses up one of its remaining attempts, so fix the cause of the failures first.
    """
    with _connected(request) as log:
        _check_consumer(log, name)
        count = log.retry_now(name)
    print_result(request.as_json, {"retried": count}, f"records of {name} taken out of backoff: {count}")


@events.command()
def redeliver(name: ConsumerName, request: Request = Request()) -> None:
    """Give a shared consumer's dead letters back to its workers.

    No other consumer sees the records again. Each is redelivered once, so a repeat is safe.
    """
    with _connected(request) as log:
        _check_consumer(log, name)
        count = log.redeliver_dead_letters(name)
    print_result(request.as_json, {"redelivered": count}, f"dead letters redelivered to {name}: {count}")


@events.command("discard-dead-letters")
def discard_dead_letters(name: ConsumerName, request: Request = Request()) -> None:
    """Give up a shared consumer's dead letters for good. Their copies stay in the log."""
    with _connected(request) as log:
        _check_consumer(log, name)
        count = log.discard_dead_letters(name)
    print_result(request.as_json, {"discarded": count}, f"dead letters of {name} discarded: {count}")


def _check_consumer(log: EventLog, name: str) -> None:
    if all(each.name != name for each in log.consumers()):
        raise NegativeAnswer(f"there is no consumer {name!r}")


@events.command("delete-consumer")
def delete_consumer(name: ConsumerName, request: Request = Request()) -> None:
    """Forget a named consumer and its position."""
    with _connected(request) as log:
        if not log.delete_consumer(name):
            raise NegativeAnswer(f"there is no consumer {name!r}")
    print_result(request.as_json, {"deleted": name}, f"deleted the consumer {name}")


@events.command()
def info(request: Request = Request()) -> None:
    """Show the positions, the size and the retention of the log."""
    with _connected(request) as log:
        _print_info(request, log.info())


@events.command()
def retention(
    max_age: Annotated[
        str | None, typer.Option("--max-age", metavar="DURATION", help="Remove older records: 12h, 7d, or unlimited.")
    ] = None,
    max_size: Annotated[
        str | None,
        typer.Option("--max-size", metavar="SIZE", help="Remove the oldest records beyond it: 10GiB, or unlimited."),
    ] = None,
    max_expired_streams: Annotated[
        str | None,
        typer.Option(
            "--max-expired-streams",
            metavar="COUNT",
            help="Keep the versions of this many expired streams, or unlimited.",
        ),
    ] = None,
    request: Request = Request(),
) -> None:
    """Limit the log by age or size. A limit that is not given stays as it is."""
    limits: dict[str, Any] = {}
    for name, text, parse in (("max_age", max_age, values.duration(0.001)), ("max_bytes", max_size, values.size(1))):
        if text is not None and text.strip()[-1:].isdigit():  # `7` for seven days would remove almost everything
            raise typer.BadParameter(f"{text} needs a unit, as in 7d or 10GiB")
        if text is not None:
            limits[name] = None if text.strip().lower() == "unlimited" else parse(text)
    if max_expired_streams is not None:
        count = max_expired_streams.strip().lower().replace(",", "").replace("_", "")
        if count != "unlimited" and not count.isdecimal():
            raise typer.BadParameter("--max-expired-streams needs a number, or unlimited")
        limits["max_expired_streams"] = None if count == "unlimited" else int(count)
    with _connected(request) as log:
        if limits:
            log.set_retention(**limits)
        _print_info(request, log.info())


def _print_info(request: Request, found: LogInfo) -> None:
    count = found.last_position - found.first_position + 1
    print_result(
        request.as_json,
        asdict(found),
        f"records: {count:,} ({format_size(found.size_bytes)})",
        f"first position: {found.first_position}",
        f"last position: {found.last_position}",
        f"max age: {'unlimited' if found.max_age is None else f'{found.max_age:.15g} s'}",
        f"max size: {'unlimited' if found.max_bytes is None else format_size(found.max_bytes)}",
        f"max expired streams: {found.max_expired_streams or 'unlimited'}",
        f"size on disk, with the index: {format_size(found.disk_bytes) if found.disk_bytes else 'unknown'}",
    )


def _time(text: str | None) -> datetime | None:
    from replog.restore.times import parse_time

    return None if text is None else parse_time("--since", text)


def _shown(record: Record, data_only: bool) -> tuple[dict[str, Any], list[bytes]]:
    """A record for --json, and its fields for a line of text."""
    from replog.events.json_form import as_json

    row = as_json(record)
    fields = [] if data_only else [str(row[name]).encode() for name in ("position", "time", "stream", "version")]
    return row, [*fields, record.data]


def _print(request: Request, rows: Iterable[tuple[dict[str, Any], list[bytes]]]) -> None:
    if request.as_json:
        emit(Form.JSON, (row for row, _ in rows))
    else:
        for _, fields in rows:
            write_data(*(fields if len(fields) == 1 else map(_without_separators, fields)))
    sys.stdout.flush()


def _without_separators(field: bytes) -> bytes:
    """Backslashes stay as they are, so that a record of JSON remains valid."""
    return field.replace(b"\t", rb"\t").replace(b"\n", rb"\n").replace(b"\r", rb"\r")
