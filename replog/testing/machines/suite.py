"""`check_state_machine`, the test suite for state machines. See ``docs/state-machines.md``.

::

    def test_my_state_machine() -> None:
        replog.testing.check_state_machine(MyStateMachine, [b"add 3", b"add -9", b"reset"])

    def test_my_replicated_class() -> None:
        flags = Flags()
        replog.testing.check_state_machine(Flags, [encode_call(flags.put, "dark", True)])
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from random import Random
from typing import Final, NoReturn

from replog.sqlite import SQLiteStateMachine
from replog.statemachine import DiskStateMachine, HasStateFiles, StateMachine
from replog.testing.histories.history import Operation
from replog.testing.machines.checks import MALFORMED, Checks
from replog.testing.machines.crashes import CrashChecks, Reopen
from replog.testing.machines.determinism import ZONES, compare_processes
from replog.testing.machines.files import FileChecks
from replog.testing.machines.flushes import FlushChecks
from replog.testing.machines.hooks import StateMachineFault, release
from replog.testing.machines.loading import CheckedObjects, Made, NotAStateMachine, load, name_of, new, scratch_scope
from replog.testing.machines.workload import CommandsWorkload
from replog.testing.properties.ledger import PropertyBroken
from replog.testing.simulator.coverage import Coverage
from replog.testing.simulator.profiles import FaultProfile
from replog.testing.simulator.run import run
from replog.testing.simulator.simulator import Plan

__tracebackhide__ = True
"""Hides this module's frames in pytest's tracebacks."""

COMMANDS_GENERATED: Final = 200
"""How many commands to take from a generator function."""
FAULT_SECONDS: Final = 4.0
"""Virtual seconds of faults in each simulated cluster."""
_FAULTS: Final = FaultProfile(
    operations_per_second=300.0,
    crashes=2.0,
    blackouts=0.3,
    restart_us_max=500_000,
    snapshots=3.0,
    partitions=0.7,
    drop=0.01,
)
"""Many restarts and snapshots, which are the faults that a state machine notices.

Every third seed uses a random fault profile instead.
"""
_MACHINE_RULE: Final = "S15"
"""Equal index, equal state: the only property that a state machine can break."""

_REPORT: Final = "replog violated a guarantee; this is not a bug in your state machine. Please report it"

Commands = Sequence[bytes] | Callable[[Random], bytes]


class ReplogFault(AssertionError):
    """replog violated a guarantee to the state machine.

    This is a bug in replog. Please report it with the message.
    """


@dataclass(slots=True, kw_only=True)
class MachineReport:
    """What `check_state_machine` has checked. `notes` lists what it could not check."""

    machine: str
    commands: int = 0
    raising: int = 0
    """The number of commands that raised an exception."""
    cuts: int = 0
    """The number of snapshots that were restored, each into two machines."""
    crashes: int = 0
    """The number of restarts from the state machine's own storage."""
    flushes: int = 0
    """The number of flushes that were interleaved with commands and queries."""
    processes: int = 0
    seeds: int = 0
    coverage: Coverage = field(default_factory=Coverage)
    """Counts of the events in the simulated clusters."""
    notes: list[str] = field(default_factory=list)

    def describe(self) -> str:
        """Return a human-readable summary of what was checked."""
        met = self.coverage.counts
        lines = [
            f"{self.machine}: all rules hold",
            (
                f"  {self.commands} commands, {self.raising} of them raise; {self.cuts} snapshots restored;"
                f" {self.processes} processes compared"
            ),
        ]
        if self.crashes:
            lines.append(f"  {self.crashes} crashes between writes to its own storage")
        if self.flushes:
            lines.append(f"  {self.flushes} flushes interleaved with commands and queries")
        if self.seeds:
            lines.append(
                f"  {self.seeds} simulated clusters, {met['virtual seconds']} virtual seconds:"
                f" {met['operations answered']} operations answered,"
                f" {met['crashes'] + met['blackouts']} crashes, {met['elections']} elections, {met['partitions']}"
                f" partitions, {met['states restored']} states restored from snapshots"
            )
        return "\n".join(lines + [f"  note: {note}" for note in self.notes])


