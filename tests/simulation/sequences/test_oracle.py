"""Each exception of the oracle ends where a node could have known better."""

from __future__ import annotations

import pytest

from tests.simulation.sequences.oracle import Command, Memory, Oracle, View, Violation

NODES = ("n1", "n2", "n3")


class Script:
    """Three voters that have served the writes w1 and w2."""

    def __init__(self):
        self.oracle = Oracle(NODES)
        self.now = 0
        self.founded = {}
        self.round()
        for name in NODES:
            self.serve(name, "w1 w2")

    def copies(self):
        return {name: frozenset(memory.served) for name, memory in self.oracle.memories.items()}

    def round(self, *cut):
        self.now += 1
        self.oracle.begin(self.now, frozenset(cut), self.copies())
        self.oracle.scene.views.update(dict.fromkeys(NODES, View(frozenset(NODES), frozenset(NODES))) | self.founded)
        self.oracle.exceptions.clear()

    def forget(self, *names, keeps=""):
        """Nodes that keep nothing found a cluster of their own."""
        if not keeps:
            self.founded = dict.fromkeys(names, View(frozenset(names), frozenset(names)))
        for name in names:
            self.oracle.forget(name, Memory(tuple(keeps.split()), has_met_data=bool(keeps)))

    def serve(self, name, history, *, is_settled=True):
        oracle = self.oracle
        oracle.served(name, tuple(history.split()), oracle.tips, self.now, is_settled=is_settled, is_local=True)
        return oracle.exceptions


@pytest.fixture
def script():
    return Script()


FORGETTING = pytest.mark.parametrize(
    ("keeps", "exception"), [("", "founded in isolation"), ("w1", "rolled back in isolation")]
)


@FORGETTING
def test_an_isolated_majority_may_forget_until_it_meets_a_witness(script, keeps, exception):
    script.forget("n1", "n2", keeps=keeps)
    script.round("n3")
    assert script.serve("n1", f"{keeps} w3") == {exception}
    script.round()
    script.serve("n1", f"{keeps} w3", is_settled=False)
    assert script.serve("n3", "w1 w2") == {"older branch continues"}
    with pytest.raises(Violation, match="conflict not caught"):
        script.serve("n1", f"{keeps} w3")


@pytest.mark.parametrize("keeps", ["", "w1"])
def test_a_majority_may_not_forget_beside_a_witness(script, keeps):
    script.forget("n1", "n2", keeps=keeps)
    script.round()
    with pytest.raises(Violation, match="beside n3"):
        script.serve("n1", keeps, is_settled=False)


@pytest.mark.parametrize("keeps", ["", "w1"])
def test_nor_after_it_has_met_one(script, keeps):
    script.forget("n1", "n2", keeps=keeps)
    script.round()
    script.oracle.end(script.copies())
    script.round("n3")
    with pytest.raises(Violation, match="know better"):
        script.serve("n1", keeps)


def test_a_majority_of_the_initial_members_may_not_found_a_cluster(script):
    script.forget("n1", "n2")
    script.founded.clear()
    script.round("n3")
    with pytest.raises(Violation, match="its voters n3 know better"):
        script.serve("n1", "w3")


def test_a_minority_may_not_forget(script):
    script.forget("n1", keeps="w1")
    script.round("n1")
    with pytest.raises(Violation, match="lost write"):
        script.serve("n1", "w1")


@pytest.mark.parametrize("unlike", ["", "n1 has its applied mark", "n2 was cut too", "n3 has a copy", "three voters"])
def test_a_truncated_node_may_trust_a_rolled_back_half(script, unlike):
    oracle, voters = script.oracle, frozenset(NODES if unlike == "three voters" else NODES[:2])
    cut = {"n1 has its applied mark": ["n3"], "n2 was cut too": NODES}.get(unlike, ["n1", "n3"])
    script.forget("n3" if "n2" in cut else "n2", keeps="w1")
    for name in cut:
        oracle.cut_off(name, frozenset({"w2"}))
    copies = dict.fromkeys(NODES, frozenset({"w1"}))
    if unlike == "n3 has a copy":
        copies["n3"] |= {"w2"}
    oracle.begin(script.now, frozenset({"n3"}), copies)
    oracle.scene.views.update(dict.fromkeys(NODES, View(voters, voters)))

    if unlike:
        with pytest.raises(Violation, match="could know better"):
            script.serve("n1", "w1 w3")
    else:
        assert script.serve("n1", "w1 w3") == {"last copy cut off"}


def test_a_recovery_may_discard_only_what_its_disk_lacked(script):
    script.oracle.command(Command("recover", "n1", frozenset({"w1"})), ["n1"], ("w1",))
    script.round()
    assert script.serve("n1", "w1 #1") == {"discarded by the operator"}
    script.oracle.command(Command("recover", "n2", frozenset({"w1", "w2"})), ["n2"], ("w1", "w2"))
    script.round()
    with pytest.raises(Violation, match="lost write"):
        script.serve("n2", "w1 #2")


def test_the_old_cluster_stops_when_it_meets_the_recovered_node(script):
    script.oracle.command(Command("recover", "n1", frozenset({"w1", "w2"})), ["n1"], ("w1", "w2"))
    script.round("n1")
    script.serve("n1", "w1 w2 #1 w3")
    assert script.serve("n2", "w1 w2") == {"recovery not met"}
    script.round()
    with pytest.raises(Violation, match="two histories"):
        script.serve("n2", "w1 w2")


def test_the_old_cluster_needs_its_own_majority_after_a_restore(script):
    script.oracle.command(Command("restore", "", frozenset({"w1"})), ["n1", "n2"], ("w1",))
    script.round()
    script.serve("n1", "w1 #1 w3")
    with pytest.raises(Violation, match="two histories"):
        script.serve("n3", "w1 w2")


def test_a_node_may_not_destroy_the_last_copy(script):
    script.forget("n1", "n2")
    script.round()
    with pytest.raises(Violation, match="last copy destroyed"):
        script.oracle.end(dict.fromkeys(NODES, frozenset({"w1"})))


def test_a_recovery_stops_only_the_histories_that_it_descends_from(script):
    for number, name in enumerate(("n1", "n2"), 1):
        script.oracle.command(Command("recover", name, frozenset({"w1", "w2"})), [name], ("w1", "w2"))
        script.round(name)
        script.serve(name, f"w1 w2 #{number}")
    script.round()
    assert script.serve("n1", "w1 w2 #1") == {"recovered from another history"}
    with pytest.raises(Violation, match="two histories"):
        script.serve("n3", "w1 w2")
    with pytest.raises(Violation, match="conflict not reported"):
        script.oracle.end(script.copies())
