"""Fault profiles, and the fault rates (`FaultProfile`) that a seed generates from them.

A seed first chooses which kinds of fault are enabled, then their rates (swarm testing, Groce et al.
2012). With all enabled together, faults mask each other: a cluster that never settles takes no
snapshot.

A profile limits that choice; `swarm` allows everything. A directed profile has fixed rates that
expose one class of bug quickly, and only its number of nodes is random.
"""

from __future__ import annotations

from dataclasses import asdict, dataclass, replace
from random import Random
from typing import Final


@dataclass(frozen=True, slots=True, kw_only=True)
class FaultProfile:
    """How strong each kind of fault is. 0: off.

    Rates are events in a virtual second of the whole cluster. Shares are probabilities.
    """

    nodes: int = 3
    clients: int = 4
    operations_per_second: float = 400.0
    # network
    drop: float = 0.0
    duplicate: float = 0.0
    reorder: float = 0.0
    """A message gets up to 30 ms of extra delay, so that later ones overtake it."""
    replay: float = 0.0
    """An old message is delivered again with a new one."""
    delay_us_max: int = 600
    partitions: float = 0.0
    resets: float = 0.0
    """Followers lose their connections to a live leader. Clients then read by lease at times."""
    losses_noticed: bool = True
    """Whether half of the partitions reset and refuse connections. If not, all are silent."""
    connection_faults: float = 0.0
    """A connection is reset, half-closed or stalled, or a link delays or fragments its data."""
    link_bytes_per_second: float = 0.0
    """The bandwidth of each link."""
    large_commands: float = 0.0
    """A command takes up to a second, which is several election timeouts, to cross such a link."""
    # processes
    crashes: float = 0.0
    """One node loses power or is killed."""
    blackouts: float = 0.0
    """All nodes lose power together."""
    restart_us_min: int = 1_000
    restart_us_max: int = 2_000_000
    pauses: float = 0.0
    drift: float = 0.0
    """Clocks run up to this share faster or slower."""
    # disks
    sync_us_max: int = 400
    slow_disks: float = 0.0
    """A disk becomes slow for a while. A sync then takes up to two seconds."""
    sync_failures: float = 0.0
    full_disks: float = 0.0
    bit_flips: float = 0.0
    corruption: float = 0.0
    """Files are corrupted on any number of nodes, as long as a good copy of everything is left."""
    fatal_corruption: bool = False
    """Corruption may also destroy the last copy. Only safety is checked then."""
    # administration
    transfers: float = 0.0
    changes: float = 0.0
    """Learners are added, promoted, demoted and removed."""
    replacements: float = 0.0
    """A node is wiped, and another one with an empty disk joins in its place."""
    snapshots: float = 0.0
    """Snapshots on request, besides those that nodes take by themselves."""
    slow_applies: float = 0.0
    slow_calls: float = 0.0
    """A state machine takes up to ten election timeouts for its next command, query or snapshot."""
    upgrades: float = 0.0
    """Nodes begin at cluster version 2, and are upgraded or rolled back. Never chosen by seed."""
    retimings: float = 0.0
    """A node is restarted with other timers, and clients read by lease. Never chosen by seed."""

    def without(self, name: str) -> FaultProfile:
        """The same fault rates, with the fault `name` disabled."""
        return replace(self, **{name: _CALM[name]})

    def active(self) -> list[str]:
        """Names of the faults that are on, always in the same order."""
        return [name for name, calm in _CALM.items() if name in _SHOWN and getattr(self, name) != calm]

    @property
    def is_only_slow(self) -> bool:
        """Whether links or calls are slow, and nothing fails. No election is then justified."""
        return bool(active := {*self.active()} - {"snapshots"}) and active <= {*_SLOWNESS}

    def describe(self) -> str:
        mine = asdict(self)
        parts = [
            f"{name}={mine[name]:.4g}" if isinstance(mine[name], float) else f"{name}={mine[name]}"
            for name in self.active()
        ]
        return f"{self.nodes} nodes, {self.clients} clients" + (", " + ", ".join(parts) if parts else ", no faults")


