"""Rules of the properties that no run shows often enough to rely on."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from replog.raft.messages import AppendEntriesReply
from replog.raft.progress import Progress
from replog.testing.properties.ledger import Ledger, LogMirror, NodeRecord, PropertyBroken
from replog.testing.properties.safety import Monitor
from replog.types import HardState, Index, Member, Membership, SnapshotMeta


def reply(*, match_index: Index = 0, rejected: Index | None = None, last_index: Index = 20) -> AppendEntriesReply:
    return AppendEntriesReply(
        source="n2", target="n1", term=1, match_index=match_index, rejected_prev_index=rejected, last_index=last_index
    )


class LeaderSeen:
    """Node n1 leads, and its one follower n2 has synced 20 entries.

    After the answer `says` of n2, n1 has this match index.
    """

    def __init__(self) -> None:
        ledger = Ledger()
        self.record, peer = NodeRecord("n1"), NodeRecord("n2")
        peer.log = LogMirror()
        peer.log.durable_last = 20
        ledger.records = {"n1": self.record, "n2": peer}
        self.rule = Monitor(ledger)
        self.progress = Progress("n2", 1, 0)
        self.core = SimpleNamespace(
            _s=SimpleNamespace(peers={"n2": self.progress}), membership=SimpleNamespace(members={"n2": None})
        )

    def says(self, answer: AppendEntriesReply, match_index: Index) -> None:
        self.progress.match_index, self.progress.next_index = match_index, match_index + 1
        self.rule.on_acknowledged(self.record, self.core, answer)


def test_a_match_index_that_goes_back_is_broken() -> None:
    seen = LeaderSeen()
    seen.says(reply(match_index=12), 12)

    with pytest.raises(PropertyBroken, match="back from 12 to 11"):
        seen.says(reply(match_index=11), 11)


def test_a_follower_that_rejects_what_it_has_acknowledged_is_started_over_with() -> None:
    seen = LeaderSeen()
    seen.says(reply(match_index=12), 12)

    seen.says(reply(rejected=12, last_index=5), 0)
    seen.says(reply(match_index=7), 7)

    with pytest.raises(PropertyBroken, match="back from 7 to 3"):
        seen.says(reply(match_index=3), 3)


@pytest.mark.parametrize(("rejected", "last_index"), [(12, 12), (11, 5)])
def test_no_other_rejection_takes_a_match_index_back(rejected: Index, last_index: Index) -> None:
    seen = LeaderSeen()
    seen.says(reply(match_index=12), 12)

    with pytest.raises(PropertyBroken, match="back from 12 to 0"):
        seen.says(reply(rejected=rejected, last_index=last_index), 0)


def test_a_match_index_above_what_the_follower_has_synced_is_broken() -> None:
    with pytest.raises(PropertyBroken, match="synced only up to 20"):
        LeaderSeen().says(reply(match_index=21), 21)


def membership(*names: str) -> Membership:
    members: dict[str, Any] = {name: Member(address=name) for name in names}
    return Membership(voters=names, members=members)


def test_a_snapshot_carries_the_membership_committed_at_its_index_or_before() -> None:
    ledger = Ledger()
    first, second = membership("n1", "n2"), membership("n1", "n2", "n3")
    ledger.memberships = [(0, first), (30, second)]
    rule, record = Monitor(ledger), NodeRecord("n1")

    for index, right in ((1, first), (29, first), (30, second), (31, second)):
        rule.on_snapshot(record, SnapshotMeta(index=index, term=1, membership=right))
    for index, wrong in ((29, second), (30, first), (31, first)):
        with pytest.raises(PropertyBroken, match="S15"):
            rule.on_snapshot(record, SnapshotMeta(index=index, term=1, membership=wrong))


def commits(index: Index, *, at_index: Membership, later: Membership | None, synced: tuple[str, ...]) -> None:
    """S7 when leader n1 commits `index`, and the nodes `synced` have it.

    One membership is the one at that index, the other was appended after it.
    """
    ledger = Ledger()
    for name in ("n1", "n2", "n3", "n4"):
        record = ledger.records[name] = NodeRecord(name)
        record.log.terms, record.log.chains = [1] * index, list(range(index))
        record.log.durable_last = index if name in synced else 0
    record = ledger.records["n1"]
    if later is not None:
        record.log.memberships = [(index + 1, later)]
    core = SimpleNamespace(membership_at=lambda _: at_index)
    Monitor(ledger)._synced_quorum(record, core, index)


def test_a_commit_needs_a_quorum_of_the_membership_that_counted() -> None:
    three, four = membership("n1", "n2", "n3"), membership("n1", "n2", "n3", "n4")

    commits(5, at_index=three, later=None, synced=("n1", "n3"))
    commits(5, at_index=three, later=four, synced=("n1", "n3"))  # the fourth voter came after the commit
    commits(5, at_index=four, later=three, synced=("n1", "n2"))  # and here the fourth one went before it

    for at_index, later, synced in ((three, None, ("n1",)), (four, None, ("n1", "n2")), (three, four, ("n4", "n1"))):
        with pytest.raises(PropertyBroken, match="S7"):
            commits(5, at_index=at_index, later=later, synced=synced)


def test_a_commit_needs_the_leaders_own_sync() -> None:
    with pytest.raises(PropertyBroken, match="n1 commits 5 before it has synced that itself"):
        commits(5, at_index=membership("n1", "n2", "n3"), later=None, synced=("n2", "n3"))


def test_synced_entries_may_await_repair_only_on_a_corrupt_disk() -> None:
    rule, record = Monitor(Ledger()), NodeRecord("n1")
    record.log.durable_last = 20
    found: Any = SimpleNamespace(hard_state=record.durable_state, snapshot=None, salvaged_upto=20)

    with pytest.raises(PropertyBroken, match="had synced up to 20"):
        rule.on_restart(record, found, LogMirror())

    record.corrupted = True
    rule.on_restart(record, found, LogMirror())


def test_an_empty_nodes_rejection_needs_its_term_on_disk_like_any_other_reply() -> None:
    ledger = Ledger()
    receiver = ledger.records["n1"] = NodeRecord("n1")
    sender = ledger.records["n2"] = NodeRecord("n2")
    receiver.durable_state = HardState(term=1)
    rejection = reply(rejected=0, last_index=0)

    with pytest.raises(PropertyBroken, match="n2 sends AppendEntriesReply of term 1, its disk knows term 0"):
        Monitor(ledger).on_send(sender, rejection)

    sender.durable_state = HardState(term=1)
    Monitor(ledger).on_send(sender, rejection)
