"""Files that reach the command line as an editor has saved them, or through a pipe."""

import io
import os
from pathlib import Path

import pytest

from replog.cli import lines
from replog.deploy import env_file
from replog.deploy.host import Host
from replog.errors import ConfigError
from replog.text import decoding
from tests.unit.cli.test_events import node  # noqa: F401
from tests.unit.cli.test_init import init  # noqa: F401

RECORDS = ['{"name": "Zoë"}', "", "a tab\tand a \u2028 separator", "the last record \u010a\u0d0a"]
ENCODINGS = ["utf-8", "utf-8-sig"]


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
def test_a_file_and_a_pipe_give_the_same_records_however_it_was_saved(
    encoding, ending, has_final_break, piece_bytes, tmp_path, monkeypatch
):
    monkeypatch.setattr(decoding, "_PIECE_BYTES", piece_bytes)
    data = (ending.join(RECORDS) + ending * has_final_break).encode(encoding)
    assert read_file(tmp_path / "file", data) == read_pipe(data) == [each.encode() for each in RECORDS]


@pytest.mark.parametrize(
    ("data", "records"),
    [(b"", []), (b"\xef\xbb\xbf", []), (b"\n", [b""]), (b"a\rb\r\nc\nd\r", [b"a", b"b", b"c", b"d"])],
)
def test_an_input_loses_only_its_mark_and_line_ends(data, records, tmp_path):
    assert read_file(tmp_path / "file", data) == read_pipe(data) == records


@pytest.mark.parametrize(
    ("data", "cause"),
    [
        *(("one\ntwo".encode(each), "line 1 .* UTF-16") for each in ("utf-16", "utf-16-le", "utf-16-be", "utf-32")),
        ("one\r\ncafé\r\n".encode("cp1252"), "line 2 has the byte 0xe9, as in Latin-1"),
        (b"\xef\xbb", "0xef"),
    ],
)
def test_any_other_encoding_is_refused_by_name(data, cause, tmp_path):
    for read in (read_pipe, lambda data: read_file(tmp_path / "file", data)):
        with pytest.raises(ConfigError, match=f"{cause}.*--whole. Nothing was appended"):
            read(data)


def test_a_refusal_says_how_many_lines_of_a_pipe_were_appended(monkeypatch):
    monkeypatch.setattr(decoding, "_PIECE_BYTES", 4)
    with pytest.raises(ConfigError, match=r"line 3 .* Only the first 2 lines"):
        read_pipe(b"one\ntwo\n\xe9")


def test_a_file_that_ends_in_another_encoding_is_refused_before_its_first_record(tmp_path):
    (path := tmp_path / "file").write_bytes(b"line\n" * 100_000 + b"\xe9")
    with path.open("rb") as file, pytest.raises(ConfigError, match="line 100001"):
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
def test_init_refuses_an_unreadable_ignore_file_until_it_is_converted(name, text, encoding, cause, init, replog):  # noqa: F811
    Path(name).write_bytes(data := text.encode(encoding))

    done = replog("init", "kv")

    assert (bool(done.code), name in done.err, cause in done.err) == (True, True, True)
    assert Path(name).read_bytes() == data
    Path(name).write_text("build\n")
    assert replog("init", "kv").code == 0
    assert ".env" in Path(name).read_text()
