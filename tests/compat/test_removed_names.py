"""What was removed fails with its replacement, wherever Python alone would be silent or unclear."""

import pytest

from replog import ConfigError, NodeConfig, StateMachine
from replog.kv import EtcdApi, KeyValueClient
from replog.server.config_file import check_spelling, load
from replog.server.local_files import free_ports
from replog.server.process import make_node

REPLACEMENTS = {
    "direct_port": "peer_bind_address",
    "http_address": "use bind_address",
    "log_tail_entries": "trailing_entries",
    "quickest_majority_after": "thrifty_after_requests",
    "snapshot_from_follower": "snapshot_bytes_per_second",
    "tls_authority": "tls_ca",
}


def one_node(tmp_path):
    return {
        "REPLOG_NODE_ID": "n1",
        "REPLOG_DATA_DIR": str(tmp_path / "n1"),
        "REPLOG_INITIAL_MEMBERS": f"n1=127.0.0.1:{free_ports(1)[0]}",
        "REPLOG_INSECURE": "true",
    }


@pytest.mark.parametrize(("name", "replacement"), REPLACEMENTS.items())
def test_a_removed_setting_is_refused_from_every_source(tmp_path, name, replacement):
    variable, path = f"REPLOG_{name.upper()}", tmp_path / "node.toml"
    path.touch(0o600)
    path.write_text(f"[node]\n{name} = 0\n")

    with pytest.raises(ConfigError, match=f"{name}: .*removed.*{replacement}"):
        NodeConfig(node_id="n1", data_dir="data", **{name: 0})
    with pytest.raises(ConfigError, match=f"node.{name}: .*removed.*{replacement}"):
        load(str(path), one_node(tmp_path))
    with pytest.raises(ConfigError, match=f"{variable}: .*removed.*{replacement}"):
        load(None, one_node(tmp_path) | {variable: "0"})

    unset = one_node(tmp_path) | {variable: ""}
    check_spelling(unset)
    assert load(None, unset).node.node_id == "n1"


async def test_the_replacement_of_the_app_counter_counts_across_a_snapshot_and_a_restart(tmp_path):
    app = "replog.server.counter:CommandCounter"
    with pytest.raises(ConfigError, match=app):
        load(None, one_node(tmp_path) | {"REPLOG_APP": "counter"})

    configuration = load(None, one_node(tmp_path) | {"REPLOG_APP": app})
    for expected in (1, 2):
        async with make_node(configuration) as node:
            assert await node.propose(b"anything") == expected.to_bytes(8, "little")
            await node.take_snapshot()


@pytest.mark.parametrize(
    "method", [lambda self, first_index, term, commands: [], lambda self, first_index, term, payloads, more=0: []]
)
def test_apply_batch_without_a_time_is_refused_before_it_fails_every_command(method):
    mixin = type("Mixin", (), {"apply_batch": method})

    with pytest.raises(TypeError, match=r"Old.apply_batch must take \(first_index, term, time, payloads\)"):
        type("Old", (mixin, StateMachine), {})


@pytest.mark.parametrize(
    "method", [lambda *arguments: [], lambda self, a, b, c, d: [], staticmethod(lambda a, b, c, d: [])]
)
def test_apply_batch_may_name_its_parameters_freely(method):
    assert type("New", (StateMachine,), {"apply_batch": method}).__dict__["apply_batch"] is method


@pytest.mark.parametrize(
    ("base", "old", "new"),
    [
        (KeyValueClient, "ask", "execute"),
        (EtcdApi, "ask", "execute"),
        (EtcdApi, "has_room", "fits_quota"),
        (EtcdApi, "tell_refused", "audit_refusal"),
    ],
)
def test_an_override_under_a_former_name_is_refused(base, old, new):
    with pytest.raises(TypeError, match=f"rename it to {new}"):
        type("Mine", (base,), {old: lambda self: None})
