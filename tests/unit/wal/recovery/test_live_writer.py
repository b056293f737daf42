"""Inspecting a log while its writer appends."""

from itertools import count
from pathlib import Path

import pytest

from replog import wal
from replog.wal.recovery import inspect


@pytest.mark.parametrize("appended", [1, 50])
def test_entries_that_arrive_during_an_inspection_are_no_corruption(appended, tmp_path, monkeypatch):
    classify_end, calls = inspect.classify_end, count()

    def append_first(*arguments, **options):
        assert next(calls) < 10, "a busy writer must not keep the inspection from ending"
        log.append_many([b"y" * 100] * appended)
        return classify_end(*arguments, **options)

    wal.create(tmp_path / "log")
    with wal.open(tmp_path / "log") as log:
        log.append_many([b"x" * 100] * 10)
        monkeypatch.setattr(inspect, "classify_end", append_first)
        found = wal.inspect(tmp_path / "log")

        assert not found.corruption
        assert found.segments[-1].next_sequence >= 10

        with Path(found.segments[-1].path).open("r+b") as file:
            file.seek(file.read(4096).index(b"x" * 100))
            file.write(b"??")
        assert wal.inspect(tmp_path / "log").corruption
