"""Runs a generated history, deploys generated new code, and checks the cluster against a model.

The code version stays the same, as if the fingerprint had missed the change, so the checks of a
replay must find it. `tests.simulation.rollout` covers changes of the version. The property:

- No node ever answers a read with a state that the model did not have, and no linearizable read
  misses an acknowledged command.
- Either all nodes end up serving the model's state, and then follow the model of the new code.
- Or a node refuses, naming a command that replays differently. The old code then starts on all
  nodes with the model's state, and the remedy in the refusal works.
- A harmless change is neither refused nor counted as a divergence.
"""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from contextlib import suppress
from copy import deepcopy
from dataclasses import dataclass
from enum import Enum, auto
from random import Random
from typing import NamedTuple

from replog.cluster_version import NEWEST_VERSION, VERSION_16
from replog.errors import ApplicationOutdated, DeadlineExceeded, LocalFailure, NodeStopped, ReplayDiverged, Unavailable
from replog.testing.shell import VirtualCluster, run
from replog.testing.shell.hosts import HOST
from tests.machinery.mutants.planting import Edit, Mutant, planted

FAILED = "the command failed"
WORDS = ("", "a", "bc", "déf", "ghij")
_TIMERS = {"tick_ms": 50, "heartbeat_ticks": 2, "election_timeout_ticks_min": 8, "election_timeout_ticks_max": 16}
_EDITED_SCHEMA = "`schema` is not the one"
_POLL_SECONDS = 0.3
_SETTLE_SECONDS_MAX = 40
_AFTER_REFUSAL_SECONDS = 4
"""Longer than a node waits for a silent peer, so that a wrong decision of the others shows."""


class Violation(AssertionError):
    """The property does not hold."""


class Rejected(Exception):
    """A command fails in the model."""


class Ending(Enum):
    UPGRADED = auto()
    REPAIRED = auto()
    """Upgraded, after a divergence was detected."""
    REFUSED_AT_START = auto()
    REFUSED_LATER = auto()
    """A node refused after its start had returned."""
    INCOMPATIBLE = auto()
    """Refused because the code has no place for stored state or for a logged command."""


class Call(NamedTuple):
    command: str
    n: int
    word: str


class Case(ABC):
    """Two releases of a generated application, and a model of both. States are plain data."""

    change: str
    is_harmless: bool
    changed_command: str | None = None
    """The command that must not be proposed while the releases are mixed."""
    edits_schema = False
    """Whether the new release has another SQL `schema`, which a stored database refuses."""
    may_misfit = False
    """Whether it has `spoil`, which sets or clears a value that the old release cannot encode."""

    @abstractmethod
    def machine(self, *, is_new):
        """The state machine for one start of a node."""

    @abstractmethod
    def random_call(self, random, *, is_new):
        """A call of a command that the release has."""

    @abstractmethod
    async def propose(self, node, call, *, is_new):
        """The result, or `FAILED`."""

    @abstractmethod
    async def read(self, node, consistency, *, is_new):
        """The node's state, in the form of the model's."""

    @abstractmethod
    def initial(self, *, is_new):
        """The model's state before the first command."""

    @abstractmethod
    def apply(self, state, call, *, is_new):
        """Change the model's `state`, and return the result. Raises `Rejected`."""

    @abstractmethod
    def upgraded(self, state):
        """The states that may follow `state` once the new release is in force."""

    @abstractmethod
    def shared(self, state):
        """The part of a state that is defined while the releases are mixed."""

    def step(self, state, call, *, is_new):
        """The outcome of a call in the model, and the next state."""
        after = deepcopy(state)
        try:
            return self.apply(after, call, is_new=is_new), after
        except Rejected:
            return FAILED, state

    def replays_differently(self, state, call):
        """Whether the new release gives the call another outcome or effect in `state`."""
        then, old = self.step(state, call, is_new=False)
        for upgraded in self.upgraded(state):
            now, new = self.step(upgraded, call, is_new=True)
            if (then, self.shared(old)) != (now, self.shared(new)):
                return True
        return False

    def starts_differently(self):
        """Whether a replay differs even before its first command."""
        return False


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """How the history is run and the new release deployed."""

    batches: tuple[int, ...]
    """The history: the numbers of commands that are proposed concurrently."""
    snapshots: dict[str, int]
    """By node: the batch after which it takes a snapshot."""
    order: tuple[str, ...]
    killed: frozenset[str]
    """The others stop cleanly."""
    wiped: str | None
    style: str
    """`together`; `rolling`; or `hurried`, which rolls without waiting for a node to serve."""
    pause_seconds: float
    """After the last acknowledgement. With 0, the followers have not applied that command."""
    start_delays: tuple[float, ...]
    is_retried: bool
    """After a refusal the new release is started once more, as a supervisor would."""
    digest_entries: int

    @classmethod
    def generate(cls, random):
        names = [f"n{number}" for number in range(1, random.choice((1, 2, 2, 3, 3, 3)) + 1)]
        batches = tuple(random.choice((1, 1, 1, 2, 5)) for _ in range(random.randint(2, 12)))
        kill_share = random.choice((0.0, 0.6, 0.6, 1.0, 1.0))
        return cls(
            batches=batches,
            snapshots={name: random.randrange(len(batches)) for name in names if random.random() < 0.4},
            order=tuple(random.sample(names, len(names))),
            killed=frozenset(name for name in names if random.random() < kill_share),
            # A smaller cluster has no quorum without the wiped node.
            wiped=random.choice(names) if len(names) == 3 and random.random() < 0.3 else None,
            style=random.choice(("together", "together", "together", "rolling", "rolling", "hurried")),
            pause_seconds=random.choice((0, 0, 0.6)),
            start_delays=tuple(random.choice((0, 0, 0.1, 1.0)) for _ in names),
            is_retried=random.random() < 0.3,
            digest_entries=random.choice((4, 4096)),
        )


