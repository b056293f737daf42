"""A cluster of one node on the loopback interface, which holds a test database.

It has a process of its own, because tests patch clocks and fork. The `NAME` of a test database has
the node's directory, where the workers of a parallel run find its address.
"""

from __future__ import annotations

import atexit
import os
import subprocess
import sys
from pathlib import Path
from typing import Final

NAME_PREFIX: Final = "replog-test:"
_running: Final[dict[str, subprocess.Popen[str]]] = {}


def directory_of(name: str) -> Path:
    return Path(name.removeprefix(NAME_PREFIX))


def address_of(name: str) -> str:
    """Return the address of a test database's node, or an empty string for any other name."""
    return (directory_of(name) / "address").read_text() if name.startswith(NAME_PREFIX) else ""


def start(name: str) -> None:
    """The node ends with its standard input, so it never outlives this process."""
    directory = directory_of(name)
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    with (directory / "log").open("w") as log:
        process = _running[name] = subprocess.Popen(  # noqa: S603 - this module
            [sys.executable, "-P", "-m", __name__, str(directory)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=log,
            text=True,
            env={key: value for key, value in os.environ.items() if not key.startswith("REPLOG_")},
            start_new_session=True,  # after Ctrl-C, Django still finishes the current test
        )
    atexit.register(stop, name)
    assert process.stdout is not None
    if not (address := process.stdout.readline().strip()):
        raise RuntimeError(f"the node of the test database did not start:\n{(directory / 'log').read_text()}")
    (directory / "address").write_text(address)


def stop(name: str) -> None:
    if process := _running.pop(name, None):
        with process:
            process.kill()


def _serve(directory: str) -> None:
    from replog.blocking import Node
    from replog.config import ClusterConfig, NodeConfig
    from replog.sqlite import SQLService

    # The only member never connects to itself, so its listed address need not be the real one.
    cluster = ClusterConfig(cluster_id="django-test", initial_members={"test": "127.0.0.1:1"}, tick_ms=20)
    config = NodeConfig(
        node_id="test", data_dir=f"{directory}/data", bind_address="127.0.0.1:0", insecure=True, preallocate=False
    )
    with Node(cluster, config, SQLService()) as node:
        print(node.bound_address, flush=True)  # noqa: T201 - for the parent
        sys.stdin.read()


if __name__ == "__main__":
    _serve(sys.argv[1])
