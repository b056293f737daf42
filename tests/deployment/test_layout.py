"""Where a project's deployments and its kept files are."""

from pathlib import Path

import pytest

from replog.deploy import layout


@pytest.mark.parametrize(
    ("configured", "expected"),
    [("/data", "/data"), ("", "/home/ann/.local/share"), ("relative", "/home/ann/.local/share")],
)
def test_kept_files_are_in_the_users_data_directory(monkeypatch, configured, expected):
    monkeypatch.setenv("HOME", "/home/ann")
    monkeypatch.setenv("XDG_DATA_HOME", configured)
    assert layout.kept_directory("shop-1") == Path(expected, "replog/shop-1")
