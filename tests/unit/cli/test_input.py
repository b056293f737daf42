"""One parser: a value means the same in the TOML file, in a variable and on the command line."""

import json
from dataclasses import asdict
from functools import cache

import pytest
import typer
import typer.main
from hypothesis import given
from hypothesis import strategies as st

from cluster.tools import cli as cluster_cli
from replog.cli import main
from replog.cli.options import find_cluster
from replog.config import is_loopback
from replog.errors import ConfigError
from replog.security.discovery import chosen
from replog.security.identity import ClientRole
from replog.server.config_file import load
from replog.server.local import LocalCluster
from replog.validation import parsing

MIB = 1 << 20
NEEDED = {"REPLOG_NODE_ID": "n1", "REPLOG_DATA_DIR": "/data"}
# For each kind of value: a setting, and a command with the parameter that takes the same kind.
KINDS = {
    "size": ("node.cache_bytes", "kv keep", "size_bytes"),
    "duration": ("etcd.progress_seconds", "status", "timeout"),
    "path": ("node.data_dir", "recover", "directory"),
    "address": ("node.advertise_address", "recover", "address"),
    "name": ("cluster.cluster_id", "snapshot import", "cluster_id"),
    "checksum": ("cluster.checksum_type", "wal init", "checksum"),
    "listener": ("node.bind_address", None, None),
    "boolean": ("node.preallocate", None, None),
    "level": ("process.log_level", None, None),
    "members": ("cluster.initial_members", None, None),
    "ms": ("cluster.tick_ms", None, None),
    "ticks": ("cluster.heartbeat_ticks", None, None),
    "count": ("node.snapshot_entries", None, None),
    "rate": ("node.snapshot_bytes_per_second", None, None),
    "percent": ("cluster.lease_drift_percent", None, None),
}
TWO = {"n1": "a:1", "n2": "[::1]:2"}
MEANINGS = [
    ("size", 64 * MIB, ["67108864", "64MiB", "64 MB", "64Mi", "64m", "0.0625GiB", "67,108,864", "67_108_864 bytes"]),
    ("duration", 90.0, ["90", "90s", "1.5m", "1m30s", "1 min 30 sec", "90000ms", "9e1", "90 Seconds"]),
    ("path", "/home/anna/my data", ["/home/anna/my data", "~/my data", "$HOME/my data", "${HOME}/my data"]),
    ("address", "Node-1.example:7000", ["Node-1.example:7000", "HTTPS://Node-1.example:7000/"]),
    ("address", "[fe80::1%eth0]:7000", ["[fe80::1%eth0]:7000", "http://[fe80::1%eth0]:7000"]),
    ("name", "Orders", ["Orders"]),
    ("checksum", "crc64", ["CRC64", "crc-64"]),
    ("listener", "0.0.0.0:7000", [":7000", "*:7000", "http://0.0.0.0:7000"]),
    ("boolean", False, ["False", "no", "OFF", "0"]),
    ("boolean", True, ["TRUE", "yes", "on", "1"]),
    ("level", "warning", ["WARNING", "warn"]),
    ("members", TWO, ["n1 = a:1, n2 = [::1]:2,", "n1=http://a:1\nn2=[::1]:2", '["n1=a:1", "n2=[::1]:2"]']),
    ("ms", 50, ["50", "50ms", "0.05s"]),
    ("count", 2_000_000, ["2_000_000", "2,000,000", "2.000.000", "2 000 000", "2e6"]),
    ("rate", 10 * MIB, ["10MB/s", "10MiB"]),
    ("percent", 5, ["5", "5%"]),
]
CAUSES = [
    ("size", "1,500", "comma could separate thousands or decimals"),
    ("size", "1,5GB", "comma could separate thousands or decimals"),
    ("size", "1.500", "dot could separate thousands or decimals"),
    ("size", "5s", "'s' is not a unit"),
    ("size", "1G 5M", "a size such as"),
    ("duration", "1M", "minutes or months"),
    ("duration", "1m30", "a duration such as"),
    ("duration", "nan", "a duration such as"),
    ("ms", "1500us", "without a fraction"),
    ("ticks", "100ms", "an integer (ticks); 'ms' is not a unit"),
    ("count", "100.000", "dot could separate"),
    ("path", "~nobody-has-this-name/x", "home directory is unknown"),
    ("path", "$DATA/replog", "not expanded"),
    ("address", "fd00::1:7000", "needs brackets"),
    ("address", "[fd00::1]", "port is missing"),
    ("address", "http://host", "port is missing"),
    ("address", ":7000", "host is missing"),
    ("address", "http://host:1/v3", "without a path"),
    ("address", "unix:///run/replog", "unix:// is not supported"),
    ("address", "http://anna:secret@host:1", "found '...@host:1'"),
    ("listener", "7000", "host is missing"),
    ("members", "n1=a:1,n1=b:2", "n1 is listed twice"),
    ("boolean", "maybe", "true or false"),
]


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", "/home/anna")
    monkeypatch.delenv("REPLOG_CERTIFICATES", raising=False)
    monkeypatch.chdir(tmp_path)


