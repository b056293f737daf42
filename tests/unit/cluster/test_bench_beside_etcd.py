"""The comparison with etcd reports medians, and names missing programs."""

from __future__ import annotations

from pathlib import Path

import pytest

from cluster.bench.beside_etcd import System, compare_with_etcd, table
from replog.errors import OperatorError


def test_the_table_has_medians_ranges_and_their_ratio() -> None:
    ours, etcd = System("replog", [], []), System("etcd", [], [])
    ours.rates = {("put", 1024): [90_000, 10, 99_000], ("range", 1): [100]}
    etcd.rates = {("put", 1024): [30_000, 29_000, 31_000], ("range", 1): [60]}
    for system in (ours, etcd):
        system.cpu_us = {key: [12.34] for key in system.rates}

    page = table(ours, etcd)

    assert "| put | 1,024 | 90,000 (10–99,000) | 30,000 (29,000–31,000) | 3.00 | 12.3 | 12.3 |" in page
    assert "| range | 1 | 100 (100–100) | 60 (60–60) | 1.67 | 12.3 | 12.3 |" in page


def test_a_program_that_is_missing_is_named(tmp_path: Path) -> None:
    with pytest.raises(OperatorError, match="no-etcd is not installed"):
        compare_with_etcd(str(tmp_path / "no-etcd"), rounds=1, seconds=1, say=print)
