"""Text from users and servers stays text: no markup, control or bidi character takes effect."""

import asyncio
import json
import os
import re
import subprocess
import sys
from dataclasses import replace
from io import StringIO
from pathlib import Path

import pytest
import yaml

from cluster.tools import cli as cluster_cli
from replog.cli import etcd, output, up
from replog.cli.cluster.calls import ClusterCalls
from replog.cli.rendering import TextConsole
from replog.errors import DirectoryCopied, HardStateCorrupt, MembershipRefused
from replog.server.local import LocalCluster
from replog.storage.repairs import with_remedy
from replog.text.escaping import escape, quote
from replog.types import Member
from tests.unit.cli.conftest import flip, get_command, make_app, make_log, segments
from tests.unit.cli.test_cluster_cli_report import LEADER, MEMBERSHIP, answers

HOSTILE = "a [red]b[/c] :smile: $(x) 'q' \x1b]0;t\x07\x9b2K\r\nforged\t\u202eé"
SHOWN = r"a [red]b[/c] :smile: $(x) 'q' \x1b]0;t\x07\x9b2K\r\nforged\t\u202eé"


@pytest.fixture(autouse=True)
def elsewhere(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("REPLOG_CERTIFICATES", raising=False)


def harmless(text):
    assert not re.search("[\x00-\x08\x0b-\x1f\x7f-\x9f\u202e]|^forged", text, re.MULTILINE), repr(text)
    return text


def words_of(command):
    """The arguments that a shell makes of a printed command."""
    printed = subprocess.run(["bash", "-c", f"printf '%s\\0' {command}"], capture_output=True, check=True).stdout
    return os.fsdecode(printed).split("\0")[:-1]


def leaves(command, words=()):
    if not hasattr(command, "commands"):
        yield words, command
    for word, child in getattr(command, "commands", {}).items():
        yield from leaves(child, (*words, word))


def hostile_lines(root):
    """For every command: hostile text as an unknown option, and as its arguments and paths."""
    Path(HOSTILE.partition("/")[0]).touch()  # a file, so that nothing can be made or started under this path
    for words, command in leaves(root):
        yield (*words, f"--{HOSTILE}")
        line = list(words)
        for each in command.params:
            if each.param_type_name == "argument":
                line.append(HOSTILE)
            elif each.required or each.name in ("directory", "config"):
                line += [each.opts[0], HOSTILE]
        yield tuple(line)


@pytest.mark.long
def test_no_command_echoes_hostile_arguments(replog):
    lines = list(hostile_lines(get_command(make_app(""))))
    assert len(lines) > 80
    for line in lines:
        code, out, err = replog(*line)
        assert code in (0, 1, 2)
        assert harmless(out + err), line


@pytest.mark.long
def test_the_cluster_program_echoes_none_either(capsys, monkeypatch):
    for words, _ in leaves(get_command(cluster_cli.app)):
        monkeypatch.setattr(sys, "argv", ["cluster", *words, f"--{HOSTILE}"])
        assert cluster_cli.main() == 2
        assert harmless(capsys.readouterr().err)


def test_commands_that_succeed_show_a_hostile_path_as_text(replog):
    log = Path(HOSTILE, "log")
    make_log(log)
    for line in (
        ("cert", "ca", "--dir", HOSTILE),
        ("cert", "node", "n1", "--dir", HOSTILE),
        ("cert", "client", "anna", "--dir", HOSTILE),
        ("cert", "show", "--dir", HOSTILE),
        ("cert", "renew", "--dir", HOSTILE),
        ("cert", "revoke", "anna", "--dir", HOSTILE),
        ("wal", "init", Path(HOSTILE, "new"), "--preallocate", 0),
        ("wal", "describe", log),
        ("wal", "verify", log),
        ("wal", "repair", log),
        ("wal", "rewrite", log, Path(HOSTILE, "copy")),
    ):
        code, out, err = replog(*line)
        assert (code, err) == (0, ""), line
        assert SHOWN in harmless(out), line
    assert json.loads(harmless(replog("wal", "verify", log, "--json").out))["directory"] == str(log)
    assert yaml.safe_load(harmless(replog("wal", "verify", log, "--yaml").out))["directory"] == str(log)

    flip(segments(log)[0], 40)
    suggested = re.search("`(replog wal repair .*)`", harmless(replog("wal", "verify", log).out))[1]
    assert words_of(suggested) == ["replog", "wal", "repair", str(log)]


@pytest.mark.long
async def test_a_node_with_hostile_keys_in_a_hostile_directory(replog, capsys, monkeypatch):
    async def run(*line):
        return await asyncio.to_thread(replog, *line)

    with LocalCluster.create(HOSTILE, 1, secure=True, node={"segment_bytes_max": 65536}) as cluster:
        cluster.start_all()
        await cluster.wait_serving()
        up._print_usage_hints(cluster, HOSTILE)
        hints = [
            words_of(line) for line in harmless(capsys.readouterr().out).splitlines() if re.search("--dir|--cert", line)
        ]
        assert [words[-1] for words in hints[:3]] == [HOSTILE] * 3
        assert all(Path(path).exists() for path in hints[3][2:7:2])

        where = ("--dir", HOSTILE)
        assert (await run("kv", "put", HOSTILE, HOSTILE + "\udcff", *where, "--timeout", "50s")).code == 0
        reads = (("scan",), ("txn", "--get", HOSTILE), ("watch", "--since", 1, "--count", 1))
        with monkeypatch.context() as terminal:
            terminal.setattr(sys.stdout, "isatty", lambda: True)
            for read in reads:
                assert f"{SHOWN}\t2\t{SHOWN}\\xff\n" in harmless((await run("kv", *read, *where)).out)
            value = (await run("kv", "get", HOSTILE, *where)).out
            assert value == SHOWN.replace(r"\n", "\n").replace(r"\t", "\t") + "\\xff\n"
        await run("kv", "put", HOSTILE, HOSTILE, *where)
        assert (await run("kv", "scan", *where)).out == f"{HOSTILE}\t3\t{HOSTILE}\n", "a pipe gets the bytes"
        assert json.loads(harmless((await run("kv", "scan", "--json", *where)).out))["key"] == HOSTILE
        assert (await run("snapshot", "take", *where)).code == 0
        cluster.stop_all()

    suggested = re.search("`(replog up .*)`", harmless((await run("status", *where)).err))[1]
    assert words_of(suggested)[-1] == HOSTILE
    data = f"{HOSTILE}/n1/data"
    for line in (("recover", data), ("moved", data), ("snapshot", "export", data, f"{HOSTILE}.snap")):
        assert SHOWN in harmless(replog(*line).out), line


def test_what_another_server_says_is_shown_as_text(replog, monkeypatch, capsys):
    members = {**MEMBERSHIP.members, "n2": Member(address="[fd00:1111:2222:3333:4444:5555:6666:7777]:7001")}
    members["n3"] = Member(address=HOSTILE)
    status = replace(LEADER, cluster_id=HOSTILE, failure=HOSTILE, membership=replace(MEMBERSHIP, members=members))

    async def statuses(_):
        return answers(status)

    async def at_leader(*_, **__):
        raise MembershipRefused(HOSTILE)

    async def at_each(*_):
        return {"a:1": HOSTILE}

    for method in (statuses, at_leader, at_each):
        monkeypatch.setattr(ClusterCalls, method.__name__, method)
    for line in (
        ("status",),
        ("member", "list"),
        ("member", "remove", "n2"),
        ("transfer-leader",),
        ("snapshot", "take"),
    ):
        _, out, err = replog(*line, "-e", "a:1")
        assert SHOWN in harmless(out + err), line
    assert members["n2"].address in replog("member", "list", "-e", "a:1").out, "no cell is cut"

    etcd._print_step(HOSTILE, 1, 1)
    output.console().print(up.status_table({"n1": {**answers(LEADER)["10.0.0.1:7000"], "role": HOSTILE}}, {}))
    assert all(harmless(text).count("[red]b[/c] :smile:") == 1 for text in capsys.readouterr())


def test_the_live_table_of_up_fits_80_columns():
    status = {**answers(LEADER)["10.0.0.1:7000"], "role": "follower", "log_bytes": 200 << 20}
    status |= dict.fromkeys(("committed_index", "applied_index", "first_index", "last_index"), 12_345_678)
    console = TextConsole(file=StringIO(), width=80)

    console.print(up.status_table({"n1": status}, rates={"n1": 250_000}))

    text = console.file.getvalue()
    assert "…" not in text
    assert text.splitlines()[0].split()[-3:] == ["log", "size", "applied/s"]
    assert text.count("12,345,678") == 4


@pytest.mark.parametrize("directory", ["/my data", HOSTILE, "\udcff\\1\x011"])
def test_commands_in_the_errors_of_the_library_can_be_pasted(directory):
    errors = f"{DirectoryCopied(directory, 'n1')} {with_remedy(HardStateCorrupt('gone'), directory, 'n1')}"

    commands = re.findall(r"`(replog (?:moved|recover|reset) .*?)`", errors)

    assert [words_of(escape(each)) for each in commands] == [
        ["replog", "moved", directory, "--yes"],
        ["replog", "reset", directory, "--yes"],
        ["replog", "reset", directory, "--yes"],
        ["replog", "recover", directory],
    ]


def test_ordinary_text_in_any_script_is_left_alone():
    text = "Köln 東京\u3000שלום می\u200cخواهم 👩\u200d💻"

    assert escape(text) == text
    assert quote("/var/lib/replog") == "/var/lib/replog"
