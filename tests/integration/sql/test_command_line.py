"""`replog sql`, with import and export."""

import codecs
import io
import sqlite3
from contextlib import closing

import pytest

from replog.cli.main import run
from tests.integration.sql.conftest import column

PLAIN = """
    CREATE TABLE child (parent REFERENCES "pa""rent" (name), note TEXT);
    CREATE TABLE "pa""rent" (id INTEGER PRIMARY KEY AUTOINCREMENT, name, best REFERENCES pairs);
    CREATE UNIQUE INDEX names ON "pa""rent" (name);
    CREATE TABLE pairs (a PRIMARY KEY, b REFERENCES "pa""rent") WITHOUT ROWID;
    INSERT INTO "pa""rent" VALUES (1, 'é;', x'00ff'), (7, 'gone', NULL);
    DELETE FROM "pa""rent" WHERE id = 7;
    INSERT INTO pairs VALUES (x'00ff', 1);
    INSERT INTO child (rowid, parent, note) VALUES (5, 'é;', 'one;\r\ntwo');
    CREATE VIEW notes AS SELECT note FROM child;
    CREATE TRIGGER fires AFTER INSERT ON child BEGIN DELETE FROM pairs; END;
"""


@pytest.fixture
def sql(node, capsys):
    def call(*arguments):
        code = run(["sql", "-e", node.bound_address, "--certificates", "", *map(str, arguments)])
        return code, *capsys.readouterr()

    return call


def dump(path, script=""):
    with closing(sqlite3.connect(path)) as database:
        database.executescript(script)
        return [*database.iterdump()]


def test_output_formats(sql):
    query = "SELECT 1 AS a, 'x,' || char(27) AS a, NULL AS n, x'ff' AS b"
    assert sql(query)[1] == "a  a       n     b\n-  ------  ----  -----\n1  x,\\x1b  NULL  x'ff'\n"
    assert sql(query, "--csv")[1] == "a,a,n,b\n1,\"x,\x1b\",,x'ff'\n"
    assert sql(query, "--json")[1] == '{"a":1,"a_":"x,\\u001b","n":null,"b":"x\'ff\'"}\n'


def test_csv_can_distinguish_null_and_keep_formulas_as_text(sql):
    query = """SELECT NULL AS "=a", '' AS b, '=1+1' AS c, -1 AS d, 'say "x"' AS e"""
    assert sql(query, "--csv")[1] == '=a,b,c,d,e\n,"",=1+1,-1,"say ""x"""\n'
    assert sql(query, "--csv", "--escape-formulas")[1] == '\'=a,b,c,d,e\n,"",\'=1+1,-1,"say ""x"""\n'
    assert sql("SELECT NULL AS n UNION ALL SELECT 'NULL'", "--csv", "--null", "NULL")[1] == 'n\nNULL\n"NULL"\n'
    assert sql(query, "--null", "x")[0] == sql(query, "--csv", "--null", ",")[0] == 2


OLD_MAC = "-- it's old\rCREATE TABLE m (v); /* a '\r*/ -- one;\rINSERT INTO m VALUES ('a\r-- b\r'), -- two\r(2);\r"


@pytest.mark.parametrize("option", ["--file", "--import", "as an argument"])
def test_a_comment_ends_with_its_line_if_lines_end_with_cr(option, sql, connect, tmp_path):
    (script := tmp_path / "script.sql").write_bytes(OLD_MAC.encode())
    assert (sql(option, script) if option.startswith("-") else sql("--", OLD_MAC))[0] == 0
    assert column(connect(), "SELECT v FROM m") == ["a\n-- b\n", 2]


@pytest.mark.long
def test_an_error_has_its_line_if_lines_end_with_cr(sql):
    assert sql("--", f"{OLD_MAC}oops")[2].endswith("in line 8: oops;\n")


@pytest.mark.parametrize("ending", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_a_script_means_the_same_however_it_was_saved(encoding, ending, sql, tmp_path):
    text = "SELECT hex('é\nb') AS a, -- one\n2 AS b;\n"
    (script := tmp_path / "script.sql").write_bytes(text.replace("\n", ending).encode(encoding))
    assert sql("--csv", "-f", script)[1] == "a,b\nC3A90A62,2\n"


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "latin-1"])
@pytest.mark.parametrize("option", ["--file", "--import"])
def test_a_script_in_another_encoding_changes_nothing(option, encoding, sql, connect, tmp_path):
    (script := tmp_path / "script.sql").write_text("CREATE TABLE m (v);\nINSERT INTO m VALUES ('é');", encoding)
    code, _, error = sql(option, script)
    assert (code, encoding[:5] in error.lower(), "UTF-8" in error) == (1, True, True)
    assert column(connect(), "SELECT name FROM sqlite_master WHERE name = 'm'") == []


def test_a_script_stops_at_its_first_error(sql, auto, tmp_path, monkeypatch):
    script = tmp_path / "script.sql"
    script.write_bytes(codecs.BOM_UTF8 + b"INSERT INTO t VALUES (1, 1);\r\nBEGIN; DELETE FROM t; oops; COMMIT")
    assert sql("-f", script) == (1, "", 'replog: near "oops": syntax error, in line 2: oops;\n')
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BufferedReader(io.BytesIO(b"BEGIN; DELETE FROM t"))))
    assert "has no COMMIT" in sql()[2]
    assert column(auto) == [1]


def test_the_shell_continues_after_an_error(sql, auto, monkeypatch):
    lines = iter(["oops;", "SELECT", "7 AS n;", ".tables", ".quit"])
    monkeypatch.setattr("sys.stdin.isatty", lambda: True)
    monkeypatch.setattr("builtins.input", lambda _: next(lines))
    code, out, err = sql()
    assert (code, out.splitlines()[1:]) == (0, ["n", "-", "7", "other", "t"])
    assert "syntax error" in err