@scratch_scope()
def check_state_machine(
    machine: Made | str,
    commands: Commands,
    *,
    queries: Sequence[bytes] = (),
    seeds: int = 10,
    seed: int = 1,
    malformed: bool = True,
    compare_snapshots: bool = True,
    processes: bool = True,
    reopen: Reopen | None = None,
) -> MachineReport:
    """Check a state machine or replicated class against the rules that replication depends on.

    The rules are checked in this order, so that a bug shows in its simplest form:

    1. **results**: every command returns bytes, even a malformed one.
    2. **query**: a query does not change the state.
    3. **determinism**: processes with different hash seeds, clocks, time zones and random seeds
       agree.
    4. **error**: a command that raises does not change the state.
    5. **batch**: `apply_batch` is equivalent to `apply` for each command.
    6. **snapshot**: restoring a snapshot is equivalent to replaying the log, whatever the prior
       state.
    7. **durability**: after a crash between two writes, a state machine with its own storage holds
       exactly the index or checkpoint that it reports.
    8. **flush**: commands, queries and snapshots of a `DiskStateMachine` see the same state at
       every point of a flush, and a flush that fails or is never called loses nothing.
    9. **files**: the files of `HasStateFiles` match their listing, never change, are the same on
       every node, and restore the state.
    10. **cluster**: in simulated clusters with crashes, partitions and full disks, all replicas
        agree, and clients get the results of a single machine.

    Arguments:

    - `machine`: a class or function without arguments that returns a `StateMachine` or replicated
      objects, or its name as `module:Class`. Other processes import it by name.
    - `commands`: typical commands in a meaningful order, including some that fail, or a function
      that generates one from a `random.Random`. For objects, use `encode_call`.
    - `queries`: requests for `StateMachine.query`, or encoded calls of queries.
    - `seeds`: the number of simulated clusters, about a second each. 0 skips them.
    - `seed`: the seed of all random choices.
    - `malformed`: also apply malformed commands.
    - `compare_snapshots`: pass False if equal states may serialize differently, as sets do. The
      state machine then needs a `state_digest`.
    - `processes`: pass False if other processes cannot import the state machine.
    - `reopen`: for a state machine with `durable_index`, a function that takes a crashed instance,
      releases its storage without flushing, and returns a new instance on that storage. A
      `DiskStateMachine` needs none.

    Returns a `MachineReport`. Raises `StateMachineFault` for the first violated rule and
    `ReplogFault` for a bug in replog, both of which are `AssertionError`s, and `NotAStateMachine`
    for unusable arguments.
    """
    make = load(machine) if isinstance(machine, str) else machine
    name = machine if isinstance(machine, str) else getattr(machine, "__qualname__", repr(machine))
    first = new(make)
    if isinstance(first, CheckedObjects | SQLiteStateMachine):
        compare_snapshots = False  # it has a digest of the whole state
    if first.durable_index():
        raise NotAStateMachine(
            f"{name} already has state (durable_index is {first.durable_index()}): each new instance must be empty"
        )
    random = Random(f"{seed} commands")
    tried = _commands(commands, random, malformed=malformed)
    report = MachineReport(machine=name, commands=len(tried))

    checks = Checks(make, tried, queries, compare_snapshots=compare_snapshots)
    report.raising, report.cuts = len(checks.reference.raising), len(checks.cuts)
    report.notes += _omissions(first, checks)
    if processes:
        path = machine if isinstance(machine, str) else name_of(make)
        if difference := compare_processes(path, tried, queries, compare_snapshots=compare_snapshots):
            raise StateMachineFault(
                "determinism",
                f"{difference}. The processes differ in hash seed, random numbers, clock and time zone: look for"
                " the order of a set, hash(), id(), random, uuid, time, datetime",
            )
        report.processes = len(ZONES)
    else:
        report.notes.append("determinism was not checked across processes")
    checks.check_errors()
    checks.check_batches(random)
    checks.check_steps()
    checks.check_snapshots()
    if isinstance(first, DiskStateMachine):
        report.crashes = CrashChecks(checks).check_checkpoints()
        report.flushes = FlushChecks(checks).check()
        if isinstance(first, HasStateFiles) and not FileChecks(checks).check():
            report.notes.append("no snapshot listed a state file: transfers of files were not checked")
    elif reopen is not None:
        report.crashes = CrashChecks(checks).check_durable_index(reopen)
    elif type(first).durable_index is not StateMachine.durable_index:
        report.notes.append("it has a durable_index, but no `reopen` was given: crashes were not checked")
    for number in range(seed, seed + seeds):
        _simulate(report, number, commands, checks)
    return report


