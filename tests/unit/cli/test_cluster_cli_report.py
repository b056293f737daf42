"""What the tables say of clusters in every condition, without a cluster."""

from __future__ import annotations

import json
import re
from dataclasses import asdict, replace
from io import StringIO
from typing import Any

import pytest
from rich.console import Console

from replog.cli.cluster import calls
from replog.cli.cluster.tables import _headline, print_members, print_status
from replog.client.cluster_report import members, report_of
from replog.node.metrics.definitions import METRICS
from replog.node.status import HistoryConflict, HookFailures, NodeStatus
from replog.node.status_page.view import load_page
from replog.raft.status import PeerStatus
from replog.replica.snapshots.transfer import SnapshotProgress
from replog.storage.repairs import Repair
from replog.types import Member, Membership
from tests.integration.cluster_of_nodes import until

BIG = 1_234_567_890
MEMBERSHIP = Membership(
    voters=("n1", "n2", "n3"),
    members={f"n{number}": Member(address=f"10.0.0.{number}:7000", incarnation=2**62 + number) for number in (1, 2, 3)},
)


def status(node: str, **fields: Any) -> NodeStatus:
    given: dict[str, Any] = {
        "node_id": node,
        "cluster_id": "orders",
        "role": "follower",
        "term": 7,
        "leader": "n1",
        "leader_address": "10.0.0.1:7000",
        "committed_index": BIG,
        "applied_index": BIG,
        "persisted_index": BIG,
        "first_index": 1,
        "last_index": BIG,
        "snapshot_index": BIG - 1000,
        "log_bytes": 1,
        "incarnation": 2**62 + int(node[1:]),
        "membership": MEMBERSHIP,
        "membership_index": 5,
    }
    return NodeStatus(**{**given, **fields})


def peer(node: str, match_index: int) -> PeerStatus:
    return PeerStatus(
        node=node,
        state="replicate",
        match_index=match_index,
        next_index=match_index + 1,
        in_flight_messages=0,
        in_flight_bytes=0,
        recently_active=True,
        is_learner=False,
    )


def answers(*statuses: NodeStatus) -> dict[str, Any]:
    return {f"10.0.0.{found.node_id[1:]}:7000": json.loads(found.to_json()) for found in statuses}


LEADER = status("n1", role="leader", peers=(peer("n2", BIG - 250), peer("n3", 0)))


def shown(found: dict[str, Any], show: Any = print_status) -> str:
    console = Console(file=StringIO(), width=80, highlight=False)
    show(console, report_of(found))
    assert isinstance(console.file, StringIO)
    text = console.file.getvalue()
    # A command is never broken, so a long one has a line to itself.
    assert all(len(line) <= 80 or re.fullmatch(r"\S*`[^`]+`\S*", line) for line in text.splitlines()), text
    return text


def test_a_long_name_is_broken_and_no_number_is() -> None:
    name = "a-node-with-a-long-name-in-the-eastern-part-of-the-continent.example.net"[:64]
    found = answers(LEADER, status("n2"), status("n3"))
    found["x:1"] = {**found["10.0.0.3:7000"], "node_id": name}

    assert shown(found).count("1234567890") >= 9


def test_the_lag_is_what_the_leader_knows_of_each() -> None:
    report = report_of(answers(LEADER, status("n2"), status("n3", last_index=0)))

    assert [row.lag for row in report.nodes] == [0, 250, BIG]
    assert report.notes == ()


def test_a_warning_of_several_nodes_is_shown_once_with_its_command_on_one_line() -> None:
    text = "a consumer has lost records, so run `replog events reset-consumer NAME --keep-commits`"

    output = shown(answers(*(status(node, warnings={"event_records_expired": text}) for node in ("n1", "n2"))))

    assert "! n1, n2: a consumer" in output
    assert output.count("`replog events reset-consumer NAME --keep-commits`") == 1


def test_different_versions_are_shown_by_node():
    found = answers(replace(LEADER, replog_version="0.19.1"), status("n2", replog_version="0.18.0"))

    assert "replog 0.19.1 on n1, 0.18.0 on n2\n" in shown(found)


