"""The suite for state machines: a sound one passes, and each mistake is named by its rule."""

from __future__ import annotations

import re
from io import BytesIO
from random import Random

import pytest

import replog.testing
from replog import Entry
from replog.replica.apply import Applier
from replog.statemachine import StateMachine
from replog.testing import ReplogFault, StateMachineFault, check_state_machine
from replog.testing.machines.determinism import compare_processes
from replog.testing.machines.loading import NotAStateMachine, name_of
from replog.testing.machines.workload import CommandsWorkload, FaultOfReplog
from replog.testing.simulator.workload import KvMachine
from tests.machinery.mutants import ALL, planted
from tests.support.sweeps import sweep
from tests.unit.testing import machines
from tests.unit.testing.machines import COMMANDS, QUERIES, Reminds, Teams

pytestmark = pytest.mark.long

HERE = "tests.unit.testing.machines"


COUNTS = [b"3", b"1", b"2"]


class Unfinished(StateMachine):
    def apply(self, entry: Entry) -> bytes:
        return entry.payload


def fault_of(
    machine: type[StateMachine], *, seeds: int = 0, processes: bool = False, compare_snapshots: bool = True
) -> StateMachineFault:
    with pytest.raises(StateMachineFault) as caught:
        check_state_machine(
            machine, COMMANDS, queries=QUERIES, seeds=seeds, processes=processes, compare_snapshots=compare_snapshots
        )
    return caught.value


@pytest.mark.slow
def test_a_sound_state_machine_passes_and_the_report_says_what_was_tried() -> None:
    report = check_state_machine(Teams, COMMANDS, queries=QUERIES, seeds=3)

    assert (report.commands, report.raising, report.cuts, report.processes, report.seeds) == (14, 5, 15, 4, 3)
    assert report.coverage.counts["operations answered"] > 100
    assert report.coverage.counts["crashes"] > 3
    assert report.coverage.counts["states restored"] > 0
    assert report.notes == ["it has no state_digest: in production, nodes compare only the results of commands"]
    assert report.describe().startswith(
        "Teams: all rules hold\n  14 commands, 5 of them raise; 15 snapshots restored; 4 processes compared\n  3 sim"
    )


@pytest.mark.slow
def test_commands_may_be_generated_by_a_function_and_the_state_machine_be_named() -> None:
    report = check_state_machine(f"{HERE}:Teams", machines.draw, queries=QUERIES, seeds=1)

    assert report.commands == 204


@pytest.mark.slow
@pytest.mark.parametrize(
    ("machine", "words"),
    sweep(
        [
            (machines.OrderOfASet, "result"),
            (machines.OrderOfASetInItsSnapshot, "commands the snapshots of process"),
            (machines.Hashes, "command 1, b'join red ann', has a different result in process 1 and process 2: b'"),
            (machines.RandomDigest, "has a different state_digest in process"),
            (machines.RandomAnswers, "query b'red' has a different result in process 1 and process 2"),
            (machines.ReadsTheDate, "has a different result"),
        ]
    ),
)
def test_what_differs_between_processes_is_found(machine: type[StateMachine], words: str) -> None:
    difference = compare_processes(name_of(machine), COMMANDS, QUERIES)

    assert difference is not None
    assert words in difference


@pytest.mark.slow
def test_a_clock_in_whole_days_is_found_because_the_clocks_are_days_apart() -> None:
    fault = fault_of(machines.ReadsTheClockInDays, processes=True)

    assert fault.rule == "determinism"
    assert "look for the order of a set, hash(), id(), random" in str(fault)


@pytest.mark.slow
def test_a_sound_state_machine_shows_the_same_in_all_processes() -> None:
    assert compare_processes(f"{HERE}:Teams", COMMANDS, QUERIES) is None


@pytest.mark.slow
def test_snapshots_whose_bytes_may_differ_are_not_compared_if_asked() -> None:
    report = check_state_machine(
        machines.OrderOfASetInItsSnapshot, COMMANDS, queries=QUERIES, seeds=1, compare_snapshots=False
    )

    assert report.notes == [
        "it has no state_digest and its snapshots are not compared: states were compared only by results"
    ]


