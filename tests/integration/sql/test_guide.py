"""The retry loop of docs/sql.md runs as written."""

from replog.sqlite import dbapi
from tests.docs.test_doc_samples import sample


def test_the_retry_loop_keeps_a_concurrent_update(connect):
    exec(sample("docs/sql.md", "def append_to_note"), guide := {"dbapi": dbapi})
    other = connect(isolation_level=None)
    other.executescript("CREATE TABLE notes (id INTEGER PRIMARY KEY, text); INSERT INTO notes VALUES (1, 'a')")
    db, conflicts = connect(), ["b"]

    def update_after_the_first_read(cursor, row):
        if conflicts:
            other.execute("UPDATE notes SET text = text || ?", [conflicts.pop()])
        return row

    db.row_factory = update_after_the_first_read
    guide["append_to_note"](db, 1, "c")

    assert other.execute("SELECT text FROM notes").fetchall() == [("abc",)]