def test_a_diverged_node_is_named() -> None:
    (note,) = report_of(answers(LEADER, status("n2", diverged_since=41), status("n3"))).notes

    assert note.startswith("n2: its state has diverged at or before index 41")


def test_a_dispute_is_reported_once_with_its_lowest_index() -> None:
    (note,) = report_of(answers(LEADER, status("n2", disputed_since=57), status("n3", disputed_since=41))).notes

    assert "differ since index 41, and none has a majority" in note


def test_both_tables_fit_80_columns_with_large_numbers() -> None:
    found = answers(LEADER, status("n2", role="pre-candidate"), status("n3"))

    text = shown(found)
    assert text.count("1234567890") >= 9
    assert str(2**62 + 3) in shown(found, print_members)


def test_a_node_that_does_not_answer_has_a_row_and_a_reason() -> None:
    text = shown(
        {**answers(LEADER, status("n2")), "10.0.0.3:7000": "Status at 10.0.0.3:7000: UNAVAILABLE: connection refused"}
    )

    assert "n3   no answer" in text
    assert "! n3 at 10.0.0.3:7000: no answer: Status at 10.0.0.3:7000: UNAVAILABLE" in text


def test_a_silent_node_is_told_once_and_in_few_words() -> None:
    grpc = (
        "UNAVAILABLE: failed to connect to all addresses; last error: UNKNOWN: "
        "ipv4:10.0.0.3:7000: Failed to connect to remote host: Connection refused"
    )
    leader = replace(LEADER, peer_errors={"n3": f"n3 at 10.0.0.3:7000: {grpc}"})

    report = report_of({**answers(leader, status("n2")), "10.0.0.3:7000": f"Status at 10.0.0.3:7000: {grpc}"})

    assert report.notes == ("n3 at 10.0.0.3:7000: no answer: Connection refused",)


def test_what_a_node_that_is_shut_out_and_its_peers_say_of_each_other_is_left_out() -> None:
    leader = replace(
        LEADER, peer_errors={"n2": "n2 at 10.0.0.2:7000 refused this node: epoch: found '1', expected '0'"}
    )
    fenced = status(
        "n2",
        fenced_by_epoch=1,
        peer_errors={"n1": "n1 at 10.0.0.1:7000 refused this node: epoch: found '0', expected '1'"},
    )

    notes = report_of(answers(leader, fenced, status("n3"))).notes

    assert [note.partition(":")[0] for note in notes] == ["n2"]


def test_a_removed_node_that_cannot_be_told_is_no_broken_connection() -> None:
    leader = replace(LEADER, peer_errors={"n9": "n9 at 10.0.0.9:7000: UNAVAILABLE: Connection refused"})

    notes = report_of(answers(leader, status("n2"), status("n3"))).notes

    (note,) = notes
    assert note.startswith(
        "n1: n9 was removed, but is unreachable and cannot be notified: n9 at 10.0.0.9:7000: UNAVAILABLE: Connection refused;"
        " if its process has stopped, there is nothing to do"
    )


def test_what_another_than_the_leader_does_not_reach_is_a_broken_connection() -> None:
    stranger = status("n2", peer_errors={"n9": "n9 at 10.0.0.9:7000: UNAVAILABLE: Connection refused"})

    notes = report_of(answers(LEADER, stranger, status("n3"))).notes

    assert notes == ("n2: not connected to n9: n9 at 10.0.0.9:7000: UNAVAILABLE: Connection refused",)


def test_nobody_answers() -> None:
    text = shown({"10.0.0.1:7000": "refused", "10.0.0.2:7000": "timed out"})

    assert text.startswith("no node responds")
    assert "10.0.0.2:7000  no answer" in text


def test_a_leader_that_cannot_be_reached_from_here_is_known_from_its_follower() -> None:
    report = report_of({**answers(status("n2")), "10.0.0.1:7000": "no route"})

    assert (report.leader, report.leaderless_seconds) == ("n1", None)
    assert report.notes[0].startswith("n2 reports n1 as leader, which is unreachable")
    deposed = report_of(answers(LEADER, status("n2", term=8, leader="n3")))
    assert (deposed.leader, deposed.term) == ("n3", 8)


