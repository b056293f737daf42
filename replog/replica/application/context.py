"""`ApplicationContext`: what the parts of an `Application` may use of it."""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import Protocol

from replog.replica.application.failures import Failures
from replog.replica.application.guard import HookGuard
from replog.replica.application.snapshot_digest import DigestBudget
from replog.replica.sessions.format import Table
from replog.replica.sessions.table import Sessions
from replog.statemachine import StateMachine
from replog.statemachine.digests import Digest
from replog.statemachine.hooks import MachineHooks
from replog.statemachine.object_hooks import ObjectHooks
from replog.types import Index


class ApplicationContext(Protocol):
    """`replog.replica.application.application.Application` documents these members."""

    state_machine: StateMachine
    hooks: MachineHooks
    versioned: ObjectHooks | None
    is_built_in: bool
    may_change: bool
    failures: Failures
    guard: HookGuard
    now: Callable[[], float]
    sessions: Sessions
    snapshot_digests: DigestBudget

    @property
    def cluster_version(self) -> int: ...

    def set_cluster_version(self, version: int, index: Index) -> None: ...

    def assume_cluster_version(self, version: int) -> None: ...

    def frozen_sessions(self, index: Index) -> Table: ...

    def digest(self, index: Index, sweep: int | None, snapshot: object = None) -> Generator[None, None, Digest]: ...