class Deployment:
    def __init__(self, case, plan, random):
        self._case, self._plan, self._random = case, plan, random
        self._upgraded = set()
        # No snapshot can be taken meanwhile, so a cluster could not repair its nodes.
        self._has_misfit = case.may_misfit and len(plan.order) == 1 and not plan.snapshots
        version = VERSION_16 if self._has_misfit else NEWEST_VERSION  # later ones refuse the value
        self._cluster = VirtualCluster(
            lambda: case.machine(is_new=HOST.get().name in self._upgraded),
            count=len(plan.order),
            cluster_options={**_TIMERS, "state_digest_entries": plan.digest_entries},
            node_options={"code_version": "unchanged", "cluster_version_max": version},
        )
        self._state = case.initial(is_new=False)
        self._readable = [case.shared(self._state)]
        """The states that a read may return, oldest first."""
        self._acknowledged = 0
        """The first position in `_readable` that a linearizable read may return."""
        self._differing = {1} if case.starts_differently() else set()
        """The log indexes that the new release replays differently."""
        self._start_errors = {}
        self._divergences = 0
        self._wrong_reads = []

    async def run(self):
        readers = []
        try:
            await self._start(self._cluster.names, is_new=False)
            await self._spoil(on=True)
            await self._run_history()
            readers = [
                asyncio.create_task(self._keep_reading(name, consistency))
                for name in self._cluster.names
                for consistency in ("linearizable", "stale")
            ]
            await (self._deploy_together() if self._plan.style == "together" else self._deploy_rolling())
            ending = await (self._roll_back() if self._refusals() else self._use_new_release())
            self._check_reads()
            return ending
        finally:
            for reader in readers:
                reader.cancel()
            await asyncio.gather(*readers, return_exceptions=True)
            await self._cluster.stop()

    # -- commands --

    async def _run_history(self):
        for number, size in enumerate(self._plan.batches):
            await self._cluster.advance(self._random.choice((0, 0, 0, 0.3)))
            calls = [self._case.random_call(self._random, is_new=False) for _ in range(size)]
            await self._propose(calls, is_new=False)
            for name, batch in self._plan.snapshots.items():
                if batch == number:
                    await self._cluster.nodes[name].read_barrier()
                    await self._cluster.nodes[name].take_snapshot()
        await self._pause()

    async def _spoil(self, *, on):
        if self._has_misfit:
            await self._case.spoil(self._cluster.nodes[await self._cluster.leader()], on=on)

    async def _pause(self):
        # Wiping the only node that has applied a command destroys the only record of its outcome.
        seconds = 0.6 if self._plan.wiped in self._cluster.leaders() else self._plan.pause_seconds
        if seconds:
            await self._cluster.advance(seconds)

    async def _propose(self, calls, *, is_new):
        """Propose `calls` concurrently at the leader, and compare the outcomes with the model's."""
        case, name = self._case, await self._cluster.leader()
        node = self._cluster.nodes[name]
        before = await node.read_barrier()
        expected, differing = [], []
        for position, call in enumerate(calls):
            is_first = len(self._readable) == 1
            if not is_new and (case.replays_differently(self._state, call) or (is_first and case.starts_differently())):
                differing.append(position)
            outcome, self._state = case.step(self._state, call, is_new=is_new)
            expected.append(outcome)
            self._readable.append(case.shared(self._state))
        outcomes = await asyncio.gather(*(case.propose(node, call, is_new=name in self._upgraded) for call in calls))
        if outcomes != expected:
            raise Violation(f"{name} acknowledged {outcomes} for {calls}; the model has {expected}")
        self._acknowledged = len(self._readable) - 1
        internal = node.applied_index - before - len(calls)  # these entries may precede any command
        self._differing.update(before + 1 + position + shift for position in differing for shift in range(internal + 1))

    # -- reads --

    async def _read(self, name, consistency="linearizable"):
        """A node's state, or None if it does not serve. Records a wrong read."""
        node, oldest = self._cluster.nodes.get(name), self._acknowledged if consistency == "linearizable" else 0
        if node is None:
            return None
        with suppress(Unavailable, DeadlineExceeded, NodeStopped, ApplicationOutdated):
            state = await self._case.read(node, consistency, is_new=name in self._upgraded)
            if self._case.shared(state) not in self._readable[oldest:]:
                self._wrong_reads.append(f"a {consistency} read at {name} returned {state}")
            return state
        return None

    async def _keep_reading(self, name, consistency):
        while True:
            try:
                await self._read(name, consistency)
            except Exception as error:  # noqa: BLE001 - reported by `_check_reads`
                self._wrong_reads.append(f"a {consistency} read at {name} raised {error!r}")
            await asyncio.sleep(_POLL_SECONDS * self._random.uniform(0.1, 1.9))

    def _check_reads(self):
        if self._wrong_reads:
            raise Violation(f"{self._wrong_reads[0]}; the model has {self._state}")

    async def _settle(self, candidates=None):
        """The state once all nodes serve, the same one of any `candidates`; None if one refuses."""
        states = []
        with suppress(TimeoutError):
            async with asyncio.timeout(_SETTLE_SECONDS_MAX):
                while not self._refusals():
                    states = await asyncio.gather(*map(self._read, self._cluster.names))
                    self._check_reads()
                    if None not in states and (
                        candidates is None or any(all(each == one for each in states) for one in candidates)
                    ):
                        return states[0]
                    await asyncio.sleep(_POLL_SECONDS)
                return None
        reasons = {name: node.not_ready_reason() for name, node in self._cluster.nodes.items()}
        raise Violation(f"the nodes neither agree nor refuse: {reasons}, {states}; the model has {candidates}")

    async def _expect(self, candidates, when):
        state = await self._settle(candidates)
        if state is None:
            raise Violation(f"refused {when}: {self._refusals()}")
        self._state = candidates[candidates.index(state)]  # an equal state may have other types of numbers

    # -- stopping and starting --

    def _refusals(self):
        failures = {name: node.failure for name, node in self._cluster.nodes.items() if node.failure}
        for name, node in self._cluster.nodes.items():  # a node that refuses a peer's snapshot waits for another
            if self._case.edits_schema and _EDITED_SCHEMA in (reason := node.not_ready_reason() or ""):
                failures.setdefault(name, LocalFailure(reason))
        return {**failures, **self._start_errors}

    def _count_divergences(self, names):
        self._divergences += sum(self._cluster.nodes[name].status().divergences for name in names)
        if self._divergences and self._case.is_harmless:
            raise Violation("a harmless change was counted as a divergence")

    async def _halt(self, names, killed=()):
        running = [name for name in names if name in self._cluster.nodes]
        failed = [name for name in running if self._cluster.nodes[name].failure]
        self._count_divergences(set(running) - set(failed))
        for name in running:
            if name in killed and name not in failed:
                self._cluster.kill(name)
        if clean := [name for name in running if name in self._cluster.nodes]:
            await self._cluster.stop(*clean)

    async def _start(self, names, *, is_new):
        async def start(name, delay):
            await asyncio.sleep(delay)
            (self._upgraded.add if is_new else self._upgraded.discard)(name)
            self._start_errors.pop(name, None)
            try:
                await (self._start_edited(name) if is_new and self._case.edits_schema else self._cluster.start(name))
            except (ApplicationOutdated, LocalFailure) as error:
                self._start_errors[name] = error

        await asyncio.gather(*map(start, names, self._plan.start_delays))

    async def _start_edited(self, name):
        """A start that needs a peer's snapshot does not return while the node refuses each one."""
        start = asyncio.create_task(self._cluster.start(name))
        while not (await asyncio.wait([start], timeout=_POLL_SECONDS))[0]:
            if _EDITED_SCHEMA in str(refusal := self._refusals().get(name)):
                self._cluster.kill(name)
                start.cancel()
                await asyncio.gather(start, return_exceptions=True)
                raise refusal
        start.result()

    async def _replace(self, names):
        await self._halt(names, self._plan.killed)
        if self._plan.wiped in names:
            self._cluster.disks[self._plan.wiped].wipe()
        if self._upgraded | set(names) == set(self._cluster.names):
            self._readable += map(self._case.shared, self._case.upgraded(self._state))
        await self._start(names, is_new=True)

    async def _deploy_together(self):
        await self._replace(self._plan.order)
        await self._settle(self._case.upgraded(self._state))

    async def _deploy_rolling(self):
        *others, last = self._plan.order
        for name in others:
            await self._replace([name])
            if self._plan.style == "rolling" and await self._settle() is not None:
                calls = [self._case.random_call(self._random, is_new=False) for _ in range(3)]
                await self._propose(
                    [each for each in calls if each.command != self._case.changed_command], is_new=False
                )
                await self._pause()
            if self._refusals():
                return
        await self._replace([last])
        await self._settle(self._case.upgraded(self._state))

    # -- the two endings --

    async def _use_new_release(self):
        await self._expect(self._case.upgraded(self._state), "after serving")
        await self._cluster.advance(0.5)  # for the announcement, if it changes nothing visible
        for _ in range(3):
            await self._propose([self._case.random_call(self._random, is_new=True) for _ in range(3)], is_new=True)
        await self._expect([self._state], "after new commands")
        await self._halt(self._cluster.names, self._plan.killed)
        await self._start(self._cluster.names, is_new=True)
        await self._expect([self._state], "at a restart without a change")
        self._count_divergences(self._cluster.names)
        return Ending.REPAIRED if self._divergences else Ending.UPGRADED

    def _check_refusals(self):
        for name, error in self._refusals().items():
            is_edit = self._case.edits_schema and _EDITED_SCHEMA in str(error)
            if self._case.is_harmless or not (is_edit or isinstance(error, ApplicationOutdated)):
                raise Violation(f"{name} stopped without cause: {error!r}") from error
            if "may not replay" in str(error):  # the node with the record has found the difference
                if not self._differing:
                    raise Violation(f"all entries replay alike; {name} says: {error}")
            elif isinstance(error, ReplayDiverged):
                is_named = f" {error.first_index} " in str(error) and f" {error.last_index} " in str(error)
                if not (is_named and any(error.first_index <= index <= error.last_index for index in self._differing)):
                    raise Violation(f"the entries {sorted(self._differing)} replay differently; {name} says: {error}")

    async def _roll_back(self):
        names = self._cluster.names
        self._check_refusals()
        if self._plan.is_retried:
            refused = list(self._refusals())
            await self._halt(refused)
            await self._start(refused, is_new=True)
        await self._cluster.advance(_AFTER_REFUSAL_SECONDS)
        self._check_refusals()
        errors = self._refusals().values()
        if not any(isinstance(error, ReplayDiverged) for error in errors):
            ending = Ending.INCOMPATIBLE
        else:
            ending = Ending.REFUSED_AT_START if len(self._start_errors) == len(errors) else Ending.REFUSED_LATER

        await self._halt(names, self._plan.killed)
        self._start_errors.clear()
        await self._start(names, is_new=False)
        await self._expect([self._state], "by the old release")

        if ending is not Ending.INCOMPATIBLE and not self._case.edits_schema:
            await self._spoil(on=False)
            await self._halt(names)
            await self._start(names, is_new=True)
            await self._expect(self._case.upgraded(self._state), "after a clean stop of the old release")
        return ending


