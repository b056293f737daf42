"""The comparison shows medians, spread and ratios, draws them, and says what is missing."""

from __future__ import annotations

import sys
import xml.etree.ElementTree as ElementTree
from pathlib import Path

import pytest

from cluster.bench.compare import comparable_series, compare, report
from cluster.bench.machine import machine
from cluster.bench.peers import Peer
from cluster.bench.picture import apart, picture
from cluster.bench.rows import Comparison


def a_row(
    system: str, in_flight: int, rate: float, *, durable: bool = True, p99: float = 2.0, batch: int = 1
) -> dict[str, object]:
    return {
        "system": system,
        "in_flight": in_flight,
        "ops_per_second": rate,
        "durable": durable,
        "p50_ms": 1.0,
        "p99_ms": p99,
        "batch": batch,
    }


@pytest.fixture
def found() -> Comparison:
    made = Comparison()
    for rate in (900, 1000, 3000):
        made.add(a_row("replog (embedded, counter)", 1, rate))
    made.add(a_row("replog (embedded, counter)", 1024, 90_000, p99=9.0))
    made.add(a_row("replog (embedded, counter)", 64, 500_000, batch=100))
    for width, rate in ((1, 500), (1024, 30_000), (4096, 50_000)):
        made.add(a_row("some/raft", width, rate))
        made.add(a_row("loose", width, 10 * rate, durable=False))
    return made


def test_the_page_has_medians_spread_and_ratios_to_the_best_durable_peer(found: Comparison) -> None:
    page = report(found, {"kernel": "K"})

    assert "- kernel: K" in page
    assert "| replog (embedded, counter) | 1 | 1,000 (900–3,000) | 1.00 | 2.00 | 2.00 |" in page
    assert "| loose (not durable) | 1 |" in page
    assert "failures: none" in page


def test_reads_and_other_workloads_get_no_ratio_to_the_writes_of_a_peer(found):
    for system in ("replog (embedded, kv, reads)", "replog (client, kv)"):
        found.add(a_row(system, 1024, 300_000))

        assert f"| {system} | 1,024 | 300,000 (300,000–300,000) | 1.00 | 2.00 |  |" in report(found, {})


async def test_propose_many_is_compared_at_the_same_number_of_commands_in_flight(monkeypatch):
    calls = []

    async def run_bench(directory, runs):
        for run in runs:
            calls.append((run.in_flight, run.batch))
            yield a_row("replog (embedded, counter)", run.in_flight, 1000 * run.batch, batch=run.batch)

    monkeypatch.setattr("cluster.bench.compare.run_bench", run_bench)
    series = comparable_series([1, 64, 1024])

    found = await compare(rounds=1, seconds=0.1, peers=None, say=lambda _: None, series=series, libraries=())
    found.add(a_row("openraft", 1024, 32_000))

    assert calls == [(1, 1), (64, 1), (1024, 1), (1, 64), (16, 64)]
    assert "| replog (propose_many) x 64 | 1,024 | 64,000 (64,000–64,000) | 1.00 | 2.00 | 2.00 |" in report(found, {})
    assert found.best_peer(1024) == 32_000
    assert "replog (propose_many) x 64" in picture(found, "")


NODE = """
import json, os, sys, time
if sys.argv[3] == "64":
    sys.exit("out of memory")
if sys.argv[1] == "1":
    print(json.dumps({"ops_per_second": int(os.environ["THREADS"]) * int(sys.argv[3])}), flush=True)
time.sleep(600)
"""


@pytest.mark.long
async def test_a_library_counts_with_its_best_tuning_and_failures_are_named():
    tunings = ({"THREADS": "1"}, {"THREADS": "3"}, {"THREADS": "2"})
    tuned = Peer(name="tuned", needs="Python", build=lambda: [sys.executable, "-Sc", NODE], tunings=tunings)

    def missing():
        raise FileNotFoundError("no compiler")

    libraries = [Peer(name="absent", needs="cargo", build=missing), tuned]
    found = await compare(rounds=1, seconds=0.1, peers=None, say=lambda _: None, series=(), libraries=libraries)

    assert [found.best_peer(width) for width in (1, 64, 1024)] == [3, None, 3072]
    assert found.failures == ["absent needs cargo: no compiler", "tuned, 64 in flight: no result: out of memory"]


def test_the_picture_is_well_formed_and_names_every_system_with_more_than_one_point(found: Comparison) -> None:
    drawn = picture(found, "a < b & c")

    text = " ".join(ElementTree.fromstring(drawn).itertext())
    assert "a < b & c" in text
    assert "replog (embedded, counter)" in text
    assert "loose, not durable" in text
    assert "x 100" not in text


def test_names_are_moved_apart_in_their_order() -> None:
    assert apart([10.0, 30.0, 11.0], 15.0) == [10.0, 40.0, 25.0]


async def test_a_script_that_is_missing_or_prints_no_json_is_reported(tmp_path: Path) -> None:
    script = tmp_path / "peers.py"
    script.write_text("import sys; print('rubbish'); print('no luck', file=sys.stderr); sys.exit(3)")

    absent = await compare(rounds=1, seconds=0.1, peers=tmp_path / "none.py", say=lambda _: None, series=())
    broken = await compare(rounds=1, seconds=0.1, peers=script, say=lambda _: None, series=())

    assert "measured alone" in absent.notes[0]
    assert any("rubbish" in failure for failure in broken.failures)
    assert any("no luck" in failure for failure in broken.failures)
    assert "failures: none" not in report(broken, {})


async def test_the_peers_are_given_a_second_at_least(tmp_path: Path) -> None:
    script = tmp_path / "peers.py"
    script.write_text("import sys; print(*sys.argv)")

    short = await compare(rounds=1, seconds=0.2, peers=script, say=lambda _: None, series=())
    long = await compare(rounds=1, seconds=2.5, peers=script, say=lambda _: None, series=())

    assert all("--seconds 1 " in failure for failure in short.failures)
    assert all("--seconds 2.5 " in failure for failure in long.failures)


def test_the_machine_is_described(tmp_path: Path) -> None:
    told = machine(str(tmp_path))

    assert {"processor", "kernel", "disk", "Python", "data sync"} <= set(told)
    assert all(told[name] for name in ("processor", "kernel", "disk", "Python"))
