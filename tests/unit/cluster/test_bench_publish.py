"""`bench --publish` writes each section when it ends, and leaves no old figure behind."""

import os
import re
import sys
from functools import partial

import pytest

from cluster.bench import beside_etcd, compare
from cluster.bench.pages import CHART, NOT_MEASURED, PAGE, README, SCALING_GUIDE, headline, read_blocks, write_blocks
from cluster.bench.picture import latency_picture
from cluster.bench.publish import publish
from cluster.bench.rows import Comparison
from cluster.bench.sections import SECTIONS, WAL_ROWS, Run, Section, repeated
from cluster.bench.tables import alternating, header, medians, row
from replog.cli.wal.bench import ROWS
from replog.errors import ConfigError, OperatorError

_SECTION = """
import pathlib, signal, sys
page, name, directory, _, scale = sys.argv[1:]
if name != "silent":
    print(f"| new {name} | {scale} | after {pathlib.Path(page).read_text().count('| new')} |", flush=True)
pathlib.Path(directory, "comparison.svg").write_text("new chart")
if name == "hangs":
    signal.pause()
sys.exit(name == "fails")
"""


def prepare(root, *names):
    """Write pages with old figures, and return `publish` for them. The first section draws."""
    (root / PAGE).parent.mkdir(parents=True)
    (root / CHART).parent.mkdir(parents=True)
    (root / CHART).write_text("old chart")
    block = "prose\n<!-- bench: {} -->\n| old |\n<!-- /bench -->\n".format
    (root / PAGE).write_text("".join(map(block, ["machine", *names])))
    (root / README).write_text(block("headline"))
    (root / SCALING_GUIDE).write_text("".join(map(block, ["writes", "states", "clients"])))
    sections = {
        name: Section(None, 1 if name == "hangs" else 10**6, chart=CHART if name == names[0] else None)
        for name in names
    }
    command = [sys.executable, "-Sc", _SECTION, str(root / PAGE)]
    return partial(publish, etcd="", quick=False, seconds_max=3600, root=root, sections=sections, command=command)


def contents(root):
    return "".join((root / path).read_text() for path in (PAGE, README, SCALING_GUIDE, CHART))


def test_each_section_is_written_before_the_next_starts(tmp_path):
    assert prepare(tmp_path, "a", "b")([]) == []

    blocks = read_blocks(tmp_path / PAGE)
    assert (blocks["a"], blocks["b"]) == ("| new a | full | after 0 |", "| new b | full | after 1 |")
    assert "| Processor |" in blocks["machine"]
    assert (tmp_path / CHART).read_text() == "new chart"
    assert contents(tmp_path).count("prose\n") == 7


@pytest.mark.parametrize("name", ["fails", "hangs", "silent"])
def test_a_failed_section_loses_its_figures_and_the_next_one_runs(tmp_path, name):
    assert prepare(tmp_path, name, "b")([]) == [name]

    blocks = read_blocks(tmp_path / PAGE)
    assert (blocks[name], blocks["b"]) == (NOT_MEASURED, "| new b | full | after 0 |")
    assert "| old |" not in contents(tmp_path)
    assert "Not measured" in (tmp_path / CHART).read_text()


def test_a_section_from_another_machine_names_it(tmp_path):
    prepare(tmp_path, "a", "b")(["a"])

    blocks = read_blocks(tmp_path / PAGE)
    assert blocks["machine"] == blocks["b"] == "| old |"
    assert re.fullmatch(r"\| new a .*\n\nMeasured with replog .*\non .* cores\.", blocks["a"])


def test_one_section_is_repeated_on_the_same_machine(tmp_path):
    run = prepare(tmp_path, "a", "b")
    run([])
    before = read_blocks(tmp_path / PAGE)

    run(["a"])

    assert read_blocks(tmp_path / PAGE) == before | {"a": "| new a | full | after 1 |"}


def test_the_latency_chart_has_both_percentiles_on_an_axis_that_covers_all_loads():
    systems = {"replog": [(700, 1, 3), (5000, 8, 20)], "etcd": [(600, 1, 2), (4000, 9, 30)]}

    chart = latency_picture({"Puts": systems}, "Title")

    assert re.findall(r'"middle">([\d,]+)<', chart) == ["500", "1,000", "2,000", "5,000"]
    assert re.findall(r">(\w+, p\d+)<", chart) == ["replog, p50", "replog, p99", "etcd, p50", "etcd, p99"]


