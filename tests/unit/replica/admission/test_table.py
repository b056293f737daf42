"""Each row of the admission table, and the cases next to it that it must leave alone."""

from dataclasses import replace

import pytest

from replog.history import Fence, History, Stamp, Timeline
from replog.replica.admission import table
from replog.replica.admission.table import ESTABLISHED_MS, OF_DIRECTORY, OF_HISTORY, Contact, first_match
from replog.replica.claims import Claim, Sample
from replog.storage.process_runs import Run
from replog.types import EntryId
from tests.machinery.mutants.planting import Edit, Mutant, planted

OURS, OTHER = History(id="a" * 32, founders=(1,)), History(id="b" * 32, founders=(2,))
FIRST = Stamp(1, 1, 11)


def log(*starts, last=10, committed=10, written=5):
    timeline = Timeline(starts=(FIRST, *starts), last_index=last)
    stamps = {"committed": timeline.stamp(committed), "written": timeline.stamp(written)}
    return {"timeline": timeline, "term": timeline.starts[-1].term, "promised_index": last, **stamps}


def node(name, **fields):
    defaults = {"incarnation": "ab".index(name) + 1, "version_max": 5, "has_data": True, "known": (1, 2)}
    return Claim(node=name, **{"history": OURS, "is_bound": True, **defaults, **log(), **fields})


def meeting(own=None, peer=None, **context):
    return Contact(own=node("a", **own or {}), peer=node("b", **peer or {}), **{"expected": 2, **context})


def of_epoch_1(history):
    history = replace(history, epoch=1)
    return {"history": history, "epoch": 1, "timeline": log()["timeline"].with_history(9, history)}


def sampled(*checksums, committed=10):
    return {"samples": (Sample(Stamp(10, 1, 11), checksums),), "recorded_at": EntryId(1, committed)}


BLANK = {"is_blank": True, "history": None, "is_bound": False, "timeline": Timeline(), "committed": Stamp()}
EMPTY = BLANK | {"has_data": False}
FOREIGN = {"history": OTHER}
RECOVERED = of_epoch_1(replace(OTHER, founders=()))
CHILD = of_epoch_1(replace(OTHER, parent=OURS.id))
SIBLING = of_epoch_1(replace(OTHER, parent="e" * 32))
LATEST = History(id="f" * 32, parent=OTHER.id, epoch=2)
GRANDCHILD = {"history": LATEST, "epoch": 2, "timeline": CHILD["timeline"].with_history(10, LATEST), "incarnation": 9}
LISTING = FOREIGN | {"records": 9}
SERVING = LISTING | {"has_leader": True, "records_address": "a:1"}
ESTABLISHED = {"age_ms": ESTABLISHED_MS, "is_member": False, "expected": None, "address": "a:1"}
SUCCESSOR = {"known": (2, 9), "records": 9, "records_address": "a:1"}
UNBOUND = {"history": None, "is_bound": False}
TENTATIVE = log(committed=0) | {"history": replace(OTHER, founders=(1, 2)), "is_bound": False}
SECOND, RIVAL, TWIN = Stamp(6, 2, 22), Stamp(8, 3, 33), Stamp(6, 2, 23)
LEADING = {"is_leader": True}
ALONE = {"is_sole_voter": True, "last_run": Run(3, (33,))}
TAIL = log(last=20, committed=5) | {"term": 2, "run": Run(3)}

