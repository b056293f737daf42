"""Records the transactions that an operator has ended, so that none resumes on another leader.

The leader logs a kill as an ordinary write of the transaction's id. That changes the version of the
database, so the transaction cannot commit without running its steps again, and any node refuses
those when it finds the id.
"""

# ruff: noqa: S608 - the name of the table is a constant
from __future__ import annotations

from replog.sqlite import protocol
from replog.sqlite.engine import Engine
from replog.sqlite.protocol import KILLS_TABLE, Statement


def recording(kill: bytes) -> bytes:
    """Return the write that the leader logs in place of a `kill_command`."""
    name = protocol.connection_of(kill)
    create = Statement(f"CREATE TABLE IF NOT EXISTS {KILLS_TABLE} (id TEXT)", [[]], 0, name)
    insert = Statement(f"INSERT INTO {KILLS_TABLE} VALUES (?)", [[protocol.killed_by(kill)]], 0, name)
    return protocol.pack(name, protocol.RunStatements([create, insert]))


def is_recorded(activity_id: str, db: Engine) -> bool:
    has_table = db.execute("SELECT 1 FROM sqlite_master WHERE name = ?", [KILLS_TABLE])
    return bool(has_table and db.execute(f"SELECT 1 FROM {KILLS_TABLE} WHERE id = ?", [activity_id]))