@pytest.mark.parametrize(
    ("machine", "rule", "words"),
    [
        (machines.RandomNumbers, "batch", "has the result b'"),
        (machines.ChangesBeforeItRaises, "error", r"raised .* and changed the state: raise before anything is changed"),
        (machines.ForgetsInItsSnapshot, "snapshot", r"the snapshot after \d+ commands, restored in a new machine"),
        (
            machines.RestoresOverWhatWasThere,
            "snapshot",
            r"the snapshot after \d+ commands, restored in a machine that held another state",
        ),
        (
            machines.LiveSnapshot,
            "snapshot",
            r"the snapshot taken after 0 commands changed when later commands were applied",
        ),
        (machines.OtherBatches, "batch", r"applied in batches up to command \d+: its own snapshot is b'"),
        (machines.RaisesOutOfABatch, "batch", r"apply_batch raised on the batch of commands \d+ to \d+: \w+Error: "),
        (machines.ReturnsText, "results", r"returned a str, '.*'; apply returns bytes"),
        (machines.ChangesWhenAsked, "query", r"a query after 0 commands changed the state"),
        (
            machines.AnswersOtherwiseTogether,
            "query",
            r"returns LookupError.* in query_batch, and UnicodeDecodeError.* alone",
        ),
        (machines.ForgetsAnAnswer, "query", r"query_batch returned \d+ responses for \d+ queries"),
        (machines.RaisesOutOfQueries, "query", r"query_batch raised: UnicodeDecodeError"),
        (machines.DigestIsNotRestored, "error", r"raised .* and changed the state's digest"),
        (machines.CannotWriteASnapshot, "snapshot", r"after \d+ commands no snapshot can be written: TypeError"),
    ],
)
def test_each_mistake_is_named_by_its_rule(machine: type[StateMachine], rule: str, words: str) -> None:
    fault = fault_of(machine)

    assert fault.rule == rule
    assert re.search(words, str(fault)), str(fault)


@pytest.mark.parametrize(("machine", "rule", "words"), machines.BROKEN, ids=[words for _, _, words in machines.BROKEN])
def test_whatever_a_method_returns_or_raises_is_the_state_machines_fault(
    machine: type[StateMachine], rule: str, words: str
) -> None:
    with pytest.raises(StateMachineFault) as caught:
        check_state_machine(machine, COUNTS, queries=[b""], seeds=0, processes=False)

    assert caught.value.rule == rule
    assert words in str(caught.value)


@pytest.mark.slow
@pytest.mark.parametrize("machine", sweep(machines.SOUND))
def test_a_state_machine_without_queries_or_whose_methods_refuse_passes(machine: type[StateMachine]) -> None:
    report = check_state_machine(machine, COUNTS, seeds=1, seed=2, processes=False)

    assert report.seeds == 1
    assert report.coverage.counts["operations answered"] > 100


@pytest.mark.slow
def test_what_only_a_cluster_meets_is_the_state_machines_fault_too() -> None:
    """In the clusters the function draws a command that it did not draw before."""
    drawn = []

    def draw(_: Random) -> bytes:
        drawn.append(1)
        return b"3" if len(drawn) < 300 else b"stop"

    def apply(machine: machines.Counter, entry: Entry) -> bytes | None:
        return None if entry.payload == b"stop" else machines.Counter.apply(machine, entry)

    with pytest.raises(StateMachineFault, match=r"cluster: results: command .* returned a NoneType"):
        check_state_machine(machines.counter(apply=apply), draw, seeds=1, processes=False)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["vote reply before sync", "no sync at all"])
def test_a_fault_of_replog_is_not_blamed_on_the_state_machine(name: str) -> None:
    mutant = next(mutant for mutant in ALL if mutant.name == name)

    with (
        planted(mutant),
        pytest.raises(ReplogFault, match=r"not a bug in your state machine\. Please report it: S"),
    ):
        check_state_machine(machines.Counter, COUNTS, seeds=2, seed=2, processes=False)


def test_an_exception_out_of_replog_is_not_blamed_on_the_state_machine(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Applier, "add", machines.raises(ValueError("a mistake")))

    with pytest.raises(ReplogFault, match=r"Please report it: ValueError: a mistake"):
        check_state_machine(machines.Counter, COUNTS, seeds=1, processes=False)


@pytest.mark.parametrize("method", ["advance", "begin_term", "set_cluster_version"])
def test_an_exception_between_commands_is_the_state_machines_fault(method: str) -> None:
    machine = machines.counter(**{method: machines.raises(ValueError("a mistake"))})

    with pytest.raises(StateMachineFault, match=f"{method} raised ValueError: a mistake"):
        check_state_machine(machine, COUNTS, seeds=1, processes=False)