def loaded(content, environment=NEEDED):
    with open("node.toml", "wb") as file:
        file.write(content if isinstance(content, bytes) else content.encode())
    return load("node.toml", environment)


@cache
def root_command(program):
    return typer.main.get_command(cluster_cli.app if program == "cluster" else main.make_app())


def option(words, name, text, program="replog"):
    """What the command would get for this parameter."""
    command = root_command(program)
    for word in words.split():
        command = command.commands[word]
    parameter = next(each for each in command.params if each.name == name)
    return parameter.process_value(typer.Context(command), text)


def sources(kind, text):
    """A function for each source that reads `text` as a value of this kind."""
    setting, command, parameter = KINDS[kind]
    section, name = setting.split(".")
    variable = f"REPLOG_{name.upper()}"
    others = {each: value for each, value in NEEDED.items() if each != variable}
    yield lambda: getattr(getattr(loaded(f"[{section}]\n{name} = {json.dumps(text)}", others), section), name)
    yield lambda: getattr(getattr(load(None, {**others, variable: text}), section), name)
    if command:
        yield lambda: option(command, parameter, text)


@pytest.mark.parametrize(("kind", "meaning", "texts"), MEANINGS)
def test_a_value_means_the_same_in_every_source(kind, meaning, texts):
    first = texts[0]
    for text in (*texts, f" {first}\r", f'"{first}"', f"'{first}' \r\n", f"\ufeff{first}\u00a0"):
        for read in sources(kind, text):
            assert read() == meaning, text


@pytest.mark.parametrize(("kind", "text", "cause"), CAUSES)
def test_every_source_names_the_cause_of_a_refusal(kind, text, cause):
    for read in sources(kind, text):
        with pytest.raises((ConfigError, typer.BadParameter)) as refused:
            read()
        assert cause in str(refused.value)


@pytest.mark.parametrize(
    ("program", "command", "parameter", "text", "meaning"),
    [
        ("replog", "cert client", "role", "Admin", ClientRole.ADMIN),
        ("replog", "cert node", "days", "12h", 0.5),
        ("replog", "cert node", "days", "90", 90),
        ("replog", "kv lock", "ttl", "2m", 120),
        ("replog", "kv lease grant", "ttl", "1h", 3600),
        ("replog", "wal bench", "size", "2", 2 * MIB),
        ("replog", "wal bench", "size", "1GiB", 1024 * MIB),
        ("replog", "wal init", "preallocate", "10MB", 10 * MIB),
        ("replog", "status", "timeout", "inf", float("inf")),
        ("cluster", "chaos", "minutes", "30s", 0.5),
        ("cluster", "chaos", "directory", "~/run", "/home/anna/run"),
        ("cluster", "bench", "payload", "4KiB", 4096),
        ("cluster", "bench", "seconds", "2m", 120),
        ("cluster", "bench", "via", "Client", "client"),
    ],
)
def test_a_bare_number_keeps_the_unit_of_its_option(program, command, parameter, text, meaning):
    assert option(command, parameter, text, program) == meaning


def test_every_setting_reads_its_own_default_from_a_variable():
    defaults = load(None, NEEDED)
    settings = {name: value for section in asdict(defaults).values() for name, value in section.items()}
    variables = {f"REPLOG_{name.upper()}": f"{value}\r" for name, value in settings.items() if value not in ({}, ())}

    assert load(None, variables) == defaults


