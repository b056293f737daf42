"""`bench --publish`: measure the sections of the benchmarks page, and write each when it ends.

Every section runs in its own process group, so one that fails or hangs does not affect the next.
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from cluster.bench.machine import machine, server_versions
from cluster.bench.pages import CHART, NOT_MEASURED, PAGE, README, SCALING_GUIDE, read_blocks, write_blocks
from cluster.bench.picture import picture
from cluster.bench.processes import Stolen
from cluster.bench.rows import Comparison
from cluster.bench.sections import SECTIONS, Section
from cluster.bench.tables import cells_of, header, progress, row
from replog.config import check_choice
from replog.errors import OperatorError

_CHECKOUT: Final = Path(__file__).resolve().parents[2]
_PUBLISHED_FACTS: Final = ("processor", "memory", "kernel", "file system", "Python", "libraries")


def publish(
    names: Sequence[str],
    *,
    etcd: str,
    quick: bool,
    seconds_max: float,
    directory: str | None = None,
    root: Path = _CHECKOUT,
    sections: Mapping[str, Section] = SECTIONS,
    command: Sequence[str] = (sys.executable, "-m", "cluster.bench.sections"),
) -> list[str]:
    """Measure the named sections, or else all of them. Returns those that failed.

    Raises `OperatorError` before it measures if a tool is missing. If the sections that stay were
    measured on another machine or with other versions, each new one names its own.
    """
    for name in names:
        check_choice("section", name, tuple(sections))
    pending = {name: sections[name] for name in names or sections}
    _check_tools(pending, etcd)
    if directory:
        os.makedirs(directory, exist_ok=True)
    description = _describe(directory or tempfile.gettempdir(), etcd)
    origin = ""
    if quick:
        root = _copy_pages(root)
    else:
        blocks = read_blocks(root / PAGE)
        keeps_figures = any(cells_of(blocks.get(name, "")) for name in sections.keys() - pending.keys())
        if keeps_figures and blocks.get("machine") != description:
            origin, description = _as_sentence(description), blocks.get("machine", "")

    # Old figures go first, so that none survives a failure or an interruption.
    write_blocks(root, {"machine": description} | dict.fromkeys(pending, NOT_MEASURED))
    for chart in filter(None, (section.chart for section in pending.values())):
        (root / chart).write_text(picture(Comparison(), "Not measured"), encoding="utf-8")

    failed, deadline = [], time.monotonic() + seconds_max
    for name, section in list(pending.items()):
        began, stolen = time.monotonic(), Stolen()
        # A section may take twice its share of the remaining time.
        limit = (deadline - began) * min(1, 2 * section.seconds / sum(each.seconds for each in pending.values()))
        del pending[name]
        progress(f"== {name}: starting, with a limit of {limit:.0f} s")
        with tempfile.TemporaryDirectory(prefix="replog-bench-", dir=directory, ignore_cleanup_errors=True) as where:
            try:
                tables = _output([*command, name, where, etcd, "quick" if quick else "full"], limit)
                if section.chart:
                    shutil.copyfile(Path(where, section.chart.name), root / section.chart)
            except (OperatorError, OSError) as error:
                failed.append(name)
                progress(f"== {name}: FAILED: {error}")
                continue
        write_blocks(root, {name: f"{tables.rstrip()}\n\n{origin}"})
        progress(f"== {name}: done in {time.monotonic() - began:.0f} s, with {stolen.share():.0%} steal time")
    progress(f"== wrote {root / PAGE}")
    if failed:
        progress(f"== not measured; repeat with {' '.join(f'--section {name}' for name in failed)}")
    return failed


def _check_tools(sections: Mapping[str, Section], etcd: str) -> None:
    progress("== checking the tools and building the peers")
    problems = []
    for check in dict.fromkeys(check for section in sections.values() for check in section.needs):
        try:
            check(etcd)
        except OperatorError as error:
            problems.append(str(error))
    if problems:
        raise OperatorError(f"nothing was measured: {'; '.join(problems)}")


def _describe(directory: str, etcd: str) -> str:
    facts = machine(directory)
    lines = (row(name.capitalize(), facts[name]) for name in _PUBLISHED_FACTS)
    return "\n".join([header("Machine", "", labels=2), *lines, row("Versions", server_versions(etcd))])


def _as_sentence(description: str) -> str:
    facts = {cells[0]: cells[-1] for cells in cells_of(description)}
    return f"Measured with {facts['Versions']} ({facts['Python']})\non {facts['Processor']}."


def _copy_pages(root: Path) -> Path:
    """The figures of a quick run are meaningless, so they go to a copy."""
    copy = root / "build" / "bench"
    for path in (PAGE, CHART, README, SCALING_GUIDE):
        (copy / path).parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(root / path, copy / path)
    return copy


def _output(command: Sequence[str], seconds: float) -> str:
    """The tables that `command` prints. Raises `OperatorError`."""
    # Without cached bytecode, a restart would include compiling replog.
    environment = os.environ | {"PYTHONDONTWRITEBYTECODE": ""}
    # A pipe would stay open for as long as any process that inherited it.
    with tempfile.TemporaryFile("w+", encoding="utf-8") as output:
        with subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=output, env=environment, process_group=0
        ) as process:
            try:
                process.wait(seconds)
            except subprocess.TimeoutExpired:
                raise OperatorError(f"timed out after {seconds:.0f} s; see --time-limit") from None
            finally:
                # replog's nodes have their own groups, and stop when their launcher exits.
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
        output.seek(0)
        tables = output.read()
    if process.returncode:
        raise OperatorError(f"exit code {process.returncode}")
    if not cells_of(tables):
        raise OperatorError("it printed no table")
    return tables