_NETWORK: Final = ("drop", "duplicate", "reorder", "replay", "delay_us_max", "partitions", "losses_noticed")
_PROCESS: Final = ("crashes", "blackouts", "pauses", "drift")
_DISK: Final = ("slow_disks", "sync_failures", "full_disks", "bit_flips")
_ADMINISTRATION: Final = ("transfers", "changes", "replacements", "snapshots", "slow_applies")
_FAULTS: Final = (*_NETWORK, *_PROCESS, *_DISK, *_ADMINISTRATION)
_SLOWNESS: Final = ("link_bytes_per_second", "large_commands", "slow_calls")
_SHOWN: Final = (
    *_FAULTS,
    "corruption",
    "fatal_corruption",
    "upgrades",
    "resets",
    "retimings",
    "connection_faults",
    *_SLOWNESS,
)
_CALM: Final = asdict(FaultProfile())
PROFILES: Final[dict[str, tuple[str, ...]]] = {
    "swarm": _FAULTS,
    "calm": (),
    "network": _NETWORK,
    "crash": ("crashes", "blackouts", "pauses", "drop"),
    "quick-restarts": ("crashes", "drop", "delay_us_max", "partitions"),
    "crash-loop": ("crashes", "partitions", "drop"),
    "disk": (*_DISK, "crashes", "blackouts"),
    "membership": (*_NETWORK, "crashes", "changes", "replacements", "transfers", "snapshots"),
    "snapshots": ("snapshots", "partitions", "crashes", "drop", "slow_applies", "transfers"),
}
"""The faults that each profile may enable."""
DIRECTED: Final[dict[str, FaultProfile]] = {
    "stale-messages": FaultProfile(
        operations_per_second=50.0,
        replay=0.9,
        reorder=0.2,
        delay_us_max=60_000,
        transfers=8.0,
        crashes=1.0,
        restart_us_max=100_000,
    ),
    "lost-tails": FaultProfile(
        clients=8,
        operations_per_second=500.0,
        drop=0.2,
        partitions=2.0,
        losses_noticed=False,
        crashes=4.0,
        blackouts=3.0,
        restart_us_max=100_000,
    ),
    "failing-disks": FaultProfile(operations_per_second=500.0, sync_failures=2.0, crashes=2.0, restart_us_max=100_000),
    "full-disks": FaultProfile(
        operations_per_second=500.0, full_disks=3.0, crashes=0.5, partitions=0.7, snapshots=1.0, restart_us_max=100_000
    ),
    "slow-syncs": FaultProfile(
        clients=8,
        operations_per_second=500.0,
        sync_us_max=30_000,
        slow_disks=1.5,
        partitions=1.5,
        transfers=3.0,
        crashes=2.0,
        blackouts=0.3,
        snapshots=1.0,
        restart_us_max=100_000,
    ),
    "rotting-disks": FaultProfile(operations_per_second=500.0, bit_flips=2.0, crashes=0.5, restart_us_max=100_000),
    "corruption": FaultProfile(
        operations_per_second=150.0,
        corruption=6.0,
        crashes=2.0,
        blackouts=0.7,
        partitions=0.5,
        snapshots=1.0,
        drop=0.02,
        duplicate=0.02,
        replay=0.05,
        restart_us_max=200_000,
    ),
    "fatal-corruption": FaultProfile(
        operations_per_second=150.0,
        corruption=10.0,
        fatal_corruption=True,
        crashes=2.0,
        blackouts=0.7,
        partitions=0.7,
        restart_us_max=200_000,
    ),
    "changing-members": FaultProfile(
        operations_per_second=300.0,
        changes=4.0,
        replacements=0.7,
        transfers=1.0,
        snapshots=2.0,
        crashes=2.0,
        partitions=1.0,
        drop=0.05,
        delay_us_max=20_000,
        restart_us_max=300_000,
    ),
    "everything": FaultProfile(
        clients=6,
        operations_per_second=500.0,
        drop=0.05,
        duplicate=0.05,
        reorder=0.1,
        replay=0.3,
        delay_us_max=20_000,
        partitions=1.0,
        crashes=2.0,
        blackouts=0.5,
        restart_us_max=300_000,
        pauses=1.0,
        drift=0.05,
        slow_disks=0.7,
        sync_failures=0.5,
        full_disks=0.5,
        bit_flips=0.2,
        transfers=1.0,
        changes=2.0,
        replacements=0.3,
        snapshots=2.0,
        slow_applies=1.0,
        connection_faults=1.0,
    ),
    "upgrades": FaultProfile(
        operations_per_second=200.0, upgrades=5.0, changes=0.7, snapshots=2.0, partitions=0.7, restart_us_max=200_000
    ),
    "resets": FaultProfile(
        clients=6, resets=3.0, crashes=1.5, reorder=0.05, replay=0.1, drop=0.02, drift=0.04, restart_us_max=300_000
    ),
    "retimings": FaultProfile(
        clients=6, operations_per_second=200.0, retimings=3.0, partitions=2.0, restart_us_max=50_000
    ),
    "interrupted-installs": FaultProfile(
        operations_per_second=3000.0, snapshots=2.0, crashes=3.0, partitions=1.0, restart_us_max=1_000_000
    ),
    "slow-links": FaultProfile(operations_per_second=50.0, link_bytes_per_second=100_000.0, large_commands=1.0),
    "slow-calls": FaultProfile(operations_per_second=100.0, slow_calls=2.0, snapshots=1.0),
    "slow-and-failing": FaultProfile(
        operations_per_second=100.0,
        link_bytes_per_second=100_000.0,
        large_commands=0.5,
        slow_calls=1.5,
        partitions=0.7,
        resets=1.0,
        crashes=0.7,
        transfers=1.0,
        restart_us_max=300_000,
    ),
}
"""The profiles with fixed rates. ``docs/internals/verification.md`` says what each one is for."""
ALL_PROFILES: Final = (*PROFILES, *DIRECTED)
_ALWAYS: Final = {
    "quick-restarts": ("crashes",),
    "crash-loop": ("crashes",),
    "membership": ("changes",),
    "snapshots": ("snapshots", "partitions"),
}
_STRENGTHS: Final[dict[str, tuple[float, ...]]] = {
    **dict.fromkeys(("drop", "duplicate", "reorder"), (0.01, 0.05, 0.2)),
    **dict.fromkeys(("bit_flips", "replacements", "sync_failures", "full_disks"), (0.1, 0.3)),
    "replay": (0.005, 0.05),
    "delay_us_max": (3_000, 20_000, 60_000),
    "drift": (0.02, 0.05, 0.3),
    "blackouts": (0.05, 0.3),
    "slow_applies": (0.2, 1.0),
}