@pytest.mark.parametrize("encoding", [None, "utf-8", "utf-8-sig"])
def test_an_export_equals_the_imported_file_or_dump(encoding, sql, tmp_path):
    source, target = tmp_path / "a b%#.db", tmp_path / "out.db"
    lines = dump(source, PLAIN)
    if encoding:
        source.write_bytes("\n".join(lines).encode(encoding))
    assert sql("--import", source) == (0, f"imported 3 rows from {source}\n", "")
    assert "already exists; nothing was changed" in sql("--import", source)[2]
    assert sql("--export", target)[0] == 0
    assert dump(target) == lines
    assert sql("--export", target)[0] == 2


def test_an_import_keeps_rowids_generated_columns_and_virtual_tables(sql, auto, tmp_path):
    with closing(sqlite3.connect(tmp_path / "in.db")) as source:
        source.executescript("""
            CREATE TABLE docs (body, size AS (length(body))); INSERT INTO docs (rowid, body) VALUES (9, 'red fox');
            CREATE VIRTUAL TABLE outer_text USING fts5 (body, content=docs);
            CREATE VIRTUAL TABLE words USING fts5vocab (outer_text, row);
            INSERT INTO outer_text (outer_text) VALUES ('rebuild');
            CREATE VIRTUAL TABLE own USING fts5 (body); INSERT INTO own VALUES ('red hen');
            CREATE VIRTUAL TABLE boxes USING rtree (id, low, high); INSERT INTO boxes VALUES (4, 1, 2);
            PRAGMA user_version = 3; ANALYZE""")
        assert sql("--import", tmp_path / "in.db")[::2] == (0, "")
        for table in ("docs", "outer_text('fox')", "own('hen')", "boxes", "words", "pragma_user_version"):
            query = f"SELECT rowid, * FROM {table}"
            assert auto.execute(query).fetchall() == source.execute(query).fetchall() != []


@pytest.mark.long
def test_a_bad_import_changes_nothing(sql, connect, tmp_path):
    path = tmp_path / "in"
    text, image = "\n".join(dump(path, PLAIN)).encode(), path.read_bytes()
    for content, cause in [
        (image[:-4096], "malformed"),
        (image.replace("é;".encode(), b"abc", 2), "corrupt"),
        (text.removesuffix(b"COMMIT;"), "truncated"),
        (b"", "no tables"),
        (b"\x89PNG", "not SQL"),
        (f"ATTACH '{tmp_path}/other' AS other".encode(), "attached"),
        (b"CREATE VIRTUAL TABLE f USING fts5 (x, content='')", "contentless"),
        (b"CREATE TABLE big (x); INSERT INTO big VALUES (zeroblob(2e6)), (zeroblob(9e6))", "too large"),
    ]:
        path.write_bytes(content)
        code, _, error = sql("--import", path)
        assert (code, cause in error) == (1, True), error
    left = "SELECT name FROM sqlite_master WHERE name NOT GLOB '_replog*' UNION SELECT id FROM _replog_sql_parts"
    assert column(connect(), left) == []


def test_an_import_keeps_the_content_and_settings_of_full_text_indexes(sql, auto, tmp_path):
    with closing(sqlite3.connect(tmp_path / "in.db")) as source:
        source.executescript("""
            CREATE TABLE docs_content (body, author); INSERT INTO docs_content VALUES ('red fox', 'ann');
            CREATE VIRTUAL TABLE docs USING fts5 (body, content=docs_content);
            INSERT INTO docs (docs) VALUES ('rebuild'); INSERT INTO docs (docs, rank) VALUES ('rank', 'bm25(9)');
            CREATE VIRTUAL TABLE old USING fts4 (body, languageid=lang); INSERT INTO old (body, lang) VALUES ('a', 3);
            CREATE VIRTUAL TABLE derived USING fts4 (content=docs_content)""")
        assert sql("--import", tmp_path / "in.db")[::2] == (0, "")
        for query in ("SELECT * FROM docs_content", "SELECT rank FROM docs('fox')", "SELECT lang FROM old"):
            assert auto.execute(query).fetchall() == source.execute(query).fetchall() != []


def test_an_error_in_an_imported_dump_names_its_line(sql, tmp_path):
    (path := tmp_path / "dump.sql").write_text("CREATE TABLE a (v);\n\n-- rows\nINSERT INTO a VALUS (1);\n")
    code, _, error = sql("--import", path)
    assert code == 1
    assert "syntax error, in line 4: INSERT INTO a VALUS" in error


def test_an_import_keeps_the_order_of_indexes_which_breaks_the_ties_of_plans(sql, auto, tmp_path):
    listed = "SELECT name FROM pragma_index_list('x')"
    with closing(sqlite3.connect(tmp_path / "in.db")) as local:
        local.executescript(
            "CREATE TABLE x (a, b, c); INSERT INTO x VALUES (1, 2, 3);"
            "CREATE INDEX i ON x (a); create  unique index j ON x (b); CREATE INDEX l ON X (c); CREATE INDEX k ON x (c)"
        )
        assert sql("--import", tmp_path / "in.db")[0] == 0
        assert column(auto, listed) == column(local, listed)


@pytest.mark.long
def test_a_large_import_says_what_to_expect_and_a_locked_file_is_named(sql, tmp_path):
    with closing(sqlite3.connect(tmp_path / "in.db")) as local:
        local.executescript("CREATE TABLE x AS SELECT zeroblob(20000000); BEGIN EXCLUSIVE")
        code, _, error = sql("--import", tmp_path / "in.db")
    assert (code, "may still commit" in error, "another program" in error) == (1, True, True)
