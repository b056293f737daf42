"""The table for a late node, row by row, as `Trust` applies it to what its peers report."""

import pytest

from replog.errors import ReplayDiverged
from replog.replica.audit.rules import TABLE
from replog.replica.messages import Point, StateReport
from tests.unit.replica.audit.model import Disk, Process

SAME, OTHER = ("old", "old"), ("old", "new")
ROWS = {
    "contradicted, with its own state": (Disk(), [(OTHER, 0)], True, "does not replay"),
    "contradicted, and empty": (Disk((), 0), [(OTHER, 0)], True, "refuted"),
    "contradicted, while a voter may still report": (Disk(), [(OTHER, 0)], False, "HELD"),
    "a first-hand voter agrees": (Disk(), [(SAME, 0)], False, "TRUSTED"),
    "all have compared, and none decides": (Disk(), [(OTHER, 0), (("x", "y"), 0)], False, "RELEASED"),
    "the only record is refuted": (Disk(), [StateReport(refuted_index=2, wanted_index=2)], True, "may not replay"),
    "a voter stays silent": (Disk(), [(SAME, 2)], True, "RELEASED"),
    "no voter is left to wait for": (Disk(), [StateReport(wanted_index=2)] * 2, False, "TRUSTED"),
    "a late voter agrees": (Disk(), [(SAME, 2)], False, "HELD"),
}


@pytest.mark.parametrize(("disk", "peers", "is_overdue", "expected"), ROWS.values(), ids=ROWS)
def test_what_a_late_node_does(disk, peers, is_overdue, expected):
    assert len(ROWS) == len(TABLE)
    node = Process("a", disk, "old")
    node.catch_up(2)
    node.compare("a", node.point())
    node.trust.now_ticks = 10**6 * is_overdue
    try:
        for name, peer in zip("bc", peers, strict=False):
            if isinstance(peer, StateReport):
                node.trust.receive(name, peer)
            else:
                node.compare(name, Point(2, {"state": peer[0]}, late_from=peer[1], is_digest=True))
        node.trust.tick()
    except ReplayDiverged as error:
        found = str(error)
    else:
        found = "refuted" if node.trust.error else node.trust.phase.name
    assert expected in found
