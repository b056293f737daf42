"""State machines that grow. In raw ones `+value` adds a row, and `-n` keeps 1 in n."""

import pickle

from replog import BytesSnapshot, Replicated, StateMachine, command
from replog.sqlite import SQLiteStateMachine


class Table(SQLiteStateMachine):
    schema = "CREATE TABLE rows (id INTEGER PRIMARY KEY, value BLOB); CREATE INDEX heads ON rows (substr(value, 1, 16))"

    def execute(self, db, entry):
        if self.frees_space(entry.payload):
            db.execute("DELETE FROM rows WHERE id % ?", [int(entry.payload[1:])])
        else:
            db.execute("INSERT INTO rows (value) VALUES (?)", [entry.payload])
        return b""

    def read(self, db, _request):
        return b"%d" % db.execute("SELECT count(*) FROM rows").fetchone()

    def frees_space(self, command):
        return command.startswith(b"-")


class Expanding(Table):
    """A command is the size of a row, so the node cannot foresee what it needs."""

    def execute(self, db, entry):
        db.execute("INSERT INTO rows (value) VALUES (zeroblob(?))", [int(entry.payload)])
        return b""


class Cycles(StateMachine):
    """Only the garbage collector frees its rows, and its snapshot is a copy in memory."""

    def __init__(self):
        self.rows = []

    def apply(self, entry):
        if self.frees_space(entry.payload):
            self.rows = self.rows[:: int(entry.payload[1:])]
        else:
            self._add(entry.payload)
        return b""

    def _add(self, value):
        row = [value]
        row.append(row)
        self.rows.append(row)

    def query(self, _request):
        return b"%d" % len(self.rows)

    def frees_space(self, command):
        return command.startswith(b"-")

    def snapshot(self):
        return BytesSnapshot(pickle.dumps([value for value, _ in self.rows]))

    def restore(self, source):
        self.rows = []
        for value in pickle.load(source):
            self._add(value)


class Records(Replicated):
    def __init__(self):
        self.rows: dict[str, dict[str, list[str]]] = {}

    @command
    def add(self, names: list[str]) -> int:
        self.rows.update({name: {"tags": [name]} for name in names})
        return len(self.rows)

    @command(frees_space=True)
    def clear(self) -> None:
        self.rows.clear()
