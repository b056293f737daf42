"""`replog sql`: statements, scripts, a shell, import and export for the SQL service."""

from __future__ import annotations

import io
import math
import os
import sqlite3
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, suppress
from functools import partial
from itertools import chain, islice
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final, cast

import typer

from replog.cli import values
from replog.cli.exit_codes import NegativeAnswer
from replog.cli.groups import Commands
from replog.cli.options import ClusterOptions, Timeout
from replog.cli.output import JSON_OPTION, Form, emit, say, write_data
from replog.errors import ConfigError
from replog.server.state_machine import SQL
from replog.text.escaping import escape

if TYPE_CHECKING:
    from replog.sqlite.dbapi import Connection

_Rows = Iterator[Sequence[object]]
_Printer = Callable[[list[str], _Rows], None]
_OBJECTS: Final = "FROM sqlite_master WHERE name NOT GLOB 'sqlite_*' AND name NOT GLOB '_replog_*'"
_LARGE_IMPORT_BYTES: Final = 16 << 20
_LARGE_IMPORT: Final = (
    "This import can take minutes, and other requests wait while it commits. "
    "If you stop this command, it may still commit as a whole."
)
_SHORTCUTS: Final = {
    ".tables": f"SELECT name {_OBJECTS} AND type IN ('table', 'view') ORDER BY name",
    ".schema": f"SELECT sql || ';' {_OBJECTS}",
}
_SHELL_HELP: Final = "End each statement with a semicolon. Other commands: .tables, .schema, .quit"
_CSV_SYNTAX: Final = frozenset(',"\r\n')
_FORMULA_STARTS: Final = ("=", "+", "-", "@", "\t", "\r")
_MEASURED_ROWS: Final = 1000
_COLUMN_WIDTH_MAX: Final = 60
"""Longer values are printed in full, but do not widen their column."""


app = Commands()


@app.command(short_help="Run SQL on the SQL service, or import or export a database.")
def sql(
    statements: Annotated[str | None, typer.Argument(help="SQL, separated by semicolons.", show_default=False)] = None,
    script: Annotated[
        str | None, typer.Option("--file", "-f", parser=values.path, help="Run the statements in this file.")
    ] = None,
    source: Annotated[
        str | None, typer.Option("--import", parser=values.path, help="Atomically add this SQLite database or dump.")
    ] = None,
    target: Annotated[
        str | None, typer.Option("--export", parser=values.path, help="Write the database to this new SQLite file.")
    ] = None,
    activity: Annotated[
        bool, typer.Option("--activity", help="List the running statements, and who holds or awaits the write lock.")
    ] = False,
    kill: Annotated[
        str | None, typer.Option("--kill", metavar="ID", help="End a statement or transaction that --activity lists.")
    ] = None,
    statement_timeout: Annotated[
        float,
        typer.Option(
            "--statement-timeout",
            min=0,
            metavar="SECONDS",
            help="Interrupt a statement that takes longer; 0 sets no limit.",
        ),
    ] = 0,
    as_csv: Annotated[bool, typer.Option("--csv", help="Print CSV with a header.")] = False,
    null: Annotated[
        str | None, typer.Option("--null", help="In CSV, print this for NULL instead of nothing. Equal text is quoted.")
    ] = None,
    escape_formulas: Annotated[
        bool, typer.Option("--escape-formulas", help="In CSV, put ' before text that a spreadsheet would evaluate.")
    ] = False,
    as_json: bool = JSON_OPTION,
    cluster: ClusterOptions = ClusterOptions(),
    timeout: Timeout = 30.0,
) -> None:
    """Run SQL on a cluster that hosts the SQL service (`replog up sql`).

    Without STATEMENTS or a file it reads standard input, or opens a shell on a terminal. Outside of
    BEGIN, each statement commits by itself. A script stops at its first error.
    """
    from replog.cli import sql_activity
    from replog.sqlite import dbapi, script_text, transfer

    if sum(each is not None for each in (statements, script, source, target)) > 1:
        raise typer.BadParameter("give only one of STATEMENTS, --file, --import and --export")
    if activity + sum(each is not None for each in (statements, script, source, target, kill)) > 1:
        raise typer.BadParameter("--activity and --kill cannot be combined with each other, or with SQL or a file")
    if as_csv and as_json:
        raise typer.BadParameter("--csv and --json are mutually exclusive")
    if (null is not None or escape_formulas) and not as_csv:
        raise typer.BadParameter("--null and --escape-formulas need --csv")
    if null and not _CSV_SYNTAX.isdisjoint(null):
        raise ConfigError("--null", null, "text without a comma, a quote or a line break")
    if target is not None and (os.path.lexists(target) or not Path(target).parent.is_dir()):
        raise ConfigError("--export", target, "a new file in an existing directory")
    print_csv = partial(_print_csv, null=null or "", escape_formulas=escape_formulas)
    printer: _Printer = print_csv if as_csv else _print_json if as_json else _print_table
    addresses, cluster_id, tls = cluster.find(SQL)
    try:
        connection = dbapi.connect(addresses, timeout=timeout, isolation_level=None, cluster_id=cluster_id, tls=tls)
        with closing(connection):
            connection.statement_timeout = statement_timeout
            if activity:
                printer([*sql_activity.COLUMNS], iter(sql_activity.list_all(connection, cluster_id, tls)))
            elif kill is not None:
                sql_activity.kill(connection, cluster_id, tls, kill)
            elif source is not None:
                if Path(source).stat().st_size > _LARGE_IMPORT_BYTES:
                    say(_LARGE_IMPORT, stderr=True)
                say(f"imported {transfer.import_file(connection, Path(source)):,} rows from {source}")
            elif target is not None:
                transfer.export_file(connection, Path(target))
                say(f"exported the database to {target}")
            elif statements is not None:
                _run(connection, io.StringIO(statements, newline=""), printer)
            elif script is None and sys.stdin.isatty():
                _shell(connection, printer)
            else:
                with sys.stdin.buffer if script is None or script == "-" else open(script, "rb") as file:
                    _run(connection, script_text.lines_of(cast("io.BufferedReader", file)), printer)
            if connection.in_transaction:
                raise NegativeAnswer("the last transaction has no COMMIT, and was rolled back")
    except (sqlite3.Error, UnicodeError) as error:
        cause = f"the input is not SQL in UTF-8 ({error})" if isinstance(error, UnicodeError) else str(error)
        is_refused = source is not None and not isinstance(error, dbapi.CommitUnknown)
        raise NegativeAnswer(f"cannot import {source}: {cause}; nothing was changed" if is_refused else cause) from None


