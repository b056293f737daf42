"""Breadth-first enumeration, sampling and replay.

The simulator is deterministic, so a forked process is a copy of the whole cluster. A prefix runs
once, and each step after it runs in a fork.
"""

from __future__ import annotations

import gc
import os
import pickle
import time
import traceback
from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Iterator
from dataclasses import dataclass, field
from functools import partial
from random import Random

from tests.simulation.sequences.oracle import Violation
from tests.simulation.sequences.steps import FAMILIES, Family, Sequence, Step
from tests.simulation.sequences.world import NoEffect, Undecidable, World, founded


@dataclass(slots=True)
class Outcome:
    sequence: Sequence
    has_effect: bool = True
    violation: str = ""
    exceptions: frozenset[str] = frozenset()
    """Those that the last step and the end have needed."""
    had_to_heal: bool = False
    operator_steps: frozenset[str] = frozenset()
    """What an operator had to do before the cluster healed."""
    summary: Hashable = None
    """The state after the last step; None if the sequence cannot be continued."""


@dataclass(slots=True)
class Tally:
    name: str
    sequences: int = 0
    without_effect: int = 0
    merged: int = 0
    healed: int = 0
    seconds: float = 0.0
    exceptions: Counter[str] = field(default_factory=Counter)
    operator_steps: Counter[str] = field(default_factory=Counter)
    violations: list[str] = field(default_factory=list)

    def add(self, outcome: Outcome, report: Callable[[str], None] | None) -> None:
        self.sequences += outcome.has_effect
        self.without_effect += not outcome.has_effect
        self.healed += outcome.had_to_heal
        self.exceptions.update(outcome.exceptions)
        self.operator_steps.update(outcome.operator_steps)
        if outcome.violation:
            self.violations.append(f"'{outcome.sequence}' {outcome.violation}")
            if report is not None:
                report(self.violations[-1])

    def __str__(self) -> str:
        head = (
            f"{self.name}: {self.sequences} sequences in {self.seconds:.0f} s, {len(self.violations)} violations, "
            f"{self.healed} had to heal and did, {self.without_effect} steps without effect, {self.merged} merged"
        )
        counts = sorted(self.exceptions.items())
        counts += [(f"needed {step}", count) for step, count in sorted(self.operator_steps.items())]
        return "\n".join([head, *(f"    {count:6} {name}" for name, count in counts)])


def replay(sequence: Sequence, log: Callable[[str], None] | None = None) -> Outcome:
    """Run one sequence in this process. Its outcome has the exceptions of all steps."""
    with founded(sequence.size, sequence.seed, log) as world:
        outcome = _run(world, sequence._replace(steps=()), sequence.steps)
        if outcome.violation:
            world.run(world.describe())
        return outcome


def enumerate_sequences(
    size: int,
    depth: int,
    *,
    family: Family = FAMILIES["disks"],
    nodes_max: int | None = None,
    seed: int = 0,
    shard: tuple[int, int] = (0, 1),
    merge: bool = False,
    report: Callable[[str], None] | None = None,
) -> Iterator[Tally]:
    """Run all sequences of up to `depth` steps, and yield a tally for each length.

    - `nodes_max`: leave out the steps of more nodes than this.
    - `shard`: (index, count). Shards divide the longest sequences, and all run the shorter ones.
    - `merge`: continue only the first sequence of each `World.summary`. It may miss defects.

    A sequence is not continued after a violation in one of its steps.
    """
    with founded(size, seed) as world:
        frontier, seen = [Sequence(size, seed=seed)], {world.summary()}
        for length in range(1, depth + 1):
            tally, began = Tally(f"size {size}, length {length}"), time.monotonic()
            prefixes, frontier = frontier[shard[0] :: shard[1]] if length == depth else frontier, []
            for prefix in prefixes:
                for outcome in _in_fork(partial(_continuations, world, prefix, family, nodes_max)):
                    tally.add(outcome, report)
                    if merge and outcome.summary in seen:
                        tally.merged += 1
                    elif outcome.summary is not None:
                        seen.add(outcome.summary)
                        frontier.append(outcome.sequence)
            tally.seconds = time.monotonic() - began
            yield tally


def sample(
    size: int, length: int, seeds: Iterable[int], family: Family, report: Callable[[str], None] | None = None
) -> Tally:
    """Run one random sequence for each seed, which also determines its timing."""
    tally, began = Tally(f"size {size}, samples of length {length}"), time.monotonic()
    for seed in seeds:
        tally.add(_in_fork(partial(_sample, size, length, seed, family)), report)
    tally.seconds = time.monotonic() - began
    return tally


def _sample(size: int, length: int, seed: int, family: Family) -> Outcome:
    chance = Random(f"sample {size} {length} {seed}")

    def steps(world: World) -> Iterator[Step]:
        for _ in range(length):
            choices = world.choices(family.sampled)
            kind = chance.choice(sorted({step.kind for step in choices}))
            choices = [step for step in choices if step.kind == kind]
            # Faults of many nodes leave little for the later steps to break.
            yield chance.choices(choices, [len(step.nodes or "-") ** -2 for step in choices])[0]

    with founded(size, seed) as world:
        return _run(world, Sequence(size, seed=seed), steps(world))


def _continuations(world: World, prefix: Sequence, family: Family, nodes_max: int | None) -> list[Outcome]:
    for step in prefix.steps:
        world.run(world.step(step))
    world.oracle.exceptions.clear()
    steps = [step for step in world.choices(family.enumerated) if nodes_max is None or len(step.nodes) <= nodes_max]
    return [_in_fork(partial(_run, world, prefix, [step])) for step in steps]


def _run(world: World, prefix: Sequence, steps: Iterable[Step]) -> Outcome:
    outcome = Outcome(prefix)
    try:
        for step in steps:
            outcome.sequence = outcome.sequence.then(step)
            world.run(world.step(step))
        outcome.summary = world.summary()
        outcome.had_to_heal = world.run(world.finish())
    except NoEffect:
        outcome.has_effect = False
    except Undecidable as exception:
        world.oracle.exceptions.add(str(exception))
    except Violation as violation:
        outcome.violation = str(violation)
    except Exception as error:  # noqa: BLE001 - reported with its sequence
        outcome.violation = f"internal error: {error!r}"
        world.say(traceback.format_exc())
    outcome.exceptions = frozenset(world.oracle.exceptions)
    outcome.operator_steps = frozenset(world.operator_steps)
    return outcome


def _in_fork(work):
    """Return `work()`, which runs in a copy of this process."""
    reading, writing = os.pipe()
    if not (child := os.fork()):
        status = 1
        try:
            gc.disable()  # a collection would copy every page
            os.close(reading)
            with open(writing, "wb") as pipe:
                pickle.dump(work(), pipe)
            status = 0
        except Exception:  # noqa: BLE001 - the fork must not return
            traceback.print_exc()
        finally:
            os._exit(status)
    os.close(writing)
    with open(reading, "rb") as pipe:
        result = pipe.read()
    if os.waitpid(child, 0)[1]:
        raise RuntimeError(f"the fork failed in {work}")
    return pickle.loads(result)
