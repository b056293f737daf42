"""The tables of docs/internals/verification.md are those of the code."""

from __future__ import annotations

import inspect
import re

from replog.testing.properties import safety
from replog.testing.simulator.profiles import ALL_PROFILES
from tests import ROOT
from tests.machinery.mutants import ALL

TEXT = (ROOT / "docs" / "internals" / "verification.md").read_text(encoding="utf-8")
SAFETY = sorted({*re.findall(r'[Bb]roken\(\s*"(S\d+)"', inspect.getsource(safety))}, key=lambda name: int(name[1:]))


def test_every_property_stands_in_the_table_with_its_source() -> None:
    assert re.findall(r"(?m)^\| (S\d+) \| .+ \| .+ \|$", TEXT) == SAFETY


def test_the_number_of_mutants_is_current() -> None:
    assert f"{len(ALL)} mutants" in TEXT


def test_every_profile_is_named() -> None:
    assert all(f"`{profile}`" in TEXT for profile in ALL_PROFILES)