def check(case, seed):
    """Run one deployment of `case`, and return its `Ending`. Raises `Violation`."""
    plan = Plan.generate(Random(f"plan {seed}"))

    async def main():
        return await Deployment(case, plan, Random(f"history {seed}")).run()

    try:
        return run(main(), seed=seed)
    except Exception as error:
        error.add_note(f"seed {seed}, change: {case.change}\n{plan}\n{case}")
        raise


def check_all(check_seed, seeds):
    """Check every seed, also after a violation. Each kind of ending must occur."""
    endings, violations = set(), {}
    for seed in seeds:
        try:
            endings.add(check_seed(seed))
        except Violation as error:
            violations[seed] = error
    if violations:
        raise ExceptionGroup(f"the property fails for the seeds {list(violations)}", list(violations.values()))
    assert endings == set(Ending)


def is_found(mutant, check_seed, seeds):
    """Whether one of `seeds` violates the property with `mutant`, but not without it."""
    for seed in seeds:
        try:
            with planted(mutant):
                check_seed(seed)
        except Violation:
            check_seed(seed)
            return True
    return False


MUTANTS = (
    Mutant(
        name="no_replay_check",
        breaks="A node does not compare its replay with its own record.",
        edits=(Edit("replog.replica.audit.replay", "Replay.at_stop", "mark.time != time", "True"),),
        kills=(),
    ),
    Mutant(
        name="no_state_check",
        breaks="A replay compares the outcomes of commands, but not their effect.",
        edits=(Edit("replog.replica.audit.replay", "Replay.at_stop", "self._check_state(mark)", "pass"),),
        kills=(),
    ),
    Mutant(
        name="never_late",
        breaks="A node trusts its outcome of a command that a peer has applied with older code.",
        edits=(
            Edit(
                "replog.replica.audit.auditor",
                "Auditor.may_apply",
                "self._verification.applies_late(first, last)",
                "pass",
            ),
        ),
        kills=(),
    ),
)
