"""Settings of earlier releases, in programs, config files and the environment."""

import asyncio
import copy
import dataclasses
import urllib.error
import urllib.request

import pytest

from replog import ClusterConfig, ConfigError, Node, NodeConfig
from replog.deprecated.settings import notices
from replog.errors import PortTaken
from replog.server.config_file import load, unknown_variables
from replog.server.local_files import free_ports
from replog.server.process import make_node
from replog.server.state_machine import make_machine
from tests.compat.support import deprecated

BASE = {"node_id": "n1", "data_dir": "data"}
ENVIRONMENT = {"REPLOG_NODE_ID": "n1", "REPLOG_DATA_DIR": "data"}
OLD = [
    ("direct_port", 7010, "peer_bind_address"),
    ("direct_port", 0, "peer_bind_address"),
    ("http_address", "0.0.0.0:8080", "bind_address"),
    ("log_tail_entries", 7, "trailing_entries"),
    ("quickest_majority_after", 3, "thrifty_after_requests"),
    ("snapshot_from_follower", False, "snapshot_bytes_per_second"),
]


@pytest.mark.parametrize(("name", "value", "replacement"), OLD)
def test_an_old_argument_is_kept_and_its_warning_names_the_replacement(name, value, replacement):
    with deprecated(replacement):
        config = NodeConfig(**BASE, **{name: value})
    copied = copy.deepcopy(dataclasses.replace(config, node_id="n2"))  # neither warns again
    with deprecated(replacement):
        assert getattr(copied, name) == value


def test_log_tail_entries_sets_trailing_entries_and_either_can_be_replaced():
    with deprecated("trailing_entries"):
        config = dataclasses.replace(NodeConfig(**BASE), log_tail_entries=7)
    assert config == NodeConfig(**BASE, trailing_entries=7)
    assert dataclasses.replace(config, trailing_entries=9).trailing_entries == 9


def test_advertised_falls_back_to_the_bind_address():
    with deprecated("advertise_address"):
        assert NodeConfig(**BASE, bind_address="127.0.0.1:5").advertised == "127.0.0.1:5"


@pytest.mark.parametrize(("name", "value"), [("direct_port", -2), ("http_address", "x"), ("log_tail_entries", -1)])
def test_an_invalid_value_is_reported_under_the_name_that_was_used(name, value):
    with pytest.raises(ConfigError, match=f"^{name}"):
        NodeConfig(**BASE, **{name: value})


@pytest.mark.parametrize(("name", "value", "replacement"), OLD)
def test_an_old_variable_is_accepted_with_a_notice_for_the_operator(name, value, replacement):
    environment = {**ENVIRONMENT, f"REPLOG_{name.upper()}": str(value)}
    with deprecated(replacement):
        configuration = load(None, environment)
    (notice,) = notices(configuration.node, "kv")
    assert name in notice
    assert replacement in notice
    assert unknown_variables(environment) == []


@pytest.mark.parametrize(
    ("text", "variables", "expected"),
    [
        ("log_tail_entries = 1", {}, 1),
        ("log_tail_entries = 1\ntrailing_entries = 2", {}, 2),
        ("log_tail_entries = 1", {"REPLOG_TRAILING_ENTRIES": "3"}, 3),
        ("trailing_entries = 2", {"REPLOG_LOG_TAIL_ENTRIES": "4"}, 4),
    ],
)
def test_a_variable_overrides_the_file_under_either_name(tmp_path, text, variables, expected):
    path = tmp_path / "node.toml"
    path.write_text(f"[node]\n{text}\n")
    path.chmod(0o600)
    with deprecated("trailing_entries"):
        assert load(str(path), ENVIRONMENT | variables).node.trailing_entries == expected


def status_of(url, body=None):
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, body, timeout=30) as response:
            return response.status
    except urllib.error.HTTPError as error:
        with error:
            return error.code


def one_node(tmp_path):
    return {
        "REPLOG_NODE_ID": "n1",
        "REPLOG_DATA_DIR": str(tmp_path / "n1"),
        "REPLOG_INITIAL_MEMBERS": f"n1=127.0.0.1:{free_ports(1)[0]}",
        "REPLOG_INSECURE": "true",
    }


async def test_http_address_serves_monitoring_and_nothing_else(tmp_path):
    with deprecated("bind_address"):
        configuration = load(None, one_node(tmp_path) | {"REPLOG_HTTP_ADDRESS": "127.0.0.1:0"})
    async with make_node(configuration) as node:
        await node.read_barrier()
        with deprecated("bound_address"):
            address = node.bound_http_address
        for path in ("/", "/metrics", "/livez", "/readyz"):
            assert await asyncio.to_thread(status_of, f"http://{address}{path}") == 200
        put = b'{"key": "YQ==", "value": "YQ=="}'
        assert await asyncio.to_thread(status_of, f"http://{node.bound_address}/v3/kv/put", put) == 200
        assert await asyncio.to_thread(status_of, f"http://{address}/v3/kv/put", put) == 405

        with deprecated("bind_address"):
            second = NodeConfig(node_id="n2", data_dir=tmp_path / "n2", http_address=address, insecure=True)
        with pytest.raises(PortTaken, match=address):
            await Node(ClusterConfig(), second, make_machine("kv")).start()


async def test_app_counter_counts_commands_across_a_snapshot_and_a_restart(tmp_path):
    configuration = load(None, one_node(tmp_path) | {"REPLOG_APP": "counter"})
    for expected in (1, 2):
        with deprecated("module:Class"):
            node = make_node(configuration)
        async with node:
            assert await node.propose(b"anything") == expected.to_bytes(8, "little")
            await node.take_snapshot()
            for name in ("turns", "persists"):
                with deprecated(f"replog_{name}_total"):
                    assert getattr(node, name) > 0
    assert "counter" in notices(configuration.node, "counter")[0]