def generate_faults(random: Random, profile: str = "swarm") -> FaultProfile:
    """Generate fault rates for `profile`. Raises KeyError for an unknown one."""
    if profile in DIRECTED:
        return replace(DIRECTED[profile], nodes=random.choice((3, 3, 5)))
    allowed, always = PROFILES[profile], _ALWAYS.get(profile, ())
    rates: dict[str, object] = {
        "nodes": random.choice((3, 3, 3, 5, 5, 4, 1, 2) if profile == "swarm" else (3, 3, 5)),
        "clients": random.randint(2, 8),
    }
    share = random.choice((0.15, 0.3, 0.5))
    for name in _FAULTS:
        on = random.random() < share
        value = _strength(random, name)
        if name in allowed and (on or name in always):
            rates[name] = value
    rates["operations_per_second"] = random.choice((50.0, 200.0, 500.0))
    if profile == "quick-restarts":
        rates["restart_us_max"], rates["crashes"] = 30_000, random.uniform(4, 15)
    elif profile == "crash-loop":
        rates["restart_us_max"], rates["crashes"] = 400_000, random.uniform(3, 10)
    elif random.random() < 0.3:
        rates["restart_us_max"] = 30_000
    if profile == "swarm" and random.random() < share:
        rates["resets"] = _strength(random, "resets")
    if profile in ("swarm", "network") and random.random() < share:
        rates["connection_faults"] = _strength(random, "connection_faults")
    return FaultProfile(**rates)  # type: ignore[arg-type]  # names and types are those of the fields


def _strength(random: Random, name: str) -> object:
    return False if name == "losses_noticed" else random.choice(_STRENGTHS.get(name, (0.2, 0.7, 2.0)))
