"""`replog wal`: create, inspect, verify, repair, rewrite and benchmark a write-ahead log.

Read-only commands take no lock, so they also work on a log that is being written; its last entries
may then appear torn. Exit codes: 0 success; 1 a problem with the log; 2 invalid usage or input.
"""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import asdict, replace
from itertools import chain
from typing import Final, Literal, get_args

import typer

from replog import wal
from replog.cli import values
from replog.cli.exit_codes import EXIT_FAILURE
from replog.cli.groups import Commands
from replog.cli.output import Form, FormOptions, Json, emit, emit_one, progress, say
from replog.cli.wal import bench as wal_bench
from replog.cli.wal import render as wal_render
from replog.cli.wal import report as wal_report
from replog.cli.wal import rewrite as wal_rewrite
from replog.cli.wal.entries import Batch, Walk
from replog.filesystem import OS_FILE_SYSTEM, join
from replog.storage.corruption import offline_repair
from replog.system.ownership import keeping_owner
from replog.wal.opening import lock_log
from replog.wal.options import SEQUENCE_MAX, ChecksumType, LengthEncoding, WalOptions
from replog.wal.recovery import inspect
from replog.wal.segment import segment_firsts, segment_name

_FS: Final = OS_FILE_SYSTEM

app = Commands(name="wal", help="Create, inspect, repair and benchmark write-ahead logs.")


Encoding = Literal["uint16", "uint32", "uint64", "uvarint"]
Checksum = Literal["crc32", "crc64"]
_ENCODING: Final = values.choice(get_args(Encoding))
_CHECKSUM: Final = values.choice(get_args(Checksum))
DIRECTORY = typer.Argument(..., help="The log's directory.", parser=values.path)
LIMIT = typer.Option(
    "64MiB",
    "--entry-limit",
    parser=values.size(),
    metavar="SIZE",
    help="Maximum entry size. A larger length field is treated as corruption.",
)


@app.command()
def init(
    directory: str = DIRECTORY,
    length_encoding: Encoding = typer.Option(
        "uint32", "--length-encoding", "-e", parser=_ENCODING, help="Encoding of entry lengths."
    ),
    checksum: Checksum = typer.Option("crc32", "--checksum", "-c", parser=_CHECKSUM, help="Checksum of each entry."),
    preallocate: int = typer.Option(
        "64MiB",
        "--preallocate",
        parser=values.size(),
        metavar="SIZE",
        help="Disk space to preallocate for the first segment; 0 for none.",
    ),
    first_sequence: int = typer.Option(
        0, "--first-sequence", min=0, max=SEQUENCE_MAX - 1, help="Sequence number of the first entry."
    ),
    output: FormOptions = FormOptions(),
) -> None:
    """Create an empty log and its directory."""
    options = WalOptions(
        length_encoding=LengthEncoding[length_encoding.upper()],
        checksum_type=ChecksumType[checksum.upper()],
        preallocate_bytes=preallocate,
        first_sequence=first_sequence,
    )
    with keeping_owner(directory):
        wal.create(directory, options)
    report = wal_report.describe(_FS, directory, options)
    if output.form is Form.TABLE:
        say(f"created an empty log in {directory}: {length_encoding}, {checksum}, first sequence {first_sequence}")
    else:
        emit_one(output.form, report.as_json())


@app.command(short_help="Show segments, settings, ranges and sizes.")
def describe(directory: str = DIRECTORY, limit: int = LIMIT, output: FormOptions = FormOptions()) -> None:
    """Show segments, settings, ranges and sizes. Reads only the headers and the last segment."""
    _finish(output, wal_report.describe(_FS, directory, WalOptions(entry_bytes_max=limit)))


@app.command()
def verify(directory: str = DIRECTORY, limit: int = LIMIT, output: FormOptions = FormOptions()) -> None:
    """Verify every entry and report the location of any corruption."""
    options = WalOptions(entry_bytes_max=limit)
    with progress("verifying", _size(directory)) as on_bytes:
        report = wal_report.verify(_FS, directory, options, on_bytes)
    _finish(output, report)


@app.command()
def dump(
    directory: str = DIRECTORY,
    data: bool = typer.Option(
        False, "--data", help="Include entry data: a preview in the table, base64 in JSON and YAML."
    ),
    first: int = typer.Option(0, "--from", min=0, help="First sequence number."),
    last: int | None = typer.Option(None, "--to", min=0, help="Last sequence number."),
    limit: int = LIMIT,
    output: FormOptions = FormOptions(),
) -> None:
    """List entries with their sequence, segment, offset and length."""
    walk = Walk(_FS, directory, limit)
    batches = walk.batches(first, last)
    if output.form is Form.TABLE:
        wal_render.print_batches(batches, with_data=data)
    else:
        emit(output.form, _entry_objects(batches, with_data=data))
    if not walk.is_whole:
        _explain(directory, walk.next_sequence, limit)
        raise typer.Exit(EXIT_FAILURE)


