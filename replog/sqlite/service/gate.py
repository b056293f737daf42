"""Keeps a write out of the log until the leader knows that it ends.

A write passes if it commits a transaction, is cheap (`cost`), or has had a dry run. Any other is
*deferred*: its client waits as for the write lock, while the leader examines it, and then proposes
it again. So this works with the drivers of all releases.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import partial
from typing import Final

from msgspec import DecodeError, Raw, Struct, msgpack

from replog.errors import DiskFull
from replog.sqlite.catalog import SchemaInfo
from replog.sqlite.engine import Engine
from replog.sqlite.failures import free_bytes_in, temporary_directory
from replog.sqlite.files import DatabaseFile
from replog.sqlite.memory import SpareMemory
from replog.sqlite.protocol import HAS_TIMEOUT, PART_BYTES, Bindings, connection_of, is_hello, is_stage
from replog.sqlite.service.cost import SQL_BYTES_MAX, Allowance, Resources, allowance, shape_of

_SHAPES_MAX: Final = 4096
_STATEMENTS_MAX: Final = 4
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
_BINDINGS: Final[msgpack.Decoder[Bindings]] = msgpack.Decoder(Bindings)


def _only_bindings(statement: _StatementHead) -> Bindings | None:
    try:
        (bindings,) = statement.bindings
        return _BINDINGS.decode(bindings)
    except (DecodeError, ValueError, RecursionError):
        return None


class WriteGate:
    """`passes` may run in any thread, and `examine` in that of the state machine."""

    def __init__(self, file: DatabaseFile, memory: SpareMemory) -> None:
        self._file, self._memory, self._temporary = file, memory, temporary_directory()
        self._uploaded_bytes: dict[bytes, int] = {}
        self.tried_seed: bytes | None = None
        """Of the last statement for which a driver has requested the dry run itself."""
        self._known: tuple[SchemaInfo | None, dict[int, Allowance]] = None, {}
        """By the hash of their shape."""

    def on_applied(self, payload: bytes) -> None:
        if is_stage(payload):
            self._uploaded_bytes[connection_of(payload)] = self._upload_bytes(payload)
        elif self._uploaded_bytes and not is_hello(payload):
            self._uploaded_bytes.pop(connection_of(payload), None)

    def _upload_bytes(self, stage: bytes) -> int:
        return self._uploaded_bytes.get(connection_of(stage), 0) + len(stage)

    def _resources(self) -> Resources:
        disk, temporary = free_bytes_in(self._file.path.parent), free_bytes_in(self._temporary)
        return Resources(self._file.pages.used_bytes, disk, temporary, self._memory.measured().free_bytes)

    def passes(self, payload: bytes, is_short_search: Callable[[str, Bindings], bool] | None = None) -> bool:
        """Without `is_short_search`, any search counts as long."""
        if is_stage(payload):  # even discarding the upload writes all of it to a statement's journal
            return self._upload_bytes(payload) < 0.8 * free_bytes_in(self._temporary)
        try:
            write = _WRITES.decode(payload[17:])
        except (DecodeError, ValueError, RecursionError):  # another command, or one that fails
            return True
        if write.version or (not write.upload and [each.seed for each in write.statements] == [self.tried_seed]):
            return True
        schema, known = self._known
        if schema is None or schema is not self._file.engine.catalog or len(write.statements) > _STATEMENTS_MAX:
            return False
        for each in write.statements:
            if len(each.sql) > SQL_BYTES_MAX or (allowed := known.get(hash(shape := shape_of(each.sql)))) is None:
                return False
            if not allowed.covers(len(each.sql) - len(shape), each.bindings, self._resources):
                return False
            # The earlier parts of an `executemany` have the same SQL, but unknown values.
            if write.upload and (allowed.rows or allowed.total_bytes < PART_BYTES):
                return False
            if allowed.searches and each.sql.startswith(HAS_TIMEOUT):
                # One step of a virtual table can take any time.
                values = None if allowed.has_virtual_tables else _only_bindings(each)
                if values is None or is_short_search is None or not is_short_search(each.sql, values):
                    return False
        return not (schema.has_virtual_tables and _REBUILD.search(payload))

    def examine(self, payload: bytes, db: Engine) -> bool:
        """Judge the statements of a deferred write, and return whether it passes now."""
        if is_stage(payload):
            raise DiskFull(f"{self._temporary} is too small for the upload")
        schema = db.current_catalog()
        if self._known[0] is not schema or len(self._known[1]) > _SHAPES_MAX:
            self._known = schema, {}
        for each in _WRITES.decode(payload[17:]).statements[:_STATEMENTS_MAX]:
            if len(each.sql) <= SQL_BYTES_MAX and hash(shape := shape_of(each.sql)) not in self._known[1]:
                self._known[1][hash(shape)] = db.internally(partial(allowance, shape))
        return self.passes(payload)