def _commands(commands: Commands, random: Random, *, malformed: bool) -> list[bytes]:
    """The commands to apply, with malformed ones mixed in."""
    tried = [commands(random) for _ in range(COMMANDS_GENERATED)] if callable(commands) else list(commands)
    for one in tried:
        if not isinstance(one, bytes):
            raise NotAStateMachine(f"a command is bytes; found a {type(one).__name__}, {one!r}")
    if not tried:
        raise NotAStateMachine("there are no commands: pass some that are typical of the state machine")
    for one in MALFORMED if malformed else ():
        tried.insert(random.randint(0, len(tried)), one)
    return tried


def _omissions(machine: StateMachine, checks: Checks) -> Iterator[str]:
    if not checks.reference.raising:
        yield "no command raised, so it was not checked that a failing command changes nothing"
    if not checks.queries and type(machine).query is not StateMachine.query:
        yield "it implements query, but no queries were given"
    if not any(checks.reference.digests):
        if checks.compare_snapshots:
            yield "it has no state_digest: in production, nodes compare only the results of commands"
        else:
            yield "it has no state_digest and its snapshots are not compared: states were compared only by results"


@scratch_scope()
def _simulate(report: MachineReport, seed: int, commands: Commands, checks: Checks) -> None:
    """Run one simulated cluster. Raises `StateMachineFault` or `ReplogFault`."""
    tried = checks.commands
    generate = commands if callable(commands) else (lambda random: tried[int(random.random() * len(tried))])
    workload = CommandsWorkload(checks.make, generate, checks.queries, compare_snapshots=checks.compare_snapshots)
    history: list[Operation] = []
    again = f"(simulated cluster, seed {seed}: check_state_machine(..., seeds=1, seed={seed}) reproduces it)"
    plan = Plan(seed=seed, fault_seconds=FAULT_SECONDS, faults=None if seed % 3 == 0 else _FAULTS)
    try:
        result = run(plan, workload=workload, history=history)
    except Exception as error:  # replog's, unless the workload has recorded a fault of the state machine
        if workload.fault is not None:
            raise StateMachineFault("cluster", f"{workload.fault} {again}") from error
        raise ReplogFault(f"{_REPORT}: {type(error).__name__}: {error} {again}") from error
    finally:
        while workload.unwritten:
            release(workload.unwritten.popitem()[1])
    broken: PropertyBroken | None = result.broken
    wrong = ""
    try:
        if workload.fault is None and broken is None:
            wrong = workload.validate(history)
    except PropertyBroken as error:
        broken = error
    except StateMachineFault as error:
        workload.fault = error
    if workload.fault is not None:
        raise StateMachineFault("cluster", f"{workload.fault} {again}") from workload.fault
    if wrong or broken is not None or workload.machines_differ() or workload.fault_of_replog():
        _blame(broken, wrong, workload, f"{again}\n" + "\n".join(result.trace[-12:]))
    report.seeds += 1
    report.coverage.merge(result.coverage)
    report.coverage.add("states restored", workload.restored)


def _blame(broken: PropertyBroken | None, wrong: str, workload: CommandsWorkload, again: str) -> NoReturn:
    """Raise `StateMachineFault` if equal commands led to divergence, otherwise `ReplogFault`.

    `wrong` describes a wrong result that a client got.
    """
    replog_violation = workload.fault_of_replog()
    differ = bool(wrong) or ((broken is None or broken.name == _MACHINE_RULE) and workload.machines_differ())
    what = wrong or str(broken or "the same commands led two state machines to different states or results" * differ)
    if differ and not replog_violation:
        raise StateMachineFault("cluster", f"{what} {again}") from broken
    raise ReplogFault(f"{_REPORT}: {'; '.join(filter(None, (what, replog_violation)))} {again}") from broken


__all__ = ["MachineReport", "NotAStateMachine", "ReplogFault", "StateMachineFault", "check_state_machine"]