def test_a_machine_that_was_not_given_every_command_is_not_to_blame() -> None:
    workload = CommandsWorkload(machines.Counter, lambda _: b"1", (), compare_snapshots=True)
    whole, wronged = workload.machine(), workload.machine()

    whole.apply_batch(1, 1, 0, [bytes(8) + b"3", bytes(8) + b"4"])
    wronged.apply_batch(2, 1, 0, [bytes(8) + b"4"])

    assert "was not given the commands at [1]" in workload.fault_of_replog()
    whole.apply_batch(3, 1, 0, [bytes(8) + b"5"])
    with pytest.raises(FaultOfReplog, match="different commands at index 3"):
        wronged.apply_batch(3, 1, 0, [bytes(8) + b"6"])
    with pytest.raises(FaultOfReplog, match="has to apply 2"):
        whole.apply_batch(2, 1, 0, [bytes(8) + b"4"])
    with pytest.raises(FaultOfReplog, match="never written"):
        whole.restore(BytesIO(bytes(9)))


@pytest.mark.slow
def test_a_state_that_several_machines_of_a_process_share_is_found_in_the_cluster(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(machines.OnlyWrongInACluster, "restarts", 1000 - 2 * (len(COMMANDS) + 5))

    fault = fault_of(machines.OnlyWrongInACluster, seeds=10)

    assert fault.rule == "cluster"
    assert "simulated cluster, seed" in str(fault)


@pytest.mark.parametrize(
    ("machine", "words"),
    [
        (machines.NeedsAnArgument, "cannot be created without arguments"),
        (machines.HoldsAState, "durable_index is 7"),
        (Unfinished, "Unfinished does not have: restore, snapshot"),
        (
            machines.counter(__init__=machines.raises(OSError("no disk"))),
            "cannot be created without arguments: OSError: no disk",
        ),
        (dict, "returns a dict, not a replog.StateMachine"),
        ("nothing", "'nothing' is not of the form module:Class"),
        ("no.such.module:Class", "cannot be imported: No module named 'no'"),
        (f"{HERE}:Nobody", "has no attribute 'Nobody'"),
        (f"{HERE}:COMMANDS", "is a list, not a class or function"),
    ],
)
def test_what_is_no_state_machine_is_refused_by_name(machine: type[StateMachine] | str, words: str) -> None:
    with pytest.raises(NotAStateMachine, match=words.replace("(", r"\(")):
        check_state_machine(machine, COMMANDS)


def test_a_class_that_no_other_process_can_import_is_refused_or_left_to_one_process() -> None:
    class Local(Teams):
        pass

    with pytest.raises(NotAStateMachine, match="cannot be imported by another process"):
        check_state_machine(Local, COMMANDS, seeds=0)
    report = check_state_machine(Local, COMMANDS, seeds=0, processes=False)

    assert "determinism was not checked across processes" in report.notes


@pytest.mark.parametrize("commands", [[], ["text"]])
def test_commands_are_bytes_and_there_are_some(commands: list[bytes]) -> None:
    with pytest.raises(NotAStateMachine, match="command"):
        check_state_machine(Teams, commands)


def test_a_state_machine_none_of_whose_commands_raises_is_noted() -> None:
    report = check_state_machine(Teams, [b"join red ann"], seeds=0, processes=False, malformed=False)

    assert "no command raised, so it was not checked that a failing command changes nothing" in report.notes
    assert "it implements query, but no queries were given" in report.notes


@pytest.mark.slow
def test_a_state_machine_that_acts_when_time_passes_is_checked_by_the_same_time() -> None:
    check_state_machine(Reminds, [b"a", b"b"], queries=[b""], seeds=1, processes=False)


@pytest.mark.slow
def test_the_simulators_own_state_machine_passes() -> None:
    commands = [b"1 put a x", b"2 cas a y x", b"3 delete a", b"4 cas a z q", b"5 poison a", b"6 put b x"]

    check_state_machine(KvMachine, commands, queries=[b"a", b"b"], seeds=2)


def test_the_package_offers_the_suite_and_nothing_else() -> None:
    assert replog.testing.check_state_machine is check_state_machine
    with pytest.raises(AttributeError, match="no attribute 'nothing'"):
        _ = replog.testing.nothing
