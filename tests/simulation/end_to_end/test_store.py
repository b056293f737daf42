"""Transactions, leases and watches of the store as they ship, under seeded faults."""

from __future__ import annotations

from collections import Counter
from typing import Any

import pytest

from replog.kv.leases import Leases
from replog.kv.versions.version import Version
from replog.kv.watch import Watch, WatchQueue
from replog.node.reads import Reads
from replog.testing.shell.cluster import VirtualNode
from tests.simulation.end_to_end.ledger import Broken
from tests.simulation.end_to_end.store import run_store
from tests.support.sweeps import fresh_seeds, sweep

pytestmark = pytest.mark.long

SEEDS = range(3)


@pytest.mark.slow
def test_what_users_of_the_store_saw_holds_under_faults() -> None:
    met: Counter[str] = Counter()
    for seed in SEEDS:
        met += run_store(seed)

    for kind in ("txn", "range", "watch", "renew"):
        assert met[f"{kind} ok"] > 2 * len(SEEDS), f"runs with next to no {kind} are no evidence"
    assert met["watch broken"]
    assert met["compact ok"]


@pytest.mark.parametrize("seed", SEEDS)
def test_the_disk_engine_holds_under_faults(seed: int) -> None:
    assert run_store(seed, on_disk=True)["txn ok"]


@pytest.mark.timeout(0)
def test_sweep_for_a_run_that_breaks_a_promise_of_the_store() -> None:
    for seed in fresh_seeds():
        run_store(seed, on_disk=seed % 5 == 0)


def run_seeds(first_seed: int, count: int) -> None:
    for seed in range(first_seed, first_seed + count):
        run_store(seed)


async def skip_the_quorum(self: VirtualNode, **_: Any) -> int:
    return self.applied_index


def always(_: Reads) -> bool:
    return True


grant, take, add = Leases.grant, WatchQueue.take, WatchQueue.add


def end_early(self: Leases, lease: int, ttl: int, now: int) -> None:
    grant(self, lease, ttl, now - 300)


def do_not_renew(self: Leases, lease: int, _now: int) -> int:
    return self.by_id[lease].ttl if lease in self.by_id else 0


def skip_some(self: WatchQueue) -> dict[Watch, Any]:
    return {watch: versions[-1:] for watch, versions in take(self).items()}


def turn_around(self: WatchQueue) -> dict[Watch, Any]:
    return {watch: versions[::-1] for watch, versions in take(self).items()}


def keep_what_is_queued(self: WatchQueue, watch: Watch, version: Version) -> None:
    add(self, watch, version)
    if version.revision % 7 == 0 and watch not in self.behind:
        watch.next = version.revision
        self.hub.leave(watch)
        self.behind[watch] = None


PLANTED: dict[str, tuple[type, str, object, int]] = {
    "reads are answered without asking the others": (VirtualNode, "read_barrier", skip_the_quorum, 8),
    "every node takes itself for a leader with a lease": (Reads, "has_newest_state", always, 37),
    "leases end a little early": (Leases, "grant", end_early, 16),
    "a renewal is answered and does nothing": (Leases, "renew", do_not_renew, 5),
    "a watch loses events": (WatchQueue, "take", skip_some, 6),
    "a watch gets events out of order": (WatchQueue, "take", turn_around, 11),
    "a slow watch gets events twice": (WatchQueue, "add", keep_what_is_queued, 5),
}
"""Where a fault is planted, and a seed that finds it.

If the code has moved that seed, some more are tried.
"""


@pytest.mark.slow
@pytest.mark.parametrize("fault", sweep(PLANTED, always=["a watch loses events"]))
def test_runs_find_a_fault_of_the_store_that_is_planted(fault: str, monkeypatch: pytest.MonkeyPatch) -> None:
    place, name, wrong, first_seed = PLANTED[fault]
    monkeypatch.setattr(place, name, wrong)

    with pytest.raises(Broken, match="no order explains"):
        run_seeds(first_seed, 30)
