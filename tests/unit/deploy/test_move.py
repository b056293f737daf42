"""What an interrupted move advises. tests/containers/test_hosts.py runs real ones."""

from types import SimpleNamespace

import pytest

from replog.deploy.hosts import move


class Interrupted(Exception):
    pass


def interrupt(*_):
    raise Interrupted


def nothing(*_, **__):
    return None


@pytest.fixture
def clusters(monkeypatch):
    """Return empty hosts, and a local cluster with one node."""
    monkeypatch.setattr(move, "images", SimpleNamespace(local_engine=nothing))
    monkeypatch.setattr(move, "Stream", lambda *_: SimpleNamespace(pipe_to=nothing))
    for name in ("_take_authority", "_take_cluster_id", "is_locked", "lock"):
        monkeypatch.setattr(move, name, nothing)
    hosts = SimpleNamespace(
        program="replog compose",
        remedy="",
        host=SimpleNamespace(say=nothing),
        reachable_nodes=lambda: ["node1"],
        is_empty=lambda: True,
        address=lambda _: "alpha:7001",
        station=lambda name: SimpleNamespace(name=name, shell=nothing, shell_stream=nothing),
        offline=lambda *_, **__: SimpleNamespace(checked=nothing),
        **dict.fromkeys(
            ("claim", "require_all", "is_moving", "check_fit", "check_can_start", "equip", "with_keys"), nothing
        ),
    )
    local = SimpleNamespace(
        containers=lambda *_: ["container"],
        current_nodes=lambda: ["node1"],
        inside=lambda *_, **__: SimpleNamespace(output=""),
        **dict.fromkeys(("claim", "container", "is_down", "shell_command"), nothing),
    )
    return hosts, local


@pytest.mark.parametrize(("step", "can_go_back"), [("lock", True), ("Stream", True), ("up", False)])
def test_the_way_back_is_advised_only_while_it_exists(clusters, monkeypatch, step, can_go_back):
    monkeypatch.setattr(move, step, interrupt)
    with pytest.raises(Interrupted):
        move.move(*clusters)
    assert "repeat the command" in clusters[0].remedy
    assert ("replog compose unlock" in clusters[0].remedy) == can_go_back