def test_a_follower_is_not_believed_about_a_leader_that_is_gone_or_denies_it() -> None:
    assert report_of(answers(status("n2", silent_seconds={"n1": 0.3}))).leader is None
    assert report_of(answers(status("n1", leader=None), status("n2"))).leader is None


def test_nobody_leads() -> None:
    report = report_of(
        answers(status("n2", leader=None, leaderless_seconds=9.0), status("n3", leader=None, leaderless_seconds=4.2))
    )

    assert report.leader is None
    assert report.notes[0] == "no leader: no reachable node has heard from one for 4 s"
    assert [row.lag for row in report.nodes] == [None, None, None]


def test_it_is_told_for_how_long_a_node_is_silent_and_how_far_the_leader_knew_it() -> None:
    leader = replace(LEADER, silent_seconds={"n2": 90.4, "n3": 7_300.0})

    report = report_of({**answers(leader), "10.0.0.2:7000": "refused", "10.0.0.3:7000": "refused"})

    assert report.notes == (
        "n2 at 10.0.0.2:7000: no answer for 90 s: refused",
        "n3 at 10.0.0.3:7000: no answer for 2 h: refused",
    )
    assert [row.lag for row in report.nodes] == [0, 250, None], "this leader has never heard from n3"


def test_a_disk_that_stalls_is_named() -> None:
    assert "n2: disk stalled" in report_of(answers(LEADER, status("n2", disk_stalls=True), status("n3"))).notes[0]


def test_an_old_leader_of_a_lower_term_does_not_count() -> None:
    old = status("n3", role="leader", term=6, leader="n3")

    assert report_of(answers(old, LEADER)).leader == "n1"


def test_a_joint_membership_is_told_with_both_halves() -> None:
    joint = replace(MEMBERSHIP, voters=("n1", "n2"), voters_outgoing=("n1", "n3"), learners_next=("n3",))
    report = report_of(answers(replace(LEADER, membership=joint)))

    assert report.joint
    assert [row.member for row in report.nodes] == ["voter", "voter", "outgoing"]
    assert "joint: voters n1 n2 and n1 n3" in shown(answers(replace(LEADER, membership=joint)))


def test_a_wiped_node_is_told_with_both_numbers_and_the_command_that_helps() -> None:
    leader = replace(LEADER, incarnations_seen={"n2": 77}, peer_errors={"n2": "refused n2: incarnation: found '77'"})
    text = shown(answers(leader, status("n2", incarnation=77, role="follower", leader=None))).replace("\n", " ")

    assert f"n2: its data directory (77) is not the recorded one ({2**62 + 2})" in text
    assert "`replog member readmit n2`" in text
    assert "n1: not connected to n2: refused n2: incarnation" in text


def test_a_node_that_is_shut_out_and_one_whose_bootstrap_is_pending_are_reported() -> None:
    found = answers(
        LEADER,
        status("n2", fenced_by_epoch=1),
        status("n3", bootstrap_pending="this data directory is empty: waiting"),
    )

    report = report_of(found)

    assert any(
        note.startswith("n2: fenced, because the cluster was recovered without it (epoch 1)") for note in report.notes
    )
    assert "n3: this data directory is empty: waiting" in report.notes
    assert [line for line in shown(found).splitlines() if line.startswith("n2 ") and "fenced" in line]


def test_a_superseded_node_is_never_simply_told_to_wipe_its_data() -> None:
    found = answers(
        LEADER, status("n2", fenced_by_epoch=1, fenced="fenced: its own reason"), status("n3", fenced_by_epoch=1)
    )

    own, without_reason = report_of(found).notes

    assert own == "n2: fenced: its own reason"
    assert "it may have writes that the recovered node lacks. To keep those" in without_reason
    assert "wipe" not in without_reason


