"""The comparison with etcd says what was found beside what is wanted."""

from __future__ import annotations

from pathlib import Path

import pytest

from cluster.bench.beside_etcd import System, compare_with_etcd, report
from replog.errors import OperatorError


def test_the_page_has_medians_their_ratio_and_whether_it_is_what_is_wanted() -> None:
    ours, etcd = System("replog", [], []), System("etcd", [], [])
    ours.rates = {("put", 1024): [90_000, 10, 99_000], ("range", 1): [100], ("put", 7): [5]}
    etcd.rates = {("put", 1024): [30_000, 29_000, 31_000], ("range", 1): [60], ("put", 7): [5]}
    for system in (ours, etcd):
        system.cpu_us = {key: [12.34] for key in system.rates}

    page = report(ours, etcd, {"etcd": "3.5"})

    assert "- etcd: 3.5" in page
    assert "| put | 1,024 | 90,000 | 30,000 | 3.00 | 3 | yes | 12.3 | 12.3 |" in page
    assert "| range | 1 | 100 | 60 | 1.67 | 2 | NO | 12.3 | 12.3 |" in page
    assert "| put | 7 | 5 | 5 | 1.00 |  |  | 12.3 | 12.3 |" in page


def test_a_program_that_is_missing_is_named(tmp_path: Path) -> None:
    with pytest.raises(OperatorError, match="no-etcd is not installed"):
        compare_with_etcd(str(tmp_path / "no-etcd"), rounds=1, seconds=1, say=print)
