"""The rules by which SQL commands are applied, for each cluster version.

An entry is applied by the rules of the cluster version at its index, so that an old log replays as
it ran. No other module of this package compares versions.
"""

from __future__ import annotations

from functools import cache
from typing import Final

from replog.cluster_version import (
    VERSION_5,
    VERSION_6,
    VERSION_7,
    VERSION_8,
    VERSION_10,
    VERSION_11,
    VERSION_12,
    VERSION_13,
    VERSION_14,
    VERSION_16,
    VERSION_17,
)


class Rules:
    """The rules of one cluster version. Get them from `rules_of`."""

    def __init__(self, version: int) -> None:
        # Limits
        self.limits_steps: Final = version >= VERSION_6
        """A command has a budget of steps."""
        self.limits_results: Final = version >= VERSION_6
        """The rows of a command's statement have a size limit."""
        self.limits_values: Final = version >= VERSION_8
        """The schema decides the limits on large values and on recursion."""

        # Statements
        self.classifies_statements: Final = version >= VERSION_6
        """Screening skips a byte order mark, and tells writes, definitions and pragmas apart."""
        self.allows_pragmas: Final = version >= VERSION_6
        """A command may use `user_version` and the pragmas for foreign keys."""
        self.has_clock_and_seed: Final = version >= VERSION_6
        """A command may set its clock and seed, and read them in SQL."""
        self.refuses_tokenizer: Final = version >= VERSION_8
        """A command cannot call `fts3_tokenizer`."""
        self.ends_returning_writes: Final = version >= VERSION_8
        """`executemany` runs each statement to its end, also one with RETURNING."""
        self.has_library: Final = version >= VERSION_14
        """The functions of `replog.sqlite.library` exist. An earlier command must not find them."""
        self.replicates_statistics: Final = version >= VERSION_14
        """ANALYZE is a command, and its statistics are replicated."""
        self.has_standard_defaults: Final = version >= VERSION_16
        """Settings have SQLite's standard defaults, and not those of the node's build."""
        self.refuses_stored_clock: Final = version >= VERSION_17
        """An index, a constraint or a generated column cannot use `'now'`."""
        self.defers_row_removal: Final = version >= VERSION_17
        """Fetching one row of a large result does not shift the others."""

        # Foreign keys
        self.allows_deferred_keys: Final = version >= VERSION_6
        """A command may define a deferred foreign key."""
        self.drop_ignores_only_children: Final = version >= VERSION_8
        """While keys are off, DROP reads NULL only from the tables that refer to its table."""
        self.tracks_actions_by_target: Final = version >= VERSION_10
        """The actions of keys are found for a write's own table, and again after any definition."""
        self.turns_actions_off: Final = version >= VERSION_11
        """While keys are off, a write skips their actions, and is not refused for them."""
        self.keeps_orphans: Final = version >= VERSION_12
        """The database may hold rows that lack their parent."""
        self.hides_keys: Final = version >= VERSION_13
        """While keys are off, none hinders a statement (`replog.sqlite.hidden_keys`)."""
        self.drops_keep_children: Final = version >= VERSION_17
        """DROP TABLE does not delete the rows of child tables."""

        # Rowids
        self.guards_autoincrement: Final = version >= VERSION_6
        """A table with AUTOINCREMENT has its rowids guarded, whatever its name."""
        self.guards_only_rowid_updates: Final = version >= VERSION_11
        """Only an update that may set the rowid has a trigger, which would make any other several
        times slower. Adding a column then keeps the triggers.
        """

        # Batches and checkpoints
        self.reloads_index_settings: Final = version >= VERSION_5
        """A changed setting of a full-text index takes effect at once."""
        self.stops_outdated_application: Final = version >= VERSION_5
        """`ApplicationOutdated` stops the node, and is not the command's result."""
        self.has_complete_digest: Final = version >= VERSION_7
        """The digest covers rowids, the `user_version`, R-trees and the settings of full-text
        indexes. Otherwise a table's name alone makes it part of an index.
        """
        self.stamps_schema: Final = version >= VERSION_17
        """A checkpoint records the class's `schema`."""


@cache
def rules_of(version: int) -> Rules:
    return Rules(version)