def test_a_copy_is_named_once_with_its_remedy() -> None:
    clone = HistoryConflict(node="n1", kind="duplicate", difference="n1 at 10.0.0.21:7000")
    copy = HistoryConflict(node="n4", kind="copy", difference="n4 at 10.0.0.24:7000")
    other = HistoryConflict(node="n5", kind="foreign", difference="another history")
    found = answers(
        LEADER, status("n2", history_conflicts=(clone, other)), status("n3", history_conflicts=(clone, copy))
    )

    report = json.loads(json.dumps(report_of(found).as_json()))

    of_clone, of_copy = report["notes"]
    assert of_clone == "n2, n3: refused a copy of the running member n1 (n1 at 10.0.0.21:7000): stop the copy"
    assert "(n4 at 10.0.0.24:7000): stop the copy, or remove n3 from the copy's membership" in of_copy
    assert [row["history_conflicts"] for row in report["nodes"]][::2] == [[], [asdict(clone), asdict(copy)]]
    assert "10.0.0.21:7000" in shown(found)


def test_a_removed_node_and_a_stranger_are_told() -> None:
    without = replace(
        MEMBERSHIP, voters=("n1", "n2"), members={node: MEMBERSHIP.members[node] for node in ("n1", "n2")}
    )
    leader = replace(LEADER, membership=without, peers=(peer("n2", BIG),))

    removed = report_of(answers(leader, status("n2", membership=without), status("n3", removed=True)))
    stranger = report_of(
        answers(leader, status("n2", membership=without), status("n4", membership=Membership(), role="follower"))
    )

    assert any("n3: removed from the membership and no longer serving" in note for note in removed.notes)
    assert any("n4: running, but not a member" in note for note in stranger.notes)


def test_a_node_that_is_joining_is_not_told_to_be_added_by_hand() -> None:
    joining = status("n4", membership=Membership(), role="follower", bootstrap_pending="joining: asking the seeds")

    notes = report_of(answers(LEADER, joining)).notes

    assert [note for note in notes if note.startswith("n4: ")] == ["n4: joining: asking the seeds"]


def test_a_read_replica_is_called_one() -> None:
    learner = Member(address="10.0.0.3:7000", incarnation=1, stays_learner=True)
    membership = replace(
        MEMBERSHIP, voters=("n1", "n2"), learners=("n3",), members={**MEMBERSHIP.members, "n3": learner}
    )

    text = shown(answers(replace(LEADER, membership=membership)), print_members)

    assert "read replica" in text
    assert "2 voters, 1 learner" in text


@pytest.mark.parametrize("show", [print_status, print_members])
@pytest.mark.parametrize(
    ("stays", "standby", "kind"), [(True, False, "read replica"), (False, True, "standby"), (False, False, "learner")]
)
def test_the_kinds_of_learners_are_told_apart(show: Any, stays: bool, standby: bool, kind: str) -> None:
    learner = replace(MEMBERSHIP.members["n3"], stays_learner=stays)
    membership = replace(
        MEMBERSHIP, voters=("n1", "n2"), learners=("n3",), members={**MEMBERSHIP.members, "n3": learner}
    )
    found = answers(replace(LEADER, membership=membership), status("n3", role="learner", standby=standby))

    rows = [" ".join(line.split()) for line in shown(found, show).splitlines()]

    assert any(row.startswith(f"n3 {kind} ") for row in rows)


@pytest.mark.parametrize(
    ("voters", "standbys", "intended", "advice"),
    [
        (3, 1, 3, ""),
        (3, 2, 3, "restart them with expected_size = 5"),
        (1, 2, 1, "restart them with expected_size = 3"),
        (5, 1, 3, ""),
        (7, 2, 7, ""),
        (6, 0, 3, "set expected_size = 6"),
        (2, 0, 1, "set expected_size = 2"),
        (6, 0, 0, ""),
    ],
)
def test_a_size_that_makes_the_cluster_fragile_gets_a_note(
    voters: int, standbys: int, intended: int, advice: str
) -> None:
    names = tuple(f"n{number + 1}" for number in range(voters + standbys))
    membership = replace(
        MEMBERSHIP,
        voters=names[:voters],
        learners=names[voters:],
        members=dict.fromkeys(names, MEMBERSHIP.members["n1"]),
        intended_voters=intended,
    )
    waiting = [replace(status("n3", role="learner", standby=True), node_id=name) for name in names[voters:]]
    found = {each.node_id: json.loads(each.to_json()) for each in (replace(LEADER, membership=membership), *waiting)}

    notes = [note for note in report_of(found).notes if "expected_size" in note]

    assert [advice in note for note in notes] == ([True] if advice else [])


