"""`CodeChange`: how this node's code relates to the code and the schema that the log records.

The log records the code version in force, and for replicated objects also the schema of the state.
A deployment changes them one after the other, so a node with the new code passes through::

    other code in force, `SchemaPhase.SWITCH_DUE` or `UNMIGRATED`     until a majority has its code
    its code in force, the same phase                                 until a leader logs the schema
    its code in force, `SchemaPhase.CURRENT`

`replog.replica.audit.trust` says what the node may do meanwhile, and `replog.replica.rollout` has
the leader's steps. `CodeChange.declined_entries` says which commands are declined.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import Enum, auto

from replog.cluster_version import VERSION_15
from replog.replica.application.code_identity import CodeIdentity
from replog.replica.application.context import ApplicationContext
from replog.replica.application.start_progress import StartProgress
from replog.types import CommandError, Index, NodeId


@dataclass(frozen=True, slots=True, kw_only=True)
class OwnCode:
    """The application's code on this node, and how the node runs it."""

    identity: CodeIdentity = field(default_factory=CodeIdentity)
    is_read_directly: bool = False
    """The program holds the objects, and may read them without asking the node."""
    suspendable_as: NodeId = ""
    """This node's id, if it may be suspended at a snapshot that its code cannot hold."""


class SchemaPhase(Enum):
    CURRENT = auto()
    """The recorded schema is this code's, the state has no schema, or comparisons are off."""
    SWITCH_DUE = auto()
    """The recorded schema is another, so the switch could reset values that a command stores."""
    UNMIGRATED = auto()
    """The switch also has a migration, without which this code may misread the state."""


class DiscardPhase(Enum):
    NONE = auto()
    HIDING = auto()
    """`NodeConfig.discard` leaves out part of the state that the cluster still has."""
    DELETED = auto()
    """The cluster has deleted that part, but a restart needs `discard` until the next snapshot."""


class CodeChange:
    """The phases follow the applied state, so call `review` whenever its schema may have changed.

    Invariant: without `is_compared`, `schema` is `CURRENT` and `has_other_code` is false.
    """

    def __init__(self, application: ApplicationContext, own: OwnCode, start: StartProgress) -> None:
        self.own = own
        self.identity = own.identity
        self.is_compared = True
        """False if the operator has turned comparisons off, and so accepts any outcome."""
        self._enter(SchemaPhase.CURRENT)
        self.discard = DiscardPhase.NONE
        self.declined_at: Index = 0
        """The last command that this process has declined."""
        self._application = application
        self._start = start

    @property
    def version(self) -> str:
        """The version of this node's code; empty if the code is fixed or unknown."""
        record = self._application.sessions.code
        if self.identity.version in record.hosts.fingerprints.values():
            return record.version
        return self.identity.name(record.version, self._application.cluster_version)

    @property
    def has_other_code(self) -> bool:
        """Whether the code in force at the applied index is known not to be this node's."""
        record, own = self._application.sessions.code, self.identity
        if record.version == own.version or own.version in record.hosts.fingerprints.values():
            return False
        return bool(record.version and own.version) and self.is_compared and not own.matches(record.version)

    def would_lose_state(self) -> bool:
        """Whether a snapshot would lack state that the previous version of the code needs."""
        machine = self._application.versioned
        return machine is not None and machine._replog_would_lose_state()

    # -- transitions ------------------------------------------------------------------------------

    def _enter(self, schema: SchemaPhase) -> None:
        self.schema = schema
        # The hot path reads these two, for which an attribute is cheaper than a comparison.
        self.is_switch_due = schema is not SchemaPhase.CURRENT
        self.is_unmigrated = schema is SchemaPhase.UNMIGRATED

    def review(self) -> None:
        """Enter the phases that the state machine reports now."""
        if (machine := self._application.versioned) is None:
            return
        if not (self.is_compared and machine._replog_is_switch_due()):
            self._enter(SchemaPhase.CURRENT)
        else:
            self._enter(SchemaPhase.UNMIGRATED if machine._replog_is_unmigrated() else SchemaPhase.SWITCH_DUE)
        if machine._replog_is_discarding():
            self.discard = DiscardPhase.HIDING
        elif self.discard is DiscardPhase.HIDING:
            self.discard = DiscardPhase.DELETED

    def stop_comparing(self) -> None:
        """`state_digest_entries` is 0, so any code decides, and no schema is awaited."""
        self.is_compared = False
        self._enter(SchemaPhase.CURRENT)

    def end_discard(self) -> None:
        """A snapshot without the discarded part has been scheduled."""
        assert self.discard is DiscardPhase.DELETED
        self.discard = DiscardPhase.NONE

    # -- declining --------------------------------------------------------------------------------

    def declined_entries(self) -> range:
        """The log entries whose commands must not run, and get `UpgradePending` instead.

        Suppose that all nodes stop while a call `charge(5)` is logged but not applied, and restart
        with code that counts cents. Their replay becomes the cluster's state. The new code would
        store 500, and its migration, which runs later, would make 50,000 of that.

        So a command is declined if the previous code is in force, this code's migration has not
        run, and the command was in flight at this node's last clean stop. No caller has a result
        for it from this node. The leader adopts such a replay only if it is certain that no other
        node has applied the command either (`Rollout._lead_provisionally`).
        """
        is_before_migration = self.is_unmigrated and self.has_other_code
        if is_before_migration and self._application.cluster_version >= VERSION_15:
            return self._start.previous_run.in_flight
        return range(0)

    def decline(self, index: Index) -> CommandError:
        """Return the result of the command at `index`, which is one of `declined_entries`."""
        self.declined_at = index
        return CommandError("UpgradePending", "the call was in flight when a migration was deployed")
