"""The output layer: everything that a command prints goes through here.

==========  ============  ==========================================================
for         function      untrusted text
==========  ============  ==========================================================
people      `say`         always escaped, and one line
people      `console`     always escaped, and never parsed as markup
data        `write_data`  escaped on a terminal, byte for byte in a pipe or a file
programs    `emit`        JSON or YAML, with that format's own escapes
==========  ============  ==========================================================

Arguments of a printed command also need `replog.text.escaping.quote`. What only some commands need
is imported where it is used, so that the others start sooner.
"""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from enum import Enum
from functools import partial
from typing import TYPE_CHECKING, Annotated, Final, Self

import typer

from replog.text.escaping import escape, is_unsafe

if TYPE_CHECKING:
    from rich.console import Console

WIDTH_WITHOUT_TERMINAL: Final = 120
_PROGRESS_BYTES_MIN: Final = 32 << 20
_PROGRESS_SECONDS: Final = 5.0
"""The interval of progress lines when standard error is not a terminal."""

Json = Mapping[str, object]


class Form(Enum):
    TABLE = "table"
    JSON = "json"
    YAML = "yaml"


_JSON_HELP: Final = "Print JSON, one object per line."
JSON_OPTION: Final = typer.Option(False, "--json", help=_JSON_HELP)
AsJson = Annotated[bool, typer.Option("--json", help=_JSON_HELP)]


@dataclass(frozen=True)
class FormOptions:
    as_json: AsJson = False
    as_yaml: Annotated[bool, typer.Option("--yaml", help="Print YAML.")] = False

    def __post_init__(self) -> None:
        if self.as_json and self.as_yaml:
            raise typer.BadParameter("--json and --yaml are mutually exclusive")

    @property
    def form(self) -> Form:
        return Form.JSON if self.as_json else Form.YAML if self.as_yaml else Form.TABLE


def say(line: object, *, stderr: bool = False) -> None:
    """Print one escaped, human-readable line."""
    stream = sys.stderr if stderr else sys.stdout
    encoding = stream.encoding or "utf-8"
    stream.write(escape(str(line)).encode(encoding, "backslashreplace").decode(encoding) + "\n")
    stream.flush()


def print_warning(text: object) -> None:
    say(f"! {text}", stderr=True)


def print_result(as_json: bool, result: Json, *lines: object) -> None:
    """Print `result` for --json, and otherwise `lines`."""
    if as_json:
        emit(Form.JSON, [result])
    else:
        for line in lines:
            say(line)


def print_progress(line: str, *, is_last: bool) -> None:
    """Overwrite the current line on stderr. Without a terminal only the last one is printed."""
    if sys.stderr.isatty():
        sys.stderr.write(f"\r\x1b[K{escape(line)}" + ("\n" if is_last else ""))
        sys.stderr.flush()
    elif is_last:
        say(line, stderr=True)


class ProgressLine:
    """Shows a line such as "40%, 2 MiB written" during a `with` block.

    A job that ends within `quiet_seconds` shows nothing.
    """

    def __init__(self, verb: str, *, quiet_seconds: float = 0.0) -> None:
        self._verb = verb
        self._text = ""
        self._logged_at = time.monotonic()
        self._quiet_until = self._logged_at + quiet_seconds

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if self._text:
            print_progress(self._text, is_last=True)

    def show(self, done: float, size_bytes: int) -> None:
        now = time.monotonic()
        if now < self._quiet_until:
            return
        self._text = f"{done:4.0%}, {format_size(size_bytes)} {self._verb}"
        is_due = now - self._logged_at >= _PROGRESS_SECONDS and not sys.stderr.isatty()
        print_progress(self._text, is_last=is_due)
        if is_due:
            self._logged_at = now


def write_data(*fields: bytes) -> None:
    """Print keys and values as one record, separated by tabs.

    On a terminal a single field keeps its line breaks and tabs, as it cannot pass for another one.
    """
    if sys.stdout.isatty():
        keep = "\n\t" if len(fields) == 1 else ""
        texts = [escape(field.decode(errors="surrogateescape"), keep=keep) for field in fields]
        fields = tuple(text.encode(sys.stdout.encoding, "backslashreplace") for text in texts)
    sys.stdout.buffer.write(b"\t".join(fields) + b"\n")


def emit(form: Form, objects: Iterable[Json]) -> None:
    """Print `objects` as JSON Lines or as one YAML list."""
    write = sys.stdout.write
    if form is Form.JSON:
        readable = json.JSONEncoder(ensure_ascii=False, separators=(",", ":")).encode
        for item in objects:
            line = readable(item)
            write((line if _can_show(line) else json.dumps(item, separators=(",", ":"))) + "\n")
    else:
        empty = True
        for item in objects:
            write(_yaml([dict(item)]))
            empty = False
        if empty:
            write("[]\n")
    sys.stdout.flush()


def _yaml(document: object) -> str:
    import yaml

    text = yaml.safe_dump(document, sort_keys=False, allow_unicode=True)
    return text if _can_show(text) else yaml.safe_dump(document, sort_keys=False)


def _can_show(document: str) -> bool:
    """Whether `document` is safe to print as is, rather than in its ASCII-escaped form."""
    if document.isascii() and "\x7f" not in document:
        return True
    is_utf8 = (sys.stdout.encoding or "utf-8").lower().replace("-", "") == "utf8"
    return is_utf8 and not any(is_unsafe(each) for each in set(document) - {"\n"})


def console(*, stderr: bool = False) -> Console:
    """A console for tables, with a fixed width if the output is not a terminal."""
    from replog.cli.rendering import TextConsole

    made = TextConsole(stderr=stderr, highlight=False, markup=False, emoji=False, soft_wrap=False)
    if not made.is_terminal and "COLUMNS" not in made._environ:
        made.width = WIDTH_WITHOUT_TERMINAL
    return made


def format_number(value: int | None) -> str:
    return "-" if value is None else f"{value:,}"


def format_size(count: int) -> str:
    """Format a byte count with a binary unit."""
    value, unit = float(count), "B"
    for unit in ("B", "KiB", "MiB", "GiB", "TiB"):
        if value < 1024 or unit == "TiB":
            break
        value /= 1024
    return f"{count} B" if unit == "B" else f"{value:.1f} {unit}" if value < 100 else f"{value:.0f} {unit}"


@contextmanager
def progress(what: str, bytes_total: int) -> Iterator[Callable[[int], None] | None]:
    """Show a progress bar on stderr, and yield a callback that advances it by a byte count.

    Yields None if the job is small or stderr is not a terminal.
    """
    if bytes_total < _PROGRESS_BYTES_MIN or not sys.stderr.isatty():
        yield None
        return
    from rich.progress import BarColumn, DownloadColumn, Progress, TextColumn, TimeRemainingColumn, TransferSpeedColumn

    columns = (
        TextColumn("{task.description}"),
        BarColumn(),
        DownloadColumn(binary_units=True),
        TransferSpeedColumn(),
        TimeRemainingColumn(),
    )
    with Progress(*columns, console=console(stderr=True), transient=True) as bar:
        yield partial(bar.advance, bar.add_task(what, total=bytes_total))


def emit_one(form: Form, item: Json) -> None:
    """Print `item` as one line of JSON or one YAML mapping."""
    if form is Form.JSON:
        emit(form, (item,))
    else:
        sys.stdout.write(_yaml(dict(item)))
        sys.stdout.flush()