def test_a_recovered_cluster_counts_before_the_one_it_came_from() -> None:
    """By its epoch, whatever the term of the old members."""
    recovered = replace(MEMBERSHIP, voters=("n3",), members={"n3": MEMBERSHIP.members["n3"]}, epoch=1)
    found = answers(status("n1", role="leader", term=99), status("n3", role="leader", term=8, membership=recovered))

    report = report_of(found)

    assert (report.leader, report.epoch, report.voters) == ("n3", 1, ("n3",))
    assert members(found.values()) == [("n3", "10.0.0.3:7000")]


def test_a_failed_node_says_why() -> None:
    report = report_of(answers(LEADER, status("n2", failure="StorageFailed: fdatasync: Input/output error")))

    assert "n2: failed: StorageFailed: fdatasync: Input/output error" in report.notes


def test_the_report_is_json() -> None:
    found = json.loads(json.dumps(report_of(answers(LEADER)).as_json()))

    assert found["nodes"][0]["node"] == "n1"


def test_what_a_node_repaired_and_what_its_application_did_wrong_is_for_somebody_to_look_at() -> None:
    repaired = Repair(kind="log_end", text="the log's torn end was cut")
    failures = (
        HookFailures(hook="apply", count=900, last="apply at index 7: ValueError: no money"),
        HookFailures(hook="snapshot", count=2, last="snapshot at index 9: TypeError: no"),
    )

    text = shown(answers(LEADER, status("n2", repairs=(repaired,), application_failures=failures), status("n3")))

    assert "! n2: the log's torn end was cut" in text
    assert "! n2: snapshot at index 9: TypeError: no" in text
    assert "no money" not in text


def test_sqlite_versions_are_named_if_they_differ_by_more_than_a_patch() -> None:
    def notes(version):
        nodes = replace(LEADER, sqlite_version="3.40.1"), status("n2", sqlite_version=version), status("n3")
        return report_of(answers(*nodes)).notes

    assert notes("3.40.0") == ()
    assert "3.40.1 on n1, 3.46.1 on n2:" in notes("3.46.1")[0]


def test_a_certificate_that_ends_soon_is_named_and_one_that_does_not_is_not() -> None:
    notes = report_of(
        answers(
            replace(LEADER, certificate_seconds_left=20 * 86_400),
            status("n2", certificate_seconds_left=13 * 86_400 + 5, certificate_expiring="certificate"),
            status("n3", certificate_seconds_left=-3_700, certificate_expiring="certificate"),
        )
    ).notes

    assert notes == (
        "n2: its certificate expires in 13 days: renew it (`replog cert renew`)",
        "n3: its certificate expired 1 hour ago: renew it (`replog cert renew`)",
    )


@pytest.mark.parametrize("release", [{}, {"replog_version": "0.17.0"}])
def test_a_release_before_0_18_is_named_with_the_way_to_upgrade(release: dict[str, str]) -> None:
    notes = (report := report_of({"10.0.0.1:7000": {"node_id": "n1", **release}})).notes

    assert "state is unknown" in str(_headline(report))
    assert "use that release's command, or stop all nodes and upgrade them" in notes[0]


def test_code_versions_are_listed_and_a_rollout_is_described_once() -> None:
    rollout: dict[str, Any] = {"code_version_in_force": "v1", "rollout": "n2 runs v2"}
    found = answers(
        replace(LEADER, code_version="v1", sqlite_version="3.40.1", **rollout),
        status("n2", code_version="[red]v2\x1b", sqlite_version="3.46.1", **rollout),
        status("n3", code_version="v1", **rollout),
    )

    assert "code v1 on n1, n3 (in force)\ncode [red]v2\\x1b on n2\n" in shown(found)
    assert report_of(found).notes == ("a rollout is in progress: n2 runs v2",)
    found["10.0.0.3:7000"]["rollout"] = "blocked: start n4"
    assert report_of(found).notes == ("the rollout is blocked: start n4",)