@app.command(short_help="Truncate a corrupt log, keeping what is removed.")
def repair(
    directory: str = DIRECTORY,
    yes: bool = typer.Option(False, "--yes", help="Apply the repair. Without it, only print the plan."),
    limit: int = LIMIT,
    output: FormOptions = FormOptions(),
) -> None:
    """Truncate a log at the first corruption. Removed data is saved in `broken-...` files."""
    options = WalOptions(entry_bytes_max=limit)
    if not wal.exists(directory):
        segment_firsts(_FS, directory)  # raises WalMissing, which says more than a failure to lock
    with keeping_owner(directory), ExitStack() as stack:
        stack.callback(lock_log(_FS, directory).release)
        with progress("reading", _size(directory)) as on_bytes:
            inspection = inspect.inspect(_FS, directory, options, on_bytes)
        plan = offline_repair.plan_repair(_FS, inspection)
        if yes and plan.steps:
            offline_repair.repair(_FS, plan, offline_repair.settings_of(inspection, options))
            plan = replace(plan, done=True)
            remaining = offline_repair.plan_repair(_FS, inspect.inspect(_FS, directory, options))
            assert not remaining.steps, "the repaired log does not verify"
    if output.form is Form.TABLE:
        wal_render.print_plan(plan)
    else:
        emit_one(output.form, plan.as_json())
    if plan.steps and not plan.done:
        raise typer.Exit(EXIT_FAILURE)


@app.command(short_help="Copy a log with different settings.")
def rewrite(
    source: str = typer.Argument(..., parser=values.path, help="The log to read; it is not changed."),
    target: str = typer.Argument(..., parser=values.path, help="The new log's directory; must not exist, or be empty."),
    length_encoding: Encoding | None = typer.Option(
        None, "--length-encoding", "-e", parser=_ENCODING, help="Encoding of entry lengths. Default: the source's."
    ),
    checksum: Checksum | None = typer.Option(
        None, "--checksum", "-c", parser=_CHECKSUM, help="Checksum of each entry. Default: the source's."
    ),
    segment_size: int = typer.Option(
        "64MiB",
        "--segment-size",
        "-s",
        parser=values.size(),
        metavar="SIZE",
        help="Start a new segment after the entry that reaches this size.",
    ),
    preallocate: int = typer.Option(
        "0", "--preallocate", parser=values.size(), metavar="SIZE", help="Disk space to preallocate for each segment."
    ),
    limit: int = LIMIT,
    output: FormOptions = FormOptions(),
) -> None:
    """Copy a log's entries to a new directory with different settings."""
    firsts = segment_firsts(_FS, source)
    described = wal_report.describe(_FS, source, WalOptions(entry_bytes_max=limit)).segments[-1]
    options = WalOptions(
        length_encoding=LengthEncoding[(length_encoding or described.length_encoding or "uint32").upper()],
        checksum_type=ChecksumType[(checksum or described.checksum or "crc32").upper()],
        segment_bytes_max=segment_size,
        preallocate_bytes=preallocate,
        entry_bytes_max=limit,
        first_sequence=firsts[0],
        prepare_next=False,
    )
    with keeping_owner(source), progress("rewriting", 2 * _size(source)) as on_bytes:
        result = wal_rewrite.rewrite(_FS, source, target, options, limit, on_bytes)
    if output.form is Form.TABLE:
        wal_render.print_rewritten(result)
    else:
        emit_one(output.form, asdict(result))


app.command(short_help="Benchmark the log against raw writes and syncs.")(wal_bench.bench)


def _finish(output: FormOptions, report: wal_report.LogReport) -> None:
    if output.form is Form.TABLE:
        wal_render.print_report(report)
    else:
        emit_one(output.form, report.as_json())
    if not report.is_intact:
        raise typer.Exit(EXIT_FAILURE)


def _entry_objects(batches: Iterator[Batch], *, with_data: bool) -> Iterator[Json]:
    for sequence, segment, offset, data in chain.from_iterable(batches):
        item = {"sequence": sequence, "segment": segment, "offset": offset, "length": len(data)}
        yield item | {"data_base64": b64encode(data).decode("ascii")} if with_data else item


def _explain(directory: str, reached: int, entry_limit: int) -> None:
    """Report on stderr why a dump ended before the end of the log."""
    report = wal_report.verify(_FS, directory, WalOptions(entry_bytes_max=entry_limit))
    for finding in report.findings:
        if finding.severity != "note":
            where = f"{finding.segment}: offset {finding.offset}, sequence {finding.sequence}"
            say(f"replog: {finding.severity}: {where}: {finding.detail}", stderr=True)
            return
    say(f"replog: {directory}: the log changed while it was read; entries up to {reached - 1} were dumped", stderr=True)


def _size(directory: str) -> int:
    return sum(_FS.size(join(directory, segment_name(first))) for first in segment_firsts(_FS, directory))
