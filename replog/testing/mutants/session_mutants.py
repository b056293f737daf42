"""Bugs in what applies each command once, and in the cluster's clock."""

from __future__ import annotations

from replog.replica.sessions.format import Change, Operation
from replog.replica.sessions.table import CLIENT_SESSION_MIN, Sessions
from replog.testing.mutants.cluster_scenarios import (
    leaders_change_while_a_lock_is_held,
    lock_expires_in_an_idle_cluster,
    replaced_leader_leads_again,
)
from replog.testing.mutants.kills import Scenario, Seed
from replog.testing.mutants.planting import Edit, Mutant
from replog.types import Origin

_TABLE, _CLOCK = "replog.replica.sessions.table", "replog.replica.clock"


def one_batch_has_a_command_twice() -> None:
    """A client has sent its command 1 again, and a node finds both in one piece of its log."""
    sessions = Sessions()
    sessions.change([Change(Operation.OPEN, CLIENT_SESSION_MIN)])
    both = (Origin(1, 0, CLIENT_SESSION_MIN, 0), Origin(2, 0, CLIENT_SESSION_MIN, 1))
    new_upto = sessions.new_upto(both, 1, 2)
    assert new_upto == 1, f"S13: the entries 1 to {new_upto} count as new, and both are command 1"


SESSIONS: tuple[Mutant, ...] = (
    Mutant(
        name="sessions left out of the snapshot",
        breaks="a node that starts from a snapshot has lost the session table",
        edits=(
            Edit(
                "replog.replica.application.hooks",
                "_Writer.write",
                "self._sessions.write(sink)",
                "self._sessions._replace(sessions={}).write(sink)",
            ),
        ),
        kills=(Seed(profile="snapshots", seed=5, breaks=("S13", "S15")),),
    ),
    Mutant(
        name="a gap taken as applied",
        breaks="a command that was overtaken by a later one of its session is never applied",
        edits=(Edit(_TABLE, "Sessions.first_result", "if gap >= 0 and number <= held.missing[gap][1]:", "if False:"),),
        kills=(Seed(profile="network", seed=10, breaks=("S13",)),),
    ),
    Mutant(
        name="a duplicate in one batch applied twice",
        breaks="a batch is deduplicated against earlier commands, but not within itself",
        edits=(Edit(_TABLE, "Sessions.new_upto", "highest.get(session, held.highest)", "held.highest"),),
        kills=(Scenario(one_batch_has_a_command_twice, ("S13",)),),
    ),
    Mutant(
        name="an expired session opened anew",
        breaks="a late request reopens its expired session",
        edits=(
            Edit(_TABLE, "Sessions._open", " or drawn < self._drawn_min", ""),
            Edit(_TABLE, "Sessions.refusal", "drawn < self._drawn_min", "False"),
        ),
        kills=(Seed(profile="calm", seed=1, breaks=("S13",)),),
    ),
    Mutant(
        name="results forgotten before they are settled",
        breaks="a client acknowledges results that it is still waiting for",
        edits=(Edit("replog.client.sessions", "ClientSession.take", "self._unsettled[first] = None", "pass"),),
        kills=(Seed(profile="crash-loop", seed=31, breaks=("S13",)),),
    ),
    Mutant(
        name="clock taken from the wall",
        breaks="each leader writes its own clock into the entries",
        edits=(Edit(_CLOCK, "Clock.now", "self._began + max(0, self._now_ms - self._began_ms)", "self._now_ms"),),
        kills=(Seed(profile="crash-loop", seed=4, breaks=("S17",)),),
    ),
    Mutant(
        name="time of a new leader goes back",
        breaks="a new leader resumes the clock from its applied state instead of its last entry",
        edits=(Edit(_CLOCK, "Clock.ends_with", "max(time, self._restored)", "self._restored"),),
        kills=(Seed(profile="crash-loop", seed=5, breaks=("S17",)),),
    ),
    Mutant(
        name="clock goes on from replaced entries",
        breaks="a leader that was partitioned keeps its own time, so the cluster's clock jumps",
        edits=(Edit(_CLOCK, "Clock.ends_with", "max(time, self._restored)", "max(time, self._newest)"),),
        kills=(Scenario(replaced_leader_leads_again, ("S17",)),),
    ),
    Mutant(
        name="nobody lets the time pass",
        breaks="expiry waits for the next command",
        edits=(Edit("replog.replica.proposals", "Proposals._wake", "wakes_at is None", "True"),),
        kills=(Scenario(lock_expires_in_an_idle_cluster, ("L3",)),),
    ),
    Mutant(
        name="short terms record no time",
        breaks="nothing expires on an idle cluster whose leader changes every second",
        edits=(Edit(_CLOCK, "Clock.is_record_due", "> min(", "> max("),),
        kills=(Scenario(leaders_change_while_a_lock_is_held, ("L3",)),),
    ),
)
