"""TOML and environment into frozen configs, and the one line for each mistake."""

import os
from pathlib import Path
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from replog.errors import ConfigError
from replog.server.config_file import load, render, unknown_variables
from replog.server.process import check

GOOD: dict[str, dict[str, object]] = {
    "cluster": {"cluster_id": "orders", "tick_ms": 10, "initial_members": {"n1": "10.0.0.1:7000", "n2": "node2:7000"}},
    "node": {"node_id": "n1", "data_dir": "/data", "preallocate": False},
    "process": {"app": "shop.orders:Orders"},
}


def write(path: Path, text: str) -> str:
    file = path / "node.toml"
    file.write_text(text)
    return str(file)


def refusal(path: str | None, environment: dict[str, str]) -> str:
    with pytest.raises(ConfigError) as caught:
        load(path, environment)
    message = str(caught.value)
    assert "\n" not in message
    return message


def test_a_file_and_the_environment_over_it_make_one_configuration(tmp_path: Path) -> None:
    path = write(tmp_path, render(GOOD))

    loaded = load(path, {"REPLOG_TICK_MS": "15", "REPLOG_NODE_ID": "n2", "REPLOG_STOP_WITH_STDIN": "true"})

    assert loaded.cluster.tick_ms == 15
    assert dict(loaded.cluster.initial_members) == {"n1": "10.0.0.1:7000", "n2": "node2:7000"}
    assert (loaded.node.node_id, loaded.node.data_dir, loaded.node.preallocate) == ("n2", "/data", False)
    assert (loaded.process.app, loaded.process.stop_with_stdin) == ("shop.orders:Orders", True)


def test_a_container_needs_the_environment_alone() -> None:
    loaded = load(None, {"REPLOG_NODE_ID": "n1", "REPLOG_DATA_DIR": "/d", "REPLOG_INITIAL_MEMBERS": "n1=a:1, n2=b:2"})

    assert dict(loaded.cluster.initial_members) == {"n1": "a:1", "n2": "b:2"}


@pytest.mark.parametrize(
    ("text", "says"),
    [
        (
            "[cluster]\ntick_mss = 3",
            "cluster.tick_mss: found 'tick_mss', allowed: tick_ms (nearest), or one of cluster_id",
        ),
        ("[clutser]\na = 3", "[clutser]: found 'clutser', allowed: cluster (nearest)"),
        ("[cluster]\ntick_ms = 0", "cluster.tick_ms: found 0, allowed: a whole number from 1 to 10000"),
        ("[cluster]\ntick_ms = '5kB'", "cluster.tick_ms: found '5kB', allowed: a duration"),
        ("[cluster]\ntick_ms = true", "cluster.tick_ms: found True, allowed: a duration"),
        ("[node]\npreallocate = 2", "node.preallocate: found 2, allowed: true or false"),
        (
            "[cluster.initial_members]\nn1 = 'nowhere'",
            "cluster.initial_members.n1: found 'nowhere', allowed: host:port",
        ),
        ("[cluster.initial_members]\nn1 = 7", "initial_members.n1: found 7, allowed: a string host:port"),
        (
            "[process]\napp = 'nosql'",
            "process.app: found 'nosql', allowed: module:Class of your state machine, or kv or sql",
        ),
        ("[etcd]\nlease_reads = 2", "etcd.lease_reads: found 2, allowed: true or false"),
        ("[etcd]\nquota_bytes = 0", "etcd.quota_bytes: found 0, allowed: a whole number from 1 to"),
        ("cluster = 3", "cluster: found 3, allowed: a table [cluster]"),
        ("[cluster", "allowed: TOML"),
    ],
)
def test_a_mistake_in_the_file_is_one_line_with_what_was_found_and_what_is_allowed(
    tmp_path: Path, text: str, says: str
) -> None:
    path = write(tmp_path, text)

    assert says in refusal(path, {"REPLOG_NODE_ID": "n1", "REPLOG_DATA_DIR": "/d"})


def test_a_mistake_in_a_variable_names_the_variable() -> None:
    needed = {"REPLOG_NODE_ID": "n1", "REPLOG_DATA_DIR": "/d"}

    assert refusal(None, needed | {"REPLOG_TICK_MS": "soon"}).startswith(
        "REPLOG_TICK_MS: found 'soon', allowed: a duration"
    )
    assert (
        refusal(None, needed | {"REPLOG_PREALLOCATE": "maybe"})
        == "REPLOG_PREALLOCATE: found 'maybe', allowed: true or false (also yes/no, on/off, 1/0)"
    )
    assert refusal(None, needed | {"REPLOG_INITIAL_MEMBERS": "n1"}).startswith(
        "REPLOG_INITIAL_MEMBERS: found 'n1', allowed: node=host:port"
    )
    assert refusal(None, needed | {"REPLOG_NODE_ID": "a/b"}).startswith(
        "REPLOG_NODE_ID: found 'a/b', allowed: 1 to 64 characters"
    )


def test_all_that_is_missing_is_named_at_once_with_both_places_to_put_it() -> None:
    assert refusal(None, {}) == (
        "node.node_id, node.data_dir, node.certificates: found None, allowed: values in the configuration or in "
        "REPLOG_NODE_ID, REPLOG_DATA_DIR, REPLOG_CERTIFICATES (or --insecure, for plaintext)"
    )
    assert refusal(None, {"REPLOG_DATA_DIR": "data", "REPLOG_INSECURE": "true"}) == (
        "node.node_id: found None, allowed: a value in the configuration or in REPLOG_NODE_ID"
    )


def test_a_file_that_is_not_there_is_named(tmp_path: Path) -> None:
    assert "a file that can be read (No such file or directory)" in refusal(str(tmp_path / "absent.toml"), {})


