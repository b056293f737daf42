"""The rules by which the commands of replicated objects are applied, for each cluster version.

An entry is applied by the rules of the cluster version at its index, so that an old log replays as
it ran. No other module of this package compares versions.
"""

from __future__ import annotations

from functools import cache
from typing import Final

from replog.cluster_version import (
    VERSION_2,
    VERSION_4,
    VERSION_5,
    VERSION_7,
    VERSION_10,
    VERSION_14,
    VERSION_15,
    VERSION_16,
    VERSION_17,
)


class Rules:
    """The rules of one cluster version. Get them from `rules_of`."""

    def __init__(self, version: int) -> None:
        # Values
        self.has_exact_calls: Final = version >= VERSION_4
        """A call may carry its arguments with their exact types, and use the newer built-in
        methods.
        """
        self.tags_values: Final = version >= VERSION_4
        """The state records the classes of values, and its numbers have their annotated types."""
        self.takes_extensions: Final = version != VERSION_4
        """The state may hold a `msgspec.msgpack.Ext` under `Any`."""
        self.loads_snapshots_as_stored: Final = version >= VERSION_4
        """Restoring a snapshot runs no hook of a value's class, unless it fails without."""
        self.loads_values_as_stored: Final = version >= VERSION_15
        """No loading of a value runs a hook of its class, such as `__post_init__`."""
        self.stores_mistyped: Final = version >= VERSION_14
        """A value that does not fit its annotation is stored or returned as it is, and reported."""
        self.converts_native_results: Final = version >= VERSION_5
        """Unless `keeps_values_exact`, msgspec converts a result to its annotated type."""
        self.keeps_values_exact: Final = version >= VERSION_17
        """No argument, result or number is converted."""
        self.packs_validation_errors: Final = version >= VERSION_14
        """A pydantic `ValidationError` reaches the caller with its details."""

        # Checks and rollbacks
        self.runs_transactions: Final = version >= VERSION_17
        """Each call is a transaction. The other rules of this group are those of `old_rules`."""
        self.undoes_from_shadow: Final = version >= VERSION_4
        """A failed command is undone from a shadow copy that has caught up."""
        self.checks_only_small_states: Final = version >= VERSION_5
        """The state is checked after a call only while it has few values."""
        self.refuses_unrepeatable: Final = version >= VERSION_10
        """A command that has differed on the shadow copy is refused from then on."""
        self.tells_attributes: Final = version >= VERSION_14
        """The search for clocks in code does not take `time.sleep` to name `time.time` too."""
        self.copies_after_slow_commands: Final = version >= VERSION_14
        """The shadow copy is renewed instead of repeating a slow command."""
        self.keeps_changes_without_undo: Final = version >= VERSION_15
        """What a failed command with `undo=False` has changed reaches the shadow copy."""
        self.verifies_rollbacks: Final = version >= VERSION_16
        """A rollback distrusts the shadow copy even if no command visibly varies, and keeps the
        order of sets.
        """

        # Commands that use other objects
        self.routes_calls: Final = not VERSION_2 < version < VERSION_15
        """A command may call other objects of the node. Logs of version 2 have such calls, since a
        new cluster once served at that version until all members had met.
        """
        self.joins_objects: Final = version >= VERSION_15
        """The objects of a node form one state, and a command's step is tracked."""
        self.refuses_unhosted: Final = version >= VERSION_15 and version != VERSION_16
        """A command cannot call an object that the node does not host."""
        self.refuses_shared_values: Final = version == VERSION_15
        """A command fails if it leaves two objects with a shared value."""
        self.separates_shared_values: Final = version >= VERSION_16
        """A value that passes between objects is copied, and may be stored although it is mistyped.
        """

        # Schemas and migrations
        self.records_schemas: Final = version >= VERSION_4
        """The members announce their schemas, and the log records those of the stored objects."""
        self.checks_compound_defaults: Final = version >= VERSION_5
        """A changed default is refused for a compound value too, and so is a reassigned name.
        Announcements carry the cluster version.
        """
        self.keeps_ints: Final = version >= VERSION_7
        """A recorded `int` stays one in code that declares a `float` in its place."""
        self.rehearses_with_clock: Final = version >= VERSION_10
        """The rehearsal of a migration has a clock and randomness."""
        self.switches_schema_with_code: Final = version >= VERSION_14
        """A schema takes effect together with its code, and leaves unchanged attributes in place.
        """
        self.records_added_objects: Final = version >= VERSION_15
        """A switch records new objects, signatures and former names, and resets attributes in
        place.
        """
        self.records_removals: Final = version >= VERSION_16
        """The log records deleted objects and the starting version of added ones."""

        # Digests and recoveries
        self.has_complete_digest: Final = version >= VERSION_7
        """The digest follows the recorded shape of all attributes."""
        self.has_strict_digest: Final = version >= VERSION_14
        """An attribute without sets also has a checksum of its exact encoding."""
        self.voids_holds_after_recovery: Final = version >= VERSION_14
        """A recovery ends all holds of locks and queues."""
        self.revokes_holds: Final = version >= VERSION_17
        """An eviction can end one hold in the same way."""


@cache
def rules_of(version: int) -> Rules:
    return Rules(version)
