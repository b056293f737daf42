"""When a continuous backup gets a new snapshot."""

import math

import pytest

from replog.backup.layout import BackupPart
from replog.backup.renewal import Renewal, renewal
from replog.config import KIB, MIB

DAY = 86_400


@pytest.mark.parametrize(
    ("state_bytes", "files", "file_bytes", "age", "retention", "expected"),
    [
        (200 * MIB, 5000, KIB, 6 * DAY, 7 * DAY, Renewal.NOT_DUE),
        (200 * MIB, 200, MIB, 60, 7 * DAY, Renewal.IF_AVAILABLE),
        (200 * MIB, 200, MIB, DAY, 7 * DAY, Renewal.OVERDUE),
        (200 * MIB, 1, KIB, 7 * DAY, 7 * DAY, Renewal.OVERDUE),
        (200 * MIB, 1, KIB, DAY - 1, 60, Renewal.NOT_DUE),
        (200 * MIB, 1, KIB, 999 * DAY, math.inf, Renewal.NOT_DUE),
        (200 * MIB, 6400, KIB, 60, 7 * DAY, Renewal.OVERDUE),
        (200 * MIB, 0, 0, 99 * DAY, 7 * DAY, Renewal.NOT_DUE),
        (MIB, 1, KIB, 30, 60, Renewal.OVERDUE),
    ],
)
def test_a_snapshot_is_due_by_bytes_or_for_retention(state_bytes, files, file_bytes, age, retention, expected):
    log = [BackupPart(index, index + 1, 0, "", file_bytes) for index in range(1, files + 1)]

    assert renewal(BackupPart(1, 1, 0, "", state_bytes), log, age, retention) is expected


@pytest.mark.parametrize(
    ("segments", "log_bytes", "age", "expected"),
    [
        (256, 200 * MIB, DAY - 1, Renewal.NOT_DUE),
        (256, 260 * MIB, 60, Renewal.IF_AVAILABLE),
        (256, KIB, DAY, Renewal.OVERDUE),
        (2, 7 * MIB, 3 * DAY, Renewal.NOT_DUE),
        (2, 9 * MIB, 60, Renewal.IF_AVAILABLE),
        (2, KIB, 4 * DAY, Renewal.OVERDUE),
    ],
)
def test_shared_files_make_a_snapshot_due_sooner(segments, log_bytes, age, expected):
    snapshot, log = BackupPart(1, 1, 0, "", KIB), [BackupPart(1, 2, 0, "", log_bytes)]

    assert renewal(snapshot, log, age, 7 * DAY, [8 * MIB] * segments) is expected
