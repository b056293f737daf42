"""`replog wal bench`: results on this machine, with targets and a Go library's figures."""

from __future__ import annotations

import platform
import sys
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from typing import Final

import typer
from rich.box import SIMPLE_HEAD
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn
from rich.text import Text

from replog.cli import values as parsers
from replog.cli.output import Form, FormOptions, Json, console, emit
from replog.cli.rendering import new_table, print_table
from replog.cli.wal import measure as wal_measure
from replog.cli.wal.measure import MIB, Bench, Values
from replog.wal.format.checksum import CRC32_LIBRARY, CRC64_LIBRARY

_MICRO: Final = "us"
_RATE: Final = "/s"
_SPEED: Final = "MB/s"
_BYTES: Final = "MiB"
_SCALE: Final = {_MICRO: 1e6, _RATE: 1.0, _SPEED: 1e-6, _BYTES: 1 / MIB}
_OPEN_MIB: Final = 256
_FULL_MIB: Final = 1024


@dataclass(frozen=True, slots=True)
class BenchRow:
    """One line of the table: what is measured, its target, and the figure of a Go library.

    The Go library was measured on another machine.
    """

    name: str
    unit: str
    base: str | None = None
    """The baseline row for the ratio."""
    at_most: float | None = None
    at_least: float | None = None
    """The target: for the ratio if there is a baseline, and otherwise for the value."""
    go: str = ""


_WRITE: Final = "write 100 B"
_SYNC: Final = "write + data sync"
_WRITE_LONG: Final = "write 1 KiB"
_BLOCKS: Final = "write + sync, 1 MiB blocks"
ROWS: Final = (
    BenchRow("write 100 B", _MICRO, go="1.0"),
    BenchRow("write 1 KiB", _MICRO),
    BenchRow("append 0 B", _MICRO, _WRITE, go="1.13"),
    BenchRow("append 100 B", _MICRO, _WRITE, at_most=1.8, go="1.15"),
    BenchRow("append 1 KiB", _MICRO, _WRITE_LONG, go="1.98"),
    BenchRow("append_many 100 B", _MICRO, _WRITE, at_most=0.75),
    BenchRow("append_many 1 KiB", _MICRO, _WRITE_LONG),
    BenchRow("read 0 B", _MICRO, _WRITE, go="1.37"),
    BenchRow("read 100 B", _MICRO, _WRITE, at_most=1.0, go="2.01"),
    BenchRow("read batches 100 B", _MICRO, _WRITE),
    BenchRow("read 1 KiB", _MICRO, _WRITE, go="2.32"),
    BenchRow("read 16 KiB", _MICRO, _WRITE, go="5.5"),
    BenchRow(_SYNC, _MICRO, go="120"),
    BenchRow("append immediate", _MICRO, _SYNC, go="137"),
    BenchRow("append grouped, lone", _MICRO, _SYNC, at_most=1.2, go="1,300"),
    BenchRow("grouped, 16 awaited", _RATE, go="12,000"),
    BenchRow("grouped, 128 awaited", _RATE, go="124,000"),
    BenchRow("grouped, 1024 awaited", _RATE, at_least=200_000, go="331,000"),
    BenchRow("grouped, 16 threads", _RATE, go="12,000"),
    BenchRow("grouped, 128 threads", _RATE, go="124,000"),
    BenchRow(_BLOCKS, _SPEED),
    BenchRow("append_many 1 KiB, durable", _SPEED, _BLOCKS, at_least=0.6),
    BenchRow("open and verify", _SPEED, at_least=500),
    BenchRow("memory while reading", _BYTES, at_most=16),
)


@dataclass(frozen=True, slots=True)
class Figure:
    """A row with its medians."""

    row: BenchRow
    value: float
    """In the row's unit."""
    ratio: float | None

    @property
    def met(self) -> bool | None:
        """Whether the target is met; None where there is none."""
        row, measured = self.row, self.value if self.ratio is None else self.ratio
        if row.at_most is not None:
            return measured <= row.at_most
        return measured >= row.at_least if row.at_least is not None else None

    @property
    def target(self) -> str:
        row = self.row
        sign, bound = (">=", row.at_least) if row.at_most is None else ("<=", row.at_most)
        return "" if bound is None else f"{sign} {bound:,g}{' x' if row.base else ''}"

    def as_json(self) -> Json:
        return {
            "work": self.row.name,
            "value": round(self.value, 4),
            "unit": self.row.unit,
            "ratio": None if self.ratio is None else round(self.ratio, 4),
            "ratio_to": self.row.base,
            "target": self.target or None,
            "met": self.met,
            "go_library": self.row.go or None,
        }


