"""The safety properties S1 to S19, one per file, checked at every step of a simulated run.

`base` defines the hooks, and `ledger` the ground truth that nodes are compared with. The liveness
properties L1 to L3 are in `replog.testing.simulator.liveness`.
"""

from __future__ import annotations

from replog.testing.properties.base import Property
from replog.testing.properties.callers.s12_fresh_reads import FreshReads
from replog.testing.properties.callers.s13_applied_once import AppliedOnce
from replog.testing.properties.callers.s14_acknowledged_survives import AcknowledgedSurvives
from replog.testing.properties.callers.s15_equal_states import EqualStates
from replog.testing.properties.callers.s16_linearizable import Linearizable
from replog.testing.properties.callers.s17_even_time import EvenTime
from replog.testing.properties.callers.s18_monotonic_reads import MonotonicReads
from replog.testing.properties.callers.s19_cluster_version import AgreedVersion
from replog.testing.properties.protocol.s01_one_leader import OneLeader
from replog.testing.properties.protocol.s02_leader_append_only import LeaderAppendOnly
from replog.testing.properties.protocol.s03_log_matching import LogMatching
from replog.testing.properties.protocol.s04_leader_completeness import LeaderCompleteness
from replog.testing.properties.protocol.s05_committed_once import CommittedOnce
from replog.testing.properties.protocol.s06_never_back import NeverBack
from replog.testing.properties.protocol.s07_synced_quorum import SyncedQuorum
from replog.testing.properties.protocol.s08_promise_is_synced import PromiseIsSynced
from replog.testing.properties.protocol.s09_match_index import MatchIndex
from replog.testing.properties.protocol.s10_commit_own_term import CommitOwnTerm
from replog.testing.properties.protocol.s11_one_change import OneChange

SAFETY: tuple[type[Property], ...] = (
    OneLeader,
    LeaderAppendOnly,
    LogMatching,
    LeaderCompleteness,
    CommittedOnce,
    NeverBack,
    SyncedQuorum,
    PromiseIsSynced,
    MatchIndex,
    CommitOwnTerm,
    OneChange,
    FreshReads,
    AppliedOnce,
    AcknowledgedSurvives,
    EqualStates,
    Linearizable,
    EvenTime,
    MonotonicReads,
    AgreedVersion,
)
"""In the order of their numbers.

S5 also writes into the ledger what is committed. So it always runs, and before those that read it.
"""

__all__ = ["SAFETY", "Property"]