def test_a_variable_that_names_no_field_is_found_for_a_warning() -> None:
    assert unknown_variables(
        {"REPLOG_NOD_ID": "n1", "REPLOG_NODE_ID": "n1", "REPLOG_ENDPOINTS": "a:1", "PATH": ""}
    ) == ["REPLOG_NOD_ID"]


@given(
    st.dictionaries(
        st.text(st.characters(codec="utf-8"), min_size=1), st.text(st.characters(codec="utf-8")), max_size=4
    )
)
def test_rendered_tables_are_read_back(table: dict[str, str]) -> None:
    import tomllib

    text = render({"cluster": {"initial_members": table, "tick_ms": 5, "x": 0.5}, "node": {"flag": True}})

    assert tomllib.loads(text) == {
        "cluster": {"initial_members": table, "tick_ms": 5, "x": 0.5},
        "node": {"flag": True},
    }


def test_a_node_listens_where_the_others_look_for_it_unless_it_is_told_otherwise() -> None:
    environment = {"REPLOG_NODE_ID": "n1", "REPLOG_DATA_DIR": "d", "REPLOG_INITIAL_MEMBERS": "n1=127.0.0.1:7333"}

    assert load(None, environment).node.bind_address == "127.0.0.1:7333"
    told = {**environment, "REPLOG_BIND_ADDRESS": "127.0.0.1:0"}
    assert load(None, told).node.bind_address == "127.0.0.1:0"


@pytest.mark.parametrize(("mode", "group"), [(0o646, []), (0o664, ["eve"])])
def test_a_file_that_others_can_write_is_refused_unless_mounted_read_only(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, mode: int, group: list[str]
) -> None:
    monkeypatch.setattr("replog.system.platform.members_of_group", lambda _: group)
    path = write(tmp_path, render(GOOD))
    os.chmod(path, mode)

    with pytest.raises(ConfigError, match=r"node\.toml.*writable.*chmod go-w"):
        load(path, {})
    monkeypatch.setattr(os, "fstatvfs", lambda _: SimpleNamespace(f_flag=os.ST_RDONLY))
    load(path, {})


def test_a_group_of_ones_own_a_pipe_and_a_device_will_do(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("replog.system.platform.members_of_group", lambda _: [])
    path = write(tmp_path, render(GOOD))
    Path(path).chmod(0o664)
    reading, writing = os.pipe()
    with open(writing, "w") as pipe:
        pipe.write(render(GOOD))

    with open(reading):
        assert load(f"/dev/fd/{reading}", {}) == load(path, {})
    load(os.devnull, {"REPLOG_CLUSTER_ID": "c", "REPLOG_NODE_ID": "n1", "REPLOG_DATA_DIR": "/data"})


NODE = {"REPLOG_NODE_ID": "n1", "REPLOG_DATA_DIR": "/d"}


@pytest.mark.parametrize(
    "text",
    [
        "a:1,[::1]:2",
        " a:1; [::1]:2, a:1,\r",
        '["a:1", "[::1]:2"]',
        "https://a:1/ https://[::1]:2",
        "n1=a:1,n2=[::1]:2",
    ],
)
def test_seeds_are_read_as_people_write_them(text: str) -> None:
    assert load(None, {**NODE, "REPLOG_JOIN": text}).node.join == ("a:1", "[::1]:2")


@pytest.mark.parametrize("empty", ["", "[]", '""'])
def test_seeds_in_a_file_are_cleared_by_an_empty_variable(tmp_path: Path, empty: str) -> None:
    path = write(tmp_path, render({"node": {"join": ("a:1", "b:2"), "accept_joins": False}}))

    assert (load(path, NODE).node.join, load(path, NODE).node.accept_joins) == (("a:1", "b:2"), False)
    assert load(path, {**NODE, "REPLOG_JOIN": empty}).node.join == ()


@pytest.mark.parametrize(
    ("variables", "says"),
    [
        ({"REPLOG_JOIN": "a:1,b"}, "REPLOG_JOIN: found 'b', allowed: host:port; the port is missing"),
        ({"REPLOG_JOIN": "a:0"}, "REPLOG_JOIN: found 'a:0', allowed: the host and port at which"),
        ({"REPLOG_JOIN": "0.0.0.0:1"}, "allowed: the host and port at which"),
        ({"REPLOG_EXPECTED_SIZE": "3"}, "REPLOG_EXPECTED_SIZE: found 3, allowed: 0, unless `join`"),
        ({"REPLOG_JOIN": "a:1", "REPLOG_EXPECTED_SIZE": "8"}, "a whole number from 0 to 7"),
        ({"REPLOG_JOIN": "a:1", "REPLOG_INITIAL_MEMBERS": "n1=a:1"}, "no value, because `join` is set"),
    ],
)
def test_settings_for_joining_that_cannot_work_are_refused(variables: dict[str, str], says: str) -> None:
    assert says in refusal(None, NODE | variables)


@pytest.mark.parametrize("name", ["REPLOG_BACKUP_RECIPENTS", "REPLOG_BACKUPS_TO", "REPLOG_BACKUP_T0"])
def test_a_misspelt_variable_keeps_the_node_from_starting(name, monkeypatch):
    node = {"REPLOG_NODE_ID": "n1", "REPLOG_DATA_DIR": "data", "REPLOG_INSECURE": "true"}
    for injected in ("REPLOG_SERVICE_HOST", "REPLOG_SERVICE_PORT", "REPLOG_PORT", "REPLOG_PORT_7000_TCP_ADDR"):
        monkeypatch.setenv(injected, "set by Kubernetes")
    check(load(None, node))
    monkeypatch.setenv(name, "secret")

    with pytest.raises(ConfigError, match="rename it to REPLOG_BACKUP_") as raised:
        check(load(None, node))

    assert "secret" not in str(raised.value)
