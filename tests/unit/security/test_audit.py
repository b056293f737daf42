"""The audit log: what it leaves out, and the file it goes to."""

from __future__ import annotations

import json
import logging
import stat
from pathlib import Path

import pytest

from replog.security.audit import AuditLog
from replog.security.callers import ANONYMOUS
from replog.server import audit_file
from replog.server.audit_file import audit_to
from replog.text.loggers import LINES_MAX, WINDOW_SECONDS


def test_a_flood_of_refusals_is_cut_and_counted_and_hides_no_admin_call(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "replog.audit")
    now = [100.0]
    audit = AuditLog("n1", lambda: now[0])
    audit.refused("10.0.0.1:1", ANONYMOUS, "connect", "no")
    for _ in range(10 * LINES_MAX):
        audit.refused("10.0.0.1:1", ANONYMOUS, "connect", "no")
    audit.called("10.0.0.2:1", ANONYMOUS, "SnapshotTake", "done")
    now[0] += WINDOW_SECONDS
    audit.report_suppressed()

    lines = [json.loads(record.getMessage()) for record in caplog.records]
    assert len(lines) == LINES_MAX + 3
    assert lines[-2]["action"] == "SnapshotTake"
    assert lines[-1]["result"] == f"{9 * LINES_MAX} more were suppressed"
    assert audit.refusals == 10 * LINES_MAX + 1


def test_what_a_stranger_says_stays_within_its_line_and_its_field(tmp_path: Path) -> None:
    path = tmp_path / "audit.log"
    with audit_to(str(path)):
        AuditLog("n1").refused("10.0.0.1:1", ANONYMOUS, 'x"}\n{"kind": "admin"', "\ud800" + "y" * 10_000)

    [line] = path.read_text(encoding="ascii").splitlines()
    assert json.loads(line)["action"] == 'x"}\n{"kind": "admin"'
    assert len(line) < 1_000
    assert stat.S_IMODE(path.stat().st_mode) == 0o600


def test_the_file_is_rotated_and_one_that_cannot_be_written_is_told(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(audit_file, "FILE_BYTES_MAX", 1_000)
    with audit_to(str(tmp_path / "audit.log")):
        for _ in range(50):
            AuditLog("n1").refused("10.0.0.1:1", ANONYMOUS, "connect", "no")
    with audit_to(str(tmp_path / "nowhere" / "audit.log")):
        AuditLog("n1").refused("10.0.0.1:1", ANONYMOUS, "connect", "no")

    assert sorted(path.name for path in tmp_path.iterdir()) == ["audit.log", *(f"audit.log.{n}" for n in (1, 2, 3, 4))]
    assert "failed to write an audit log record" in caplog.text


def test_an_admin_hides_no_call_behind_many_others(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "replog.audit")
    audit = AuditLog("n1", lambda: 0.0)

    for _ in range(2 * LINES_MAX):
        audit.called("10.0.0.2:1", ANONYMOUS, "Auth/UserAdd", "done")

    assert len(caplog.records) == 2 * LINES_MAX
