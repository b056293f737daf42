"""A configuration that cannot work is refused where it is written down, with the field, the value
and what is allowed.
"""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from replog import ClusterConfig, ConfigError, Node, NodeConfig
from replog.config import first_difference
from replog.kv.store import KeyValueStore


def test_a_data_directory_may_be_a_path() -> None:
    assert NodeConfig(node_id="n1", data_dir=Path("data") / "n1") == NodeConfig(node_id="n1", data_dir="data/n1")


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("data_dir", None),
        ("data_dir", ""),
        ("data_dir", b"data"),
        ("node_id", 7),
        ("node_id", "n 1"),
        ("bind_address", 7000),
        ("bind_address", "host"),
        ("bind_address", "host\nforged:7000"),
        ("bind_address", "host:\u0663"),
        ("snapshot_entries", "1000"),
        ("cache_bytes", 1e6),
        ("segment_bytes_max", True),
        ("auto_promote", "no"),
        ("sync_mode", ["inline"]),
    ],
)
def test_a_wrong_field_of_a_node_is_named(field: str, value: Any) -> None:
    with pytest.raises(ConfigError, match=f"^{field}: found "):
        NodeConfig(**{"node_id": "n1", "data_dir": "data", field: value})


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("tick_ms", "20"),
        ("tick_ms", 12.5),
        ("cluster_id", None),
        ("initial_members", ["n1"]),
        ("initial_members", "n1"),
    ],
)
def test_a_wrong_field_of_a_cluster_is_named(field: str, value: Any) -> None:
    with pytest.raises(ConfigError, match=f"^{field}: found "):
        ClusterConfig(**{field: value})


def test_two_clusters_that_do_not_agree_are_told_the_field_and_both_values() -> None:
    ours, theirs = ClusterConfig(tick_ms=20), ClusterConfig(tick_ms=50)
    members = [ClusterConfig(initial_members={"n1": "a:1", "n2": address}) for address in ("b:2", "c:3")]

    assert first_difference("fingerprint", theirs.fingerprint(), ours.fingerprint()) == ("tick_ms", "50", "20")
    assert first_difference("members", *(each.members_fingerprint() for each in members)) == (
        "initial_members.n2",
        "b:2",
        "c:3",
    )


@pytest.mark.parametrize(
    ("address", "is_here"),
    [
        ("127.0.0.1:7000", True),
        ("127.8.0.1:0", True),
        ("localhost:7000", True),
        ("[::1]:7000", True),
        ("0.0.0.0:7000", False),
        ("[::]:7000", False),
        ("10.0.0.1:7000", False),
        ("localhost.example.org:7000", False),
        ("127.0.0.1.example.org:7000", False),
    ],
)
def test_without_certificates_a_node_is_for_this_machine_alone_unless_more_is_asked_for(
    address: str, is_here: bool
) -> None:
    for field in ("bind_address", "peer_bind_address"):
        config = NodeConfig(node_id="n1", data_dir="data", **{field: address})  # type: ignore[arg-type]
        if is_here:
            config.check_plain_text()
        else:
            with pytest.raises(ConfigError, match=f"^{field}: .*`replog cert node n1`.*`insecure_anywhere`"):
                Node(ClusterConfig(), config, KeyValueStore())
        replace(config, insecure_anywhere=True).check_plain_text()
        replace(config, certificates="somewhere").check_plain_text()