CASES = {
    "equal logs": (meeting(), None),
    "an empty peer": (meeting(peer=BLANK), None),
    "an empty node": (meeting(own=BLANK, peer=RECOVERED), None),
    "a lagging peer": (meeting(own=log(SECOND), peer=log(last=3, committed=2, written=3)), None),
    "an uncommitted tail": (meeting(own=log(SECOND), peer=log(last=20, committed=5, written=20)), None),
    "an uncommitted tail of a higher term": (meeting(own=log(SECOND), peer=log(RIVAL, committed=5)), None),
    "a deposed leader": (meeting(own=log(SECOND), peer=log(committed=5) | LEADING), None),
    "an outdated claim of the leader": (meeting(peer=log(last=7, committed=7) | LEADING), None),
    "a tentative id": (meeting(peer=TENTATIVE), None),
    "a peer without an id": (meeting(peer=UNBOUND), None),
    "a recovered member": (meeting(peer=RECOVERED, is_dialled=True), "superseded"),
    "a recovered image of a member's disk": (meeting(peer=RECOVERED), "foreign"),
    "a recovered copy": (meeting(peer=CHILD | {"incarnation": 9}), "foreign"),
    "a recovered copy at its address": (meeting(peer=CHILD | {"incarnation": 9}, is_dialled=True), "superseded"),
    "a copy that was recovered twice": (meeting(peer=GRANDCHILD), "foreign"),
    "the same at its address": (meeting(peer=GRANDCHILD, is_dialled=True), "superseded"),
    "a recovery of another history": (meeting(peer=SIBLING | {"incarnation": 9}, is_dialled=True), "foreign"),
    "a recovered stranger": (meeting(peer=RECOVERED, is_member=False, expected=0), "foreign"),
    "a stranger whose recovered cluster has had this node": (
        meeting(peer=CHILD | SUCCESSOR, **ESTABLISHED),
        "superseded",
    ),
    "one that has only added its address": (meeting(peer=CHILD | SUCCESSOR | {"records": 1}, **ESTABLISHED), "foreign"),
    "one that has had its id elsewhere": (
        meeting(peer=CHILD | SUCCESSOR | {"records_address": "c:1"}, **ESTABLISHED),
        "foreign",
    ),
    "one that was recovered from another history": (meeting(peer=SIBLING | SUCCESSOR, **ESTABLISHED), "foreign"),
    "a restored member": (meeting(peer=RECOVERED | {"origin": "7-ab"}), "foreign"),
    "a member whose log does not show its origin yet": (meeting(peer=RECOVERED | log()), "foreign"),
    "a superseded peer": (meeting(own=RECOVERED, peer={"records": 9}), "foreign"),
    "an older cluster that lists the founder": (meeting(peer=FOREIGN | {"records": 9}), "usurper"),
    "a forgotten node of a predecessor": (meeting(peer=LISTING, **ESTABLISHED), "foreign"),
    "a forgotten node, while the log that tells the age is incomplete": (
        meeting(own={"may_have_lost_entries": True}, peer=LISTING, is_member=False, expected=None),
        "foreign",
    ),
    "a cluster that dials a reused address": (meeting(peer=LISTING | {"has_leader": True}, **ESTABLISHED), "foreign"),
    "a cluster that serves and has this address": (meeting(peer=SERVING, **ESTABLISHED), "usurper"),
    "an initial member that returns late": (meeting(peer=LISTING, age_ms=ESTABLISHED_MS, expected=0), "usurper"),
    "one that lists a later member": (meeting(own={"incarnation": 3}, peer=FOREIGN | {"records": 9}), "foreign"),
    "two that list each other": (meeting(own={"records": 8}, peer=FOREIGN | {"records": 9}), "foreign"),
    "one that lists a founder without a commit": (meeting(own=TENTATIVE, peer={"records": 9}), "usurper"),
    "a leader with a tentative id": (meeting(peer=TENTATIVE | LEADING), "foreign"),
    "another id": (meeting(peer=FOREIGN), "foreign"),
    "no id and other members": (meeting(peer=UNBOUND | {"known": (7, 8)}), "foreign"),
    "another tentative id and log": (
        meeting(own=log(SECOND), peer=log(TWIN) | FOREIGN | {"is_bound": False}),
        "foreign",
    ),
    "a conflict that the peer has found": (meeting(peer={"fence": Fence(kind="fork", reason="")}), "fence_spread"),
    "a peer on an empty branch": (meeting(peer={"fence": Fence(kind="fork", reason="", spreads=False)}), "fenced"),
    "a fenced node": (meeting(own={"fence": Fence(kind="fork", reason="")}, peer=BLANK), "fenced"),
    "other committed terms": (meeting(own=log(SECOND, written=9), peer=log(RIVAL, written=9)), "fork"),
    "equal terms and other nonces": (meeting(own=log(SECOND, written=9), peer=log(TWIN, written=9)), "fork"),
    "two leaders of a term": (meeting(own=log(SECOND, committed=5), peer=log(TWIN, committed=5, written=9)), "fork"),
    "a leader that lacks a commit": (meeting(own=log(RIVAL, committed=5) | LEADING, peer=log(written=10)), "fork"),
    "a leader behind its follower": (meeting(own=LEADING, peer=log(last=12, written=12)), "fork"),
    "a branch without writes": (meeting(own=log(SECOND, written=9), peer=log(RIVAL)), "empty_fork"),
    "a shorter branch, neither with writes": (meeting(own=log(SECOND), peer=log(RIVAL, committed=9)), "empty_fork"),
    "a longer branch, neither with writes": (meeting(own=log(SECOND, committed=9), peer=log(RIVAL)), "fork"),
    "equal samples, one cut short by compaction": (meeting(own=sampled(1, 2), peer=sampled(1)), None),
    "other committed contents": (meeting(own=sampled(1, 2), peer=sampled(1, 3, committed=9)), "fork"),
    "other uncommitted contents": (meeting(own=sampled(1, 2), peer=sampled(1, 3, committed=8)), "empty_fork"),
    "neither is committed": (meeting(own=sampled(1, committed=9), peer=sampled(2, committed=8)), "fork"),
    "no member": (meeting(expected=None), "stranger"),
    "another directory": (meeting(expected=9), "incarnation"),
    "no recorded directory": (meeting(expected=0), None),
    "an older release": (meeting(peer={"version_max": 4}, required_version=5), "version"),
    "a later run": (meeting(peer={"run": Run(5, (55, 44, 33))}, last_run=Run(3, (33,))), None),
    "a run beyond its keys": (meeting(peer={"run": Run(200, tuple(range(64)))}, last_run=Run(3, (33,))), None),
    "an earlier run": (meeting(peer={"run": Run(2, (22, 11))}, last_run=Run(3, (33,))), "run"),
    "a copy that has counted on": (meeting(peer={"run": Run(4, (98, 99))}, last_run=Run(3, (33,))), "run"),
    "an earlier run of the sole voter": (meeting(peer=LEADING, **ALONE), None),
    "one that does not lead": (meeting(**ALONE), "run"),
    "one without an id": (meeting(peer=LEADING | UNBOUND, **ALONE), "run"),
    "one that lacks a write": (
        meeting(own=log(committed=5, written=9), peer=log(SECOND) | LEADING, **ALONE),
        "run",
    ),
    "an earlier run of another leader": (meeting(peer=LEADING, last_run=Run(3, (33,))), "run"),
    "the same, for a wiped node": (meeting(own=EMPTY, peer=LEADING | {"records": 9}, last_run=Run(3)), None),
    "the same, for a replaced node with data": (meeting(peer=LEADING | {"records": 9}, last_run=Run(3)), "run"),
    "the same, for an empty member": (meeting(own=EMPTY, peer=LEADING | {"records": 1}, last_run=Run(3)), "run"),
    "an earlier run of a wiped node's witness": (meeting(own=EMPTY, peer={"records": 9}, last_run=Run(3)), "run"),
    "lost acknowledgements": (meeting(acknowledged=11), "acknowledged"),
    "an outdated claim of the same run": (meeting(peer={"run": Run(3)}, last_run=Run(3), acknowledged=11), None),
    "an overwritten tail that is back": (meeting(log(SECOND), TAIL, acknowledged=8), "acknowledged"),
    "a tail that is yet to be overwritten": (meeting(log(SECOND), TAIL, acknowledged=5), None),
    "a tail in an outdated claim": (meeting(log(SECOND), TAIL, last_run=Run(3), acknowledged=8), None),
    "entries that a later leader has overwritten": (meeting(log(committed=5), log(SECOND), acknowledged=8), None),
    "entries truncated in a later term": (meeting(peer={"term": 2}, acknowledged=11), None),
}


