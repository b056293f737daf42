"""Keeps a write out of the log until the leader knows that it ends.

A write passes if it commits a transaction, is cheap (`cost`), or has had a dry run. Any other is
*deferred*: its client waits as for the write lock, while the leader examines it, and then proposes
it again. So this works with the drivers of all releases.
"""

from __future__ import annotations

import re
from typing import Final

from msgspec import Raw, Struct, msgpack

from replog.sqlite.catalog import SchemaInfo, compiled
from replog.sqlite.database import Database
from replog.sqlite.service.cost import SQL_BYTES_MAX, Allowance, allowance, shape_of
from replog.sqlite.statements import keywords, write_verb

_SHAPES_MAX: Final = 4096
_STATEMENTS_MAX: Final = 4
_INSTRUCTIONS_MAX: Final = 10_000
_REBUILD: Final = re.compile(rb"(?i)['\xa7]rebuild")
"""As a literal or a parameter. A full-text index then reads all of its content."""


class _StatementHead(Struct, array_like=True):
    sql: str
    bindings: list[Raw]
    unix_ms: int
    seed: bytes


class _WriteHead(Struct, array_like=True, tag=1):
    """`RunStatements` with undecoded values."""

    statements: list[_StatementHead]
    version: str = ""
    upload: bytes = b""


_WRITES: Final = msgpack.Decoder(_WriteHead)


class WriteGate:
    """`passes` may run in any thread, and the rest in that of the state machine."""

    def __init__(self) -> None:
        self.tried_seed: bytes | None = None
        """Of the last statement for which a driver has requested the dry run itself."""
        self._known: tuple[SchemaInfo | None, dict[int, Allowance]] = None, {}
        """By the hash of their shape."""

    def passes(self, payload: bytes, db: Database) -> bool:
        """The parts of an `executemany` are like its last one, so that decides for all."""
        try:
            write = _WRITES.decode(payload[17:])
        except (ValueError, RecursionError):  # another command, or one that fails
            return True
        if write.version or (not write.upload and [each.seed for each in write.statements] == [self.tried_seed]):
            return True
        schema, known = self._known
        if schema is None or schema is not db._catalog or len(write.statements) > _STATEMENTS_MAX:
            return False
        for each in write.statements:
            if len(each.sql) > SQL_BYTES_MAX or (allowed := known.get(hash(shape := shape_of(each.sql)))) is None:
                return False
            if not allowed.covers(len(each.sql) - len(shape), each.bindings):
                return False
        return not (schema.has_virtual_tables and _REBUILD.search(payload))

    def examine(self, payload: bytes, db: Database) -> bool:
        """Compile the statements of a deferred write, and return whether it passes now."""
        schema = db._catalog = db._catalog or db._internally(SchemaInfo)
        if self._known[0] is not schema or len(self._known[1]) > _SHAPES_MAX:
            self._known = schema, {}
        for each in _WRITES.decode(payload[17:]).statements[:_STATEMENTS_MAX]:
            if len(each.sql) <= SQL_BYTES_MAX and hash(shape := shape_of(each.sql)) not in self._known[1]:
                self._known[1][hash(shape)] = _allowance(db, shape)
        return self.passes(payload, db)


def _allowance(db: Database, shape: str) -> Allowance:
    if not write_verb(words := keywords(shape)):  # a pragma would take effect as it is compiled
        return Allowance()
    nulls = [None] * words.count("?")
    return allowance(shape, db._internally(lambda connection: compiled(connection, shape, nulls, _INSTRUCTIONS_MAX)))