def test_the_project_and_the_commits_are_named() -> None:
    found = answers(*(replace(each, project="shop", git_commit="abc") for each in (LEADER, status("n2"), status("n3"))))
    assert "\nproject shop, commit abc\n" in shown(found)

    found["10.0.0.2:7000"]["git_commit"] = "[red]\x1b"
    for name in ("project", "git_commit"):  # as from a node of 0.18.0
        del found["10.0.0.1:7000"][name]

    assert "project shop, commit unknown on n1, commit [red]\\x1b on n2, commit abc on n3\n" in shown(found)


def test_the_code_version_in_force_is_named_although_no_node_runs_it() -> None:
    found = answers(replace(LEADER, code_version="v2", code_version_in_force="v1"))

    assert "code v2 on n1\ncode v1 on no reachable node (in force)\n" in shown(found)


@pytest.mark.parametrize(("name", "rollout"), [("IN_PROGRESS", "n2 runs v2"), ("BLOCKED", "blocked: start n2")])
def test_the_status_page_knows_how_the_notes_on_a_rollout_begin(name, rollout):
    (note,) = report_of(answers(replace(LEADER, rollout=rollout), status("n2"), status("n3"))).notes

    assert f'{name} = "{note.partition(": ")[0]}: "' in load_page().body.decode()


@pytest.mark.parametrize(("rollout", "value"), [("", 0), ("n2 runs v2", 1), ("blocked: start n2", 2)])
def test_the_gauge_tells_a_blocked_rollout_from_one_in_progress(rollout, value):
    (gauge,) = (each for each in METRICS if each.name == "replog_rollout_state")

    assert gauge.value(status("n1", rollout=rollout), None) == value


@pytest.mark.parametrize(("version", "command"), [(8, "replog reset"), (9, "replog accept")])
def test_the_remedy_for_a_dispute_is_one_that_the_cluster_supports(version, command):
    assert command in report_of(answers(replace(LEADER, disputed_since=5, cluster_version=version))).notes[0]


@pytest.mark.parametrize(
    ("voters", "outgoing", "silent", "tolerated"),
    [
        ("1", "", "", 0),
        ("123", "", "", 1),
        ("123", "", "3", 0),
        ("123", "", "23", 0),
        ("123", "", "4", 1),
        ("1234", "", "", 1),
        ("12345", "", "5", 1),
        ("234", "", "", 1),
        ("12345", "123", "", 1),
        ("124", "123", "3", 0),
    ],
)
def test_the_status_and_the_metric_count_the_voters_that_may_still_fail(voters, outgoing, silent, tolerated) -> None:
    membership = Membership(
        voters=tuple(f"n{each}" for each in voters), voters_outgoing=tuple(f"n{each}" for each in outgoing)
    )
    peers = tuple(replace(peer(f"n{each}", BIG), recently_active=each not in silent) for each in "2345")
    leader = status("n1", role="leader", membership=membership, peers=peers)
    (metric,) = (row for row in METRICS if row.name == "replog_failures_tolerated")

    assert f"failures tolerated now: {tolerated}" in shown(answers(leader))
    assert metric.value(leader, None) == tolerated


def test_only_the_leader_knows_how_many_failures_are_tolerated() -> None:
    assert report_of(answers(status("n2"))).failures_tolerated is None


@pytest.mark.parametrize("copied", ["n2", "n3"])
def test_a_test_cluster_at_the_address_of_a_dead_member_does_not_take_over_the_report(copied):
    own = Membership(voters=(copied,), members={copied: Member(address="10.0.0.3:7000")}, epoch=1, origin="copy-a-b")
    copy = status(copied, role="leader", leader=copied, term=99, membership=own)

    report = report_of({"10.0.0.3:7000": json.loads(copy.to_json()), **answers(LEADER, status("n2"))})

    assert (report.leader, report.term, report.voters) == ("n1", 7, MEMBERSHIP.voters)
    assert [row.role for row in report.nodes[:2]] == ["leader", "follower"]
    assert not [note for note in report.notes if "not a member" in note]