def test_a_quick_run_writes_to_a_copy(tmp_path):
    run, before = prepare(tmp_path, "a"), contents(tmp_path)

    run([], quick=True)

    assert contents(tmp_path) == before
    assert "| new a | quick |" in contents(tmp_path / "build" / "bench")


def test_missing_tools_and_unknown_sections_are_named_before_anything_changes(tmp_path, monkeypatch):
    run, before = prepare(tmp_path, *SECTIONS), contents(tmp_path)
    monkeypatch.setenv("PATH", str(tmp_path))

    with pytest.raises(OperatorError, match=r"etcd was not found.*cc is not.*h2load.*needs cargo.*golang-go"):
        run([], etcd="etcd", sections=SECTIONS)
    with pytest.raises(ConfigError, match="found 'speed'"):
        run(["speed"])

    assert contents(tmp_path) == before


def test_a_block_without_its_end_does_not_swallow_the_next(tmp_path):
    prepare(tmp_path, "a")
    (tmp_path / PAGE).write_text((tmp_path / PAGE).read_text().replace("<!-- /bench -->", "", 1))

    with pytest.raises(OperatorError, match="no markers for: machine"):
        write_blocks(tmp_path, {"machine": "new"})


def test_the_headline_takes_its_medians_from_the_tables():
    ours, etcd, found = beside_etcd.System("replog", [], []), beside_etcd.System("etcd 3.5", [], []), Comparison()
    ours.rates = ours.cpu_us = {("put", 1024): [1, 7000, 9000], ("put", 1): [2]}
    etcd.rates = etcd.cpu_us = {("put", 1024): [5000], ("put", 1): [3]}
    for system, rate in ((compare.COMPARABLE, 11), ("openraft", 22)):
        found.add({"system": system, "in_flight": 1024, "ops_per_second": rate, "durable": True})

    table = headline({"etcd": beside_etcd.table(ours, etcd), "libraries": compare.table(found)})

    assert "one key, no TLS, 1,024 in flight | 7,000 | 5,000 |" in table
    assert "process, no TLS, 1,024 in flight | 11 |  | 22 |" in table
    assert f"killed | {NOT_MEASURED} | {NOT_MEASURED} |" in table


def test_the_headline_has_the_failover_after_a_lost_machine_beside_that_after_a_kill():
    rows = "| System | Client | Median |\n| replog | etcd client | {} ms |\n| etcd 3.5 | etcd client | {} ms |"

    *_, killed, lost = headline({"failover": rows.format(1, 2), "silent-leader": rows.format(3, 4)}).splitlines()

    assert killed.endswith("process is killed | 1 ms | 2 ms |  |")
    assert lost.endswith("machine is lost | 3 ms | 4 ms |  |")


def test_the_wal_benchmark_has_the_published_rows():
    assert set(WAL_ROWS) <= {row.name for row in ROWS}


def test_rounds_alternate_their_order():
    assert "".join(alternating("abc", 3)) == "abccbaabc"


def test_each_figure_of_several_runs_is_its_own_median():
    tables = (
        "| Load | Pause |\n|---|---:|\n| 1,000 keys | {} s ({}) |\n\n| Engine | etcd 3.5.30 |\n| Rate | {} |".format
    )
    runs = [tables("9.5", 3, "999"), tables("10.0", 1, "12,000"), tables("100.0", 2, "1,001")]

    assert medians(runs) == tables("10.0", 2, "1,001")
    assert medians(runs, ranged="Rate") == tables("10.0", 2, "1,001 (999–12,000)")


@pytest.mark.parametrize("other", ["| Reads | 1 |", "| Puts | 1 |\n| Puts | 1 |"])
def test_runs_with_different_rows_are_not_merged(other):
    with pytest.raises(ValueError, match=r"different rows|longer"):
        medians(["| Puts | 1 |", other])


async def test_one_stall_does_not_decide_the_p99_of_the_headline(tmp_path):
    latencies = iter(["295.0", "40.0", "31.5"])

    async def measure(run):
        os.mkdir(f"{run.directory}/n1")  # fails if an earlier round has left its cluster
        yield header("Load", "System", "p99, ms")
        yield row("2,000 requests/s", "replog", next(latencies))

    run = Run(directory=str(tmp_path), etcd="", is_quick=False)
    (table,) = [each async for each in repeated(measure, "p99,")(run)]

    assert table.endswith("| 40.0 (31.5–295.0) |")
    assert "at 2,000 requests/s | 40.0 |" in headline({"sustained": table})
