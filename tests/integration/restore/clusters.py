"""Key-value clusters on real directories and sockets, and the command line."""

from __future__ import annotations

import contextlib
import io
from contextlib import asynccontextmanager
from typing import NamedTuple

from replog.cli import main
from replog.server.config_file import load, render
from replog.server.local_files import free_ports
from replog.server.process import make_node
from tests.integration.cluster_of_nodes import settled, until
from tests.integration.etcd.stores import Store

_TIMING = {"tick_ms": 10, "heartbeat_ticks": 3, "election_timeout_ticks_min": 25, "election_timeout_ticks_max": 50}


class Outcome(NamedTuple):
    code: int
    out: str
    err: str


def replog(*arguments):
    """Run a command line in this process."""
    out, err = io.StringIO(), io.StringIO()
    with contextlib.redirect_stdout(out), contextlib.redirect_stderr(err):
        code = main.run([str(argument) for argument in arguments])
    return Outcome(code, out.getvalue(), err.getvalue())


def configure(directory, *names, **node):
    """Write the configuration files of a cluster, and return their paths."""
    directory.mkdir(exist_ok=True)
    members = {name: f"127.0.0.1:{port}" for name, port in zip(names, free_ports(len(names)), strict=True)}
    for name in names:
        sections = {
            "cluster": {"cluster_id": directory.name, "initial_members": members, **_TIMING},
            "node": {"node_id": name, "data_dir": str(directory / name), "segment_bytes_max": 65536, **node},
            "process": {"insecure": True},
        }
        (directory / f"{name}.toml").write_text(render(sections))
        (directory / f"{name}.toml").chmod(0o600)
    return [directory / f"{name}.toml" for name in names]


def restore_all(source, configs, *options):
    for config in configs:
        done = replog("backup", "restore", source, "--config", config, *options)
        assert done.code == 0, done.err


@asynccontextmanager
async def running(configs):
    """Yields the nodes and an etcd client of the first."""
    nodes = [make_node(load(str(config), {})) for config in configs]
    async with contextlib.AsyncExitStack() as stack:
        for node in nodes:
            await stack.enter_async_context(node)
        await settled(*nodes)
        await until(lambda: not any(node.not_ready_reason() for node in nodes))
        async with Store(nodes[0].bound_address) as store:
            yield nodes, store


def contents(directory):
    return {path: path.read_bytes() for path in sorted(directory.rglob("*")) if path.is_file() and path.name != "lock"}