def test_an_empty_variable_clears_what_may_be_empty_and_is_otherwise_unset():
    text = '[cluster]\ntick_ms = 7\ninitial_members = ["n1 = a:1"]\n[node]\nnode_id = 1\ncertificates = "/tls"'
    empty = dict.fromkeys(["REPLOG_TICK_MS", "REPLOG_NODE_ID", "REPLOG_CERTIFICATES", "REPLOG_INITIAL_MEMBERS"], "")

    found = loaded(text, NEEDED | empty | {"REPLOG_BIND_ADDRESS": '""', "REPLOG_INSECURE": "\r"})

    assert (found.cluster.tick_ms, found.node.node_id) == (7, "1")
    assert (found.node.certificates, found.cluster.initial_members) == ("", {})


@pytest.mark.parametrize("written", ["~/replog", "replog\r", '"replog"'])
def test_a_directory_that_an_earlier_release_made_under_the_literal_name_stays_in_use(tmp_path, caplog, written):
    (tmp_path / written).mkdir(parents=True)

    assert load(None, NEEDED | {"REPLOG_DATA_DIR": written}).node.data_dir == written
    assert "exists under exactly that name" in caplog.text


def test_a_path_that_the_locale_cannot_encode_is_refused(monkeypatch):
    monkeypatch.setattr("os.fsencode", lambda path: str(path).encode("ascii"))
    with pytest.raises(ConfigError, match=r"DATA_DIR.*ascii.*PYTHONUTF8"):
        load(None, NEEDED | {"REPLOG_DATA_DIR": "Köln"})


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
@pytest.mark.parametrize("ending", ["\r\n", "\r"])
def test_a_file_is_read_however_it_was_saved(encoding, ending):
    text = '# für Köln\n[Node]\n  cache-bytes = "1k"\n'

    assert loaded(text.replace("\n", ending).encode(encoding)).node.cache_bytes == 1024


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        ("[node]\ncache_bytes = 64MiB\n", "'cache_bytes = 64MiB'; put the value in quotes"),
        ("[node]\nnode_id = “n1”", "use straight quotes"),
        ('[node]\ndata_dir = "C:\\data"', "single quotes"),
        ("[node]\nnode_id: n1", "write name = value"),
        ('[node]\nnode_id = "a"\nnode-id = "b"', "set twice"),
        ('[node]\nlog_level = "info"', "only under [process]"),
        ('node_id = "n1"', "only under [node]"),
        ('[node]\ndata_dir = "Köln"'.encode("latin-1"), "line 2 has the byte 0xf6, as in Latin-1"),
        ("[node]".encode("utf-16"), "UTF-16"),
        ("[node]".encode("utf-16-le"), "UTF-16"),
        ('[node]\n\u00a0node_id = "n1"', "no-break spaces"),
    ],
)
def test_a_file_that_is_no_toml_is_refused_with_the_cause(content, cause):
    with pytest.raises(ConfigError) as refused:
        loaded(content)
    assert cause in str(refused.value)


def test_endpoints_may_be_urls_but_https_never_becomes_plain_text():
    assert find_cluster("http://a:1/, :2 [::1]:3;a:1\r", "data", None).addresses == ["a:1", "127.0.0.1:2", "[::1]:3"]
    with pytest.raises(ConfigError, match="https:// only with a certificate"):
        find_cluster("https://a:1", "data", None)
    assert is_loopback("LOCALHOST:1")


def test_the_variables_of_a_client_go_through_the_same_parser(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("REPLOG_CERTIFICATES", '"~/anna"\r')
    (tmp_path / "anna").mkdir()
    (tmp_path / "anna/tls.crt").touch()

    assert chosen(None, ["a:1"]).certificate == f"{tmp_path}/anna/tls.crt"


def test_a_local_cluster_that_is_moved_follows_also_from_a_path_with_escapes(tmp_path):
    LocalCluster.create('say "a\\b"', 1)
    (tmp_path / 'say "a\\b"').rename("moved")

    assert load(LocalCluster.open("moved").node("n1").config_path, {}).node.data_dir == f"{tmp_path}/moved/n1/data"


@given(st.text("0123456789 .,_-+eEkmMsh%:/[]@='\"~$\0٣²µ", max_size=12))
def test_any_text_is_parsed_or_refused_with_a_config_error(text):
    for name in ("size", "rate", "duration", "whole_duration", "integer", "boolean", "endpoints", "members", "path"):
        try:
            assert getattr(parsing, name)("source", text) is not None
        except ConfigError as error:
            assert error.field.startswith("source")  # noqa: PT017
