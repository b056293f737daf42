"""`replog compose logs` against a fake `docker logs`, whose containers are files."""

import os
from pathlib import Path
from types import SimpleNamespace

import pytest

from replog.deploy import logs
from replog.deploy.host import Failure, Host


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    (tmp_path / "docker").write_text('#!/bin/sh\necho "$*" >>calls; for last; do :; done; cat "$last"\n')
    (tmp_path / "docker").chmod(0o700)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(logs, "_RETRY_SECONDS", 0.01)

    def container(node):
        if not Path(node).exists():
            raise Failure("Connection timed out")
        return {"Id": node}

    return SimpleNamespace(
        host=Host(),
        container=container,
        docker_environment=lambda _: None,
        all_nodes=lambda: ["node1", "node2", "node3"],
        application_nodes=list,
    )


def write(node, **lines):
    Path("new").write_bytes(
        b"".join(f"2030-01-01T00:00:0{at[1]}.0Z ".encode() + text + b"\n" for at, text in lines.items())
    )
    Path("new").replace(node)


def test_the_lines_are_merged_by_time_and_stay_text(cluster, capsys):
    write("node1", t1=b"one", t3=b"\x1b[2Jthree \xff")
    write("node2", t2=b"two")

    with pytest.raises(Failure):
        logs.show_logs(cluster, ["node1", "node2", "node3"], tail=5, since="10m", follows=False)

    *first, last = capsys.readouterr().out.splitlines()
    assert first == ["node3 | Connection timed out", "node1 | one", "node2 | two"]
    assert ("three" in last, "\x1b" in last) == (True, False)
    assert "--tail=5 --since=10m node1" in Path("calls").read_text()


def test_following_continues_in_a_new_container_and_repeats_no_line(cluster):
    shown = []

    def say(text):
        shown.append(text)
        if text.endswith("one"):
            write("node1", t1=b"one", t2=b"two")
        elif text.endswith("two"):
            write("node1", t3=b"three")
        elif text.endswith("three"):
            write("node2", t4=b"back")
        elif text.endswith("back"):
            raise KeyboardInterrupt

    write("node1", t1=b"one")
    cluster.host = SimpleNamespace(say=say)

    logs.show_logs(cluster, ["node1", "node2"], tail=None, since="", follows=True)

    assert [each.partition("| ")[2] for each in shown] == ["Connection timed out", "one", "two", "three", "back"]
