"""The applications of the rollout benchmark: a table of rows, and a total that a command raises.

A raw command is empty to raise the total, or `FIRST COUNT WIDTH` to add rows. The environment
variable `BENCH_FEE` stands for an edit of the command's body.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from random import Random
from typing import BinaryIO, Final

import msgspec

import replog
from replog.sqlite import Database, SQLiteStateMachine
from replog.statemachine import BytesSnapshot

_FEE: Final = int(os.environ.get("BENCH_FEE", "1"))


def _rows(first: int, count: int, width: int) -> Iterator[tuple[int, str]]:
    random = Random(first)
    return ((key, random.randbytes(width // 2).hex()) for key in range(first, first + count))


class Book(replog.Replicated):
    def __init__(self) -> None:
        self.rows: dict[int, str] = {}
        self.total = 0

    @replog.command
    def fill(self, first: int, count: int, width: int) -> None:
        self.rows.update(_rows(first, count, width))

    @replog.command
    def charge(self) -> int:
        self.total += _FEE
        return self.total


class SqlBook(SQLiteStateMachine):
    schema = "CREATE TABLE book (id INTEGER PRIMARY KEY, body TEXT); CREATE TABLE total AS SELECT 0 AS n"

    def execute(self, db: Database, entry: replog.Entry) -> bytes:
        if entry.payload:
            db.executemany("INSERT INTO book VALUES (?, ?)", list(_rows(*map(int, entry.payload.split()))))
        else:
            db.execute("UPDATE total SET n = n + ?", [_FEE])
        return b"%d" % db.execute("SELECT n FROM total").fetchall()[0][0]


class CustomBook(replog.StateMachine):
    """It has no `state_digest`, so the nodes compare the bytes of its snapshots."""

    def __init__(self) -> None:
        self.rows: dict[int, str] = {}
        self.total = 0

    def apply(self, entry: replog.Entry) -> bytes:
        if entry.payload:
            self.rows.update(_rows(*map(int, entry.payload.split())))
        else:
            self.total += _FEE
        return b"%d" % self.total

    def snapshot(self) -> BytesSnapshot:
        return BytesSnapshot(msgspec.msgpack.encode((self.rows, self.total)))

    def restore(self, source: BinaryIO) -> None:
        self.rows, self.total = msgspec.msgpack.decode(source.read())
