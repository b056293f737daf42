"""Who is believed that shows less than it has promised: `replog.replica.guards.process_runs`."""

from __future__ import annotations

from dataclasses import replace

import pytest

from replog.replica.guards.process_runs import ProcessRuns
from replog.storage.interface import Recovered, Write
from replog.storage.process_runs import DurableHistory, PeerRun, Run
from replog.types import HardState
from tests.unit.raft.support import make

FOUND = Recovered(
    hard_state=HardState(),
    incarnation=1,
    snapshot=None,
    first_index=1,
    last_index=0,
    terms=(),
    memberships=(),
    log_bytes=0,
)


def run(*keys: int) -> Run:
    """The run that has the last one of `keys`, on a directory whose runs had all of them."""
    return Run(len(keys), tuple(reversed(keys)))


@pytest.mark.parametrize(
    ("shown", "is_believed"),
    [
        (run(11, 22, 33), True),
        (run(11, 22, 33, 44, 55), True),
        (run(11, 22), False),
        (run(11, 22, 99), False),
        (run(11, 22, 99, 98, 97, 96), False),
        (Run(200, tuple(range(64))), True),
        (Run(), False),
    ],
    ids=[
        "the same run",
        "later ones",
        "an earlier one",
        "another one of the same count",
        "a copy that has counted on",
        "later than its keys reach back",
        "none",
    ],
)
def test_a_run_is_believed_if_it_follows_the_one_that_was_met(shown: Run, is_believed: bool) -> None:
    runs = ProcessRuns(make(), FOUND, tick_ms=20)
    assert runs.broken_promise("2", 7, DurableHistory(run(11, 22, 33))) is None
    (met,) = runs.add_notes(Write()).met
    assert met == PeerRun("2", 7, Run(3, (33,)))

    assert (runs.broken_promise("2", 7, DurableHistory(shown)) is None) is is_believed


def test_another_directory_of_the_same_node_has_runs_of_its_own() -> None:
    runs = ProcessRuns(make(), FOUND, tick_ms=20)
    runs.broken_promise("2", 7, DurableHistory(run(11, 22, 33)))

    assert runs.broken_promise("2", 8, DurableHistory(run(44))) is None


def test_a_node_tells_of_entries_that_it_may_have_acknowledged_and_has_cut() -> None:
    runs = ProcessRuns(make(log=[1, 1], term=3), replace(FOUND, maybe_promised=9, run=run(5)), tick_ms=20)

    assert runs.own() == DurableHistory(run(5), 3, 9)