def _run(connection: Connection, lines: Iterable[str], printer: _Printer) -> None:
    from replog.sqlite.dbapi.script import Script
    from replog.sqlite.script_text import statements_in

    def execute(statement: str) -> None:
        cursor = connection.execute(statement)
        if cursor.description:
            printer([column[0] for column in cursor.description], cursor)
            sys.stdout.flush()

    try:
        Script(connection, execute).run(statements_in(lines))
    except sqlite3.Error as error:
        raise type(error)(", ".join([str(error), *getattr(error, "__notes__", ())])) from None


def _shell(connection: Connection, printer: _Printer) -> None:
    with suppress(ImportError):
        import readline  # noqa: F401 - gives `input` editing and a history
    say(_SHELL_HELP)
    pending = ""
    while True:
        try:
            pending += input("...> " if pending else "sql*> " if connection.in_transaction else "sql> ") + "\n"
            command = pending.strip().rstrip(";")
            if command in (".quit", ".exit"):
                return
            if command in _SHORTCUTS:
                for (text,) in connection.execute(_SHORTCUTS[command]):
                    write_data(text.encode())
                sys.stdout.flush()
            elif command.startswith("."):
                say(_SHELL_HELP)
            elif command and not sqlite3.complete_statement(pending):
                continue
            else:
                _run(connection, io.StringIO(pending), printer)
        except EOFError:
            return
        except KeyboardInterrupt:
            say("")
        except (sqlite3.Error, ValueError) as error:
            say(f"error: {error}", stderr=True)
        pending = ""


def _plain(value: object) -> object:
    """A blob becomes its SQL literal, and infinity, which JSON lacks, becomes text."""
    if isinstance(value, bytes):
        return f"x'{value.hex()}'"
    return str(value) if value in (math.inf, -math.inf) else value


def _print_table(names: list[str], rows: _Rows) -> None:
    from rich.cells import cell_len

    def cells(row: Iterable[object]) -> list[str]:
        return ["NULL" if value is None else escape(str(_plain(value))) for value in row]

    header, *first = map(cells, [names, *islice(rows, _MEASURED_ROWS)])
    widths = [min(max(map(cell_len, column)), _COLUMN_WIDTH_MAX) for column in zip(header, *first, strict=True)]
    for *row, last in chain([header, ["-" * width for width in widths]], first, map(cells, rows)):
        say(
            "  ".join(
                [*(cell + " " * (width - cell_len(cell)) for cell, width in zip(row, widths, strict=False)), last]
            )
        )


def _print_csv(names: list[str], rows: _Rows, *, null: str, escape_formulas: bool) -> None:
    def field(value: object) -> str:
        if value is None:
            return null
        text = str(_plain(value))
        if escape_formulas and isinstance(value, str) and text.startswith(_FORMULA_STARTS):
            text = f"'{text}"
        return '"' + text.replace('"', '""') + '"' if text == null or not _CSV_SYNTAX.isdisjoint(text) else text

    for row in chain([names], rows):
        write_data(",".join(map(field, row)).encode())


def _print_json(names: list[str], rows: _Rows) -> None:
    keys: list[str] = []
    for name in names:  # a join may repeat a name
        while name in keys:
            name += "_"
        keys.append(name)
    emit(Form.JSON, (dict(zip(keys, map(_plain, row), strict=True)) for row in rows))
