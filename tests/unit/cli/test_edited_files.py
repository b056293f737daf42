"""Files that reach the command line as an editor has saved them, and bytes that a program pipes."""

import io
import os
from pathlib import Path

import pytest

from replog.cli import lines
from replog.deploy import env_file
from replog.deploy.host import Host
from replog.errors import ConfigError
from tests.unit.cli.test_events import node  # noqa: F401
from tests.unit.cli.test_init import init  # noqa: F401

RECORDS = ['{"name": "Zoë"}', "", "a tab\tand a \u2028 separator", "the last record \u010a\u0d0a"]
ENCODINGS = ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"]


def read_file(path, data):
    path.write_bytes(data)
    with path.open("rb") as file:
        return [line for batch in lines.batches(file) for line in batch]


def read_pipe(data):
    reading, writing = os.pipe()
    with open(writing, "wb") as pipe:
        pipe.write(data)
    with open(reading, "rb") as pipe:
        return [line for batch in lines.batches(pipe) for line in batch]


@pytest.mark.parametrize("piece_bytes", [1, 7, 1 << 18])
@pytest.mark.parametrize("has_final_break", [False, True])
@pytest.mark.parametrize("ending", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize("encoding", ENCODINGS)
def test_a_file_gives_the_same_records_however_it_was_saved(
    encoding, ending, has_final_break, piece_bytes, tmp_path, monkeypatch
):
    monkeypatch.setattr(lines, "_PIECE_BYTES", piece_bytes)
    data = (ending.join(RECORDS) + ending * has_final_break).encode(encoding)
    assert read_file(tmp_path / "file", data) == [each.encode() for each in RECORDS]


@pytest.mark.parametrize(
    ("data", "records"),
    [
        (b"", []),
        (b"\xef\xbb\xbf", []),
        (b"\xef\xbb\xbfa\n\xef\xbb\xbfb\n", [b"a", b"b"]),
        (b"a\rb\nc\n", [b"a\rb", b"c"]),
        (b"caf\xe9\n\x00\xff\n", [b"caf\xe9", b"\x00\xff"]),
        (b"\x01\x00\x02\x00\x03\x00", [b"\x01\x00\x02\x00\x03\x00"]),
    ],
    ids=["empty", "only a mark", "concatenated", "CR within a line", "not UTF-8", "small integers"],
)
def test_a_file_loses_only_its_marks_and_line_ends(data, records, tmp_path):
    assert read_file(tmp_path / "file", data) == records


@pytest.mark.parametrize("line", [b"\xef\xbb\xbfa", b"\xff\xfea\x00", b"a\rb"])
def test_the_bytes_of_a_pipe_stay_as_they_are(line):
    assert read_pipe(line + b"\n" + line) == [line, line]


def test_a_file_that_is_not_what_its_mark_says_is_refused_before_its_first_record(tmp_path):
    (path := tmp_path / "file").write_bytes(("line\n" * 100_000).encode("utf-16") + b"x")
    with path.open("rb") as file, pytest.raises(ConfigError, match="UTF-16"):
        next(lines.batches(file))


@pytest.mark.slow
def test_append_reads_a_file_as_text_unless_it_is_one_record(replog, node, tmp_path, monkeypatch):  # noqa: F811
    (path := tmp_path / "file").write_bytes(b"\xef\xbb\xbfone\rtwo")
    for options in (["lines"], ["whole", "--whole"]):
        with io.TextIOWrapper(path.open("rb")) as file:
            monkeypatch.setattr("sys.stdin", file)
            assert replog("events", "append", *options).code == 0
    assert replog("events", "read", "lines", "--data-only").out.splitlines() == ["one", "two"]
    assert replog("events", "read", "whole", "--whole").out.encode() == path.read_bytes()


@pytest.mark.parametrize("ending", ["\n", "\r\n"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_an_env_file_is_read_in_the_forms_that_compose_reads(encoding, ending, tmp_path):
    (path := tmp_path / ".env").write_bytes(f"A=1{ending}B='Zoë'{ending}".encode(encoding))
    assert env_file.recorded(Host(), str(path)) == {"A": "1", "B": "Zoë"}


@pytest.mark.parametrize("name", [".env", "replog.env", ".replog/secrets.env"])
@pytest.mark.parametrize(
    ("encoding", "ending", "cause"),
    [("utf-16", "\r\n", "UTF-16"), ("utf-16-le", "\n", "UTF-16"), ("utf-32", "\n", "UTF-32"), ("utf-8", "\r", "CR")],
)
def test_an_env_file_that_compose_would_misread_is_refused_by_name(name, encoding, ending, cause, init, replog):  # noqa: F811
    init()
    path = Path(name)
    path.write_bytes(data := (path.read_text() + "A=1\nB=2\n").replace("\n", ending).encode(encoding))
    for command in (["init"], ["compose", "upgrade"]):
        done = replog(*command)
        assert done.code
        assert all(word in done.err for word in (name, cause, "UTF-8")), done.err
    assert path.read_bytes() == data


@pytest.mark.parametrize("name", [".gitignore", ".dockerignore"])
@pytest.mark.parametrize(("text", "encoding", "cause"), [("build\r\n", "utf-16", "UTF-16"), ("a\rb\r", "utf-8", "CR")])
def test_init_warns_of_an_unreadable_ignore_file_and_appends_once(name, text, encoding, cause, init, replog):  # noqa: F811
    Path(name).write_bytes(data := text.encode(encoding))

    done = replog("init", "kv")
    extended = Path(name).read_bytes()

    assert (done.code, name in done.err, cause in done.err) == (0, True, True)
    assert extended.startswith(data + b"\n")
    assert b".env" in extended.removeprefix(data), "git and Docker read these lines"
    assert (replog("init", "kv").code, Path(name).read_bytes()) == (0, extended)


def test_a_file_in_a_legacy_code_page_keeps_its_bytes_with_a_warning(tmp_path, capsys):
    assert read_file(tmp_path / "file", "café\r\n".encode("cp1252")) == [b"caf\xe9"]
    assert "not in UTF-8" in capsys.readouterr().err