@pytest.mark.parametrize("case", CASES)
def test_the_first_row_that_applies(case):
    met, name = CASES[case]
    rule = first_match((*OF_HISTORY, *OF_DIRECTORY), met)
    assert (rule and rule.name) == name
    if rule is not None:
        assert rule.refusal(met).found != rule.refusal(met).expected or name in ("fork", "empty_fork")
        assert bool(rule.fence and rule.fence(met)) == (name in ("superseded", "usurper", "fence_spread", "fork"))


@pytest.mark.parametrize(
    ("case", "function", "condition"),
    [
        ("one that does not lead", "_lacks_run", "peer.is_leader and "),
        ("one without an id", "_lacks_run", " and m.relation is HistoryRelation.SAME"),
        ("one that lacks a write", "_lacks_run", " and not _lacks_writes(peer, own)"),
        ("an earlier run of another leader", "_lacks_run", "m.is_sole_voter and "),
        ("the same, for a replaced node with data", "_lacks_run", "not own.has_data and "),
        ("the same, for an empty member", "_lacks_run", " and peer.records not in (0, own.incarnation)"),
        ("a copy that was recovered twice", "_is_superseded", " and m.is_dialled"),
        ("a recovery of another history", "_is_superseded", " and (m.expected in (0, peer.incarnation) or descends)"),
        ("a recovered image of a member's disk", "_is_superseded", " and m.is_dialled"),
        ("one that has only added its address", "_is_superseded", " and peer.records in peer.known"),
        ("one that has had its id elsewhere", "_is_superseded", " and peer.records_address == m.address"),
    ],
)
def test_the_case_finds_its_mutant(case, function, condition):
    met, _ = CASES[case]
    verdict = getattr(table, function)(met)
    edit = Edit("replog.replica.admission.table", function, condition, "")
    with planted(Mutant(name=function, breaks="", edits=(edit,), kills=())):
        assert getattr(table, function)(met) != verdict


def test_every_row_has_a_case():
    assert {name for _, name in CASES.values()} == {None, *(rule.name for rule in (*OF_HISTORY, *OF_DIRECTORY))}


@pytest.mark.parametrize(("written", "spreads"), [(9, True), (5, False)])
def test_a_fence_spreads_only_from_a_branch_with_writes_of_its_own(written, spreads):
    met = meeting(own=log(SECOND, written=written), peer=log(RIVAL, written=9))
    assert first_match(OF_HISTORY, met).fence(met).spreads is spreads