def bench(
    directory: str = typer.Option(
        ".",
        "--directory",
        "-d",
        parser=parsers.path,
        help="A directory on the disk to measure. A temporary directory is created in it.",
    ),
    rounds: int = typer.Option(5, "--rounds", min=1, help="Number of rounds. The table shows medians."),
    size: int = typer.Option(
        _OPEN_MIB,
        "--open-mib",
        parser=parsers.size(MIB, "mib"),
        metavar="SIZE",
        help="Log size for the open-and-verify benchmark; a bare number is in MiB.",
    ),
    full: bool = typer.Option(False, "--full", help=f"Open and verify {_FULL_MIB} MiB."),
    output: FormOptions = FormOptions(),
) -> None:
    """Benchmark the log on this machine against raw writes and syncs from the same run."""
    figures = measure(directory, rounds, _FULL_MIB * MIB if full else size)
    if output.form is Form.TABLE:
        print_figures(figures, rounds, str(Path(directory).resolve()))
    else:
        emit(output.form, (figure.as_json() for figure in figures))


def measure(directory: str, rounds: int, open_bytes: int) -> list[Figure]:
    """All rows.

    Figures and ratios are medians over the rounds; each ratio is taken in one round.
    """
    works: tuple[Callable[[Bench], Values], ...] = (
        wal_measure.measure_writes,
        wal_measure.measure_reads,
        wal_measure.measure_syncs,
        wal_measure.measure_in_flight,
        wal_measure.measure_throughput,
    )
    found: list[Values] = []
    columns = (TextColumn("measuring"), BarColumn(), MofNCompleteColumn(), TextColumn("{task.description}"))
    with (
        wal_measure.bench_directory(directory, open_bytes) as workspace,
        Progress(*columns, console=console(stderr=True), transient=True, disable=not sys.stderr.isatty()) as bar,
    ):
        task = bar.add_task("", total=rounds * len(works) + 1)
        for _ in range(rounds):
            values: Values = {}
            for work in works:
                bar.update(task, description=work.__name__.removeprefix("measure_"))
                values |= work(workspace)
                bar.advance(task)
            found.append(values)
        bar.update(task, description="open")
        opened = wal_measure.measure_open(workspace)
        bar.advance(task)
    for values in found:
        values |= opened
    return [_figure(row, found) for row in ROWS]


def _figure(row: BenchRow, found: list[Values]) -> Figure:
    ratio = None if row.base is None else median(values[row.name] / values[row.base] for values in found)
    return Figure(row, median(values[row.name] for values in found) * _SCALE[row.unit], ratio)


def print_figures(figures: list[Figure], rounds: int, directory: str) -> None:
    """The table, and what it was measured with."""
    out = console()
    table = new_table(
        "work", "here", "ratio", "target", "", "Go", right=("here", "ratio", "target", "Go"), gap=1, box=SIMPLE_HEAD
    )
    for figure in figures:
        value = f"{figure.value:,.2f}" if figure.value < 100 else f"{figure.value:,.0f}"
        verdict = {True: Text("met", style="green"), False: Text("missed", style="bold red"), None: Text("")}[
            figure.met
        ]
        ratio = "" if figure.ratio is None else f"{figure.ratio:.2f} x"
        table.add_row(figure.row.name, f"{value} {figure.row.unit}", ratio, figure.target, verdict, figure.row.go)
    print_table(out, table)
    crc32, crc64 = CRC32_LIBRARY, CRC64_LIBRARY
    lines = (
        "ratio  to the bare write of 100 B (of 1 KiB where that is appended), the bare",
        "       sync, or the bare blocks, of the same round",
        "Go     the library whose format this is, same units, on another machine (ext4,",
        "       data sync 120 us)",
        f"with   Python {platform.python_version()}, {wal_measure.loop_name()}, crc32 {crc32}, crc64 {crc64}",
        f"       median of {rounds} round{'' if rounds == 1 else 's'}; the disk of {directory}",
    )
    for line in lines:
        out.print(line, soft_wrap=True)