@pytest.mark.parametrize(("intended", "shown"), [(0, "3 voters\n"), (3, "3 voters\n"), (5, "3 voters (5 intended)\n")])
def test_the_intended_size_is_shown_if_the_voters_differ_from_it(intended, shown):
    report = report_of(answers(replace(LEADER, membership=replace(MEMBERSHIP, intended_voters=intended))))
    console = Console(file=StringIO(), width=80)

    print_status(console, report)

    assert shown in console.file.getvalue()
    assert report.as_json()["intended_voters"] == intended


def restored_alone(**fields: Any) -> dict[str, Any]:
    """The statuses after a backup was restored on n3 only. `fields` are those of n1."""
    errors = {"n3": "n3 at 10.0.0.3:7000 refused this node: restored_from: found '(nothing)', expected '5-92be'"}
    n3 = status("n3", incarnation=77, leader=None, membership=replace(MEMBERSHIP, origin="5-92be"))
    return answers(replace(LEADER, peer_errors=errors, **fields), status("n2", term=6), n3)


def test_a_member_that_was_restored_alone_is_told_to_reset_only_if_there_is_a_leader():
    notes = report_of(restored_alone()).notes
    leaderless = report_of(restored_alone(role="candidate", leader=None)).notes

    assert "stop n3, run `replog reset DATA_DIR --yes`" in notes[0]
    assert "replog reset" not in " ".join(leaderless)
    assert "member readmit" not in " ".join(notes + leaderless)


def test_readmit_says_once_what_it_waits_for(replog, monkeypatch):
    polls = []

    async def statuses(_):
        polls.append(None)
        return restored_alone()

    async def at_leader(*_, **__):
        await until(lambda: len(polls) > 2)
        return "done"

    monkeypatch.setattr(calls, "_PROGRESS_SECONDS", 0)
    monkeypatch.setattr(calls.ClusterCalls, "statuses", statuses)
    monkeypatch.setattr(calls.ClusterCalls, "at_leader", at_leader)

    (line,) = replog("member", "readmit", "n3", "-e", "127.0.0.1:1").err.splitlines()

    assert line.startswith("waiting for n3: ")
    assert "`replog reset DATA_DIR --yes`" in line


@pytest.mark.parametrize(
    ("fields", "words"),
    [
        ({"rollout": "blocked: other outcomes"}, "the rollout is blocked"),
        ({"disputed_since": 5}, "the nodes' states differ"),
        ({"diverged_since": 5}, "n3: its state has diverged"),
        ({"failure": "disk error"}, "n3: failed"),
        ({"fenced": "fenced"}, "n3: fenced"),
    ],
)
def test_what_stops_service_is_the_first_note(fields, words):
    first, _ = report_of(answers(replace(LEADER, disk_stalls=True), status("n2"), status("n3", **fields))).notes

    assert first.startswith(words)


def test_a_mistyped_attribute_is_one_note_for_all_nodes():
    others = (status(name, mistyped_attributes=("Shop.orders",)) for name in ("n2", "n3"))

    (note,) = report_of(answers(LEADER, *others)).notes

    assert note.startswith("Shop.orders holds a value that contradicts its annotation")


@pytest.mark.parametrize("order", [list, reversed])
def test_a_copy_is_not_shown_in_place_of_its_original(order):
    copy = json.loads(status("n2", incarnation=77, applied_index=5, leader=None).to_json())
    found = {**answers(LEADER, status("n2")), "10.0.0.3:7000": copy}

    report = report_of(dict(order(found.items())))

    assert report.nodes[1].applied_index == BIG
    assert report.nodes[2].why_silent == "n2 answers at this address"
    assert [note for note in report.notes if note.startswith("10.0.0.3:7000: a second n2")]


def test_a_node_that_answers_at_two_addresses_is_no_copy():
    found = answers(LEADER, status("n2"), status("n3"))

    assert report_of({**found, "localhost:7000": found["10.0.0.2:7000"]}) == report_of(found)


def test_a_snapshot_that_only_lists_files_shows_no_percentage():
    sending = SnapshotProgress(phase="sending", index=9, peer="n3", done_bytes=990, size_bytes=1000)

    report = report_of(answers(replace(LEADER, snapshot_progress=(sending,)), status("n2"), status("n3")))

    assert "n1: sending snapshot 9 to n3" in report.notes
