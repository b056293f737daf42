"""The spellings of a point in time."""

from __future__ import annotations

import time
from datetime import UTC, datetime, timedelta

import pytest

from replog.errors import ConfigError
from replog.restore.times import parse_time


@pytest.fixture(autouse=True)
def _in_central_europe():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.parametrize(
    "text",
    [
        "2026-03-01T08:30:00Z",
        " 2026-03-01t08:30:00.000z\n",
        "2026-03-01T08:30:00.000000123Z",
        "2026-03-01 08:30 Z",
        "20260301T083000Z",
        "2026-03-01 8:30 utc",
        "2026-03-01 08:30:00UTC",
        "2026-03-01 09:30 UTC+1",
        "2026-03-01T09:30+01:00",
        "2026-03-01 03:30:00 -0500",
        "2026-03-01 14:00:00 +0530 IST",
        "2026-03-01 03:30 America/New_York",
        "2026-03-01T09:30:00+01:00[Europe/Berlin]",
        "2026-03-01 09:30",
        "2026-03-01 09:30 Etc/GMT-1",
        "2026/03/01 09:30:00,000",
        "Sun Mar  1 08:30:00 UTC 2026",
        "Sun Mar  1 09:30:00 AM CET 2026",
        "Sun Mar  1 05:30:00 -03 2026",
        "Sun Mar  1 02:15:00 PM +0545 2026",
        "Sun 2026-03-01 09:30:00 CET",
        "Sun 2026-03-01 05:30:00 -03",
        "2026-03-01 10:30 CEST",
        "2026-03-01_09:30",
        "2026-W09-7-09:30:00",
        "2026W097-08:30:00Z",
        "2026-W09-7-14:30+06:00",
        "2026-03-01T05-03:30",
        "Sun, 01 Mar 2026 09:30:00 +0100",
        "Sun, 01 Mar 2026 08:30:00 GMT",
        "@1772353800",
        "1772353800000",
    ],
)
def test_ordinary_spellings_mean_the_same_time(text):
    assert parse_time("--to-time", text) == datetime(2026, 3, 1, 8, 30, tzinfo=UTC)


@pytest.mark.parametrize("text", ["2026-03-01+02:00", "2026-03-01 +02:00", "2026-03-01 -0200", "2026-W09-7-02:00"])
def test_an_offset_after_a_date_is_not_taken_for_the_time_of_day(text):
    with pytest.raises(ConfigError, match="a time such as"):
        parse_time("--to-time", text)


@pytest.mark.parametrize("text", ["90m ago", "1h30m ago", "90 minutes ago"])
def test_a_relative_time_counts_from_now(text):
    before = datetime.now(UTC)

    assert before <= parse_time("--to-time", text) + timedelta(minutes=90) <= datetime.now(UTC)


@pytest.mark.parametrize(
    "text",
    ["", "14:30", "42", "03/01/2026", "2026-02-30", "2026-03-01 08:30 IST", "2026-03-01 08:30 No/Where", "inf ago"],
)
def test_anything_else_is_refused_with_examples(text):
    with pytest.raises(ConfigError, match=r"--to-time.*a time such as"):
        parse_time("--to-time", text)


@pytest.mark.parametrize("text", ["2026-10-25 02:30", "2026-03-29 02:30", "2026-11-01 01:30 America/New_York"])
def test_a_time_that_daylight_saving_repeats_or_skips_needs_an_offset(text):
    with pytest.raises(ConfigError, match="UTC offset"):
        parse_time("--to-time", text)


@pytest.mark.parametrize(
    "clock", [" 14.30", "T14,30", " 14:30.15", "T1430.5", "_14-15", "T14-05", " 14-05-30", " 14:30-15", " 14.30 UTC"]
)
def test_a_time_of_day_with_two_readings_is_refused(clock):
    with pytest.raises(ConfigError, match=r"--to-time"):
        parse_time("--to-time", f"2026-03-01{clock}")


@pytest.mark.parametrize(
    "clock", [" 15.00", " 14.00 UTC", "T140000000Z", "_15:00:00_+0100", " 15:00, +01:00", " 14h Z", "T01:00:00-13:00"]
)
def test_an_unusual_time_of_day_with_one_reading_is_accepted(clock):
    assert parse_time("--to-time", f"2026-03-01{clock}").isoformat() == "2026-03-01T14:00:00+00:00"


@pytest.mark.parametrize(
    ("text", "utc"),
    [
        ("2026-07-01 14:30 CET", "2026-07-01T13:30Z"),
        ("2026-07-01 14:30 CEST", "2026-07-01T12:30Z"),
        ("2026-10-25 02:30 CEST", "2026-10-25T00:30Z"),
        ("2026-10-25 02:30 CET", "2026-10-25T01:30Z"),
    ],
)
def test_a_local_abbreviation_means_its_own_offset_in_every_season(text, utc):
    assert parse_time("--to-time", text) == datetime.fromisoformat(utc)


@pytest.mark.parametrize("zone", ["UTC+5.5", "GMT+5.30", "+05.45", "-03.5", "+05:30.5", "+05:75", "+0575", "+01:00 PM"])
def test_an_offset_that_would_be_misread_is_refused(zone: str) -> None:
    with pytest.raises(ConfigError, match="a time such as"):
        parse_time("--to-time", f"2026-03-01 02:30 {zone}")


@pytest.mark.parametrize("zone", ["UTC+5.0", "+05.00", "+05:00:00", "+050000.000", "+05:00 AM"])
def test_an_unusual_offset_with_one_reading_is_accepted(zone: str) -> None:
    assert parse_time("--to-time", f"2026-03-01 07:30 {zone}").isoformat() == "2026-03-01T02:30:00+00:00"
