"""Builds and runs three-node clusters of other Raft libraries.

Each library has a program that runs one node:

    NODE ID DIRECTORY IN_FLIGHT SECONDS ADDRESS ADDRESS ADDRESS

The leader proposes 100-byte commands to a trivial state machine in a closed loop. It warms up
for half a second, and prints one JSON line with `ops_per_second`, `p50_ms` and `p99_ms`.
"""

from __future__ import annotations

import json
import os
import select
import subprocess
import sys
import tempfile
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from cluster.bench.rows import Row
from replog.errors import OperatorError
from replog.server.local_files import free_ports

_HERE: Final = Path(__file__).resolve().parent
_BUILD: Final = _HERE.parents[2] / "build" / "peers"
_START_SECONDS_MAX: Final = 60


@dataclass(frozen=True, slots=True, kw_only=True, eq=False)
class Peer:
    """A Raft library to compare with."""

    name: str
    needs: str
    """What to install if it does not build."""
    build: Callable[[], list[str]]
    """Returns the command of a node."""
    durable: bool = True
    tunings: Sequence[Mapping[str, str]] = ({},)
    """Environment variables of the nodes. Each set is measured, and the fastest one counts."""

    def command(self) -> list[str]:
        """Build the node. Raises `OperatorError`."""
        try:
            return self.build()
        except (OSError, OperatorError) as error:
            raise OperatorError(f"{self.name} needs {self.needs}: {error}") from None

    def measure(self, command: list[str], in_flight: int, seconds: float, directory: str | None) -> Row:
        """Raises `OperatorError`."""
        runs = [_run(command, tuning, in_flight, seconds, directory) for tuning in self.tunings]
        best = max(runs, key=lambda run: run["ops_per_second"])
        return {"system": self.name, "durable": self.durable, "in_flight": in_flight, "payload_bytes": 100} | best


def _run(command: list[str], tuning: Mapping[str, str], in_flight: int, seconds: float, parent: str | None) -> Row:
    addresses = [f"127.0.0.1:{port}" for port in free_ports(3)]
    with ExitStack() as stack:
        where = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="replog-peer-", dir=parent)))
        errors = stack.enter_context((where / "errors").open("ab"))
        outputs = []
        for number in "012":
            (where / number).mkdir()
            arguments = [*command, number, str(where / number), str(in_flight), str(seconds), *addresses]
            node = subprocess.Popen(arguments, env={**os.environ, **tuning}, stdout=subprocess.PIPE, stderr=errors)
            stack.enter_context(node)
            stack.callback(node.kill)
            assert node.stdout is not None
            outputs.append(node.stdout)
        for output in select.select(outputs, [], [], seconds + _START_SECONDS_MAX)[0]:
            if line := output.readline():
                row: Row = json.loads(line)
                return row
        raise OperatorError(f"no result: {_last_line((where / 'errors').read_text(errors='replace'))}")


def _last_line(text: str) -> str:
    return text.strip().rpartition("\n")[2][:300]


def _check(*command: str | Path, **variables: str) -> None:
    done = subprocess.run(command, env=os.environ | variables, capture_output=True, text=True, check=False)
    if done.returncode:
        raise OperatorError(_last_line(done.stderr))


def _openraft() -> list[str]:
    manifest = _HERE / "openraft" / "Cargo.toml"
    _check("cargo", "build", "--release", "--locked", "--manifest-path", manifest, "--target-dir", _BUILD)
    return [str(_BUILD / "release" / "openraft-node")]


def _hashicorp() -> list[str]:
    program = _BUILD / "hashicorp-node"
    _check("go", "build", "-o", program, _HERE / "hashicorp" / "main.go", GO111MODULE="off", GOPATH="/usr/share/gocode")
    return [str(program)]


def _pysyncobj() -> list[str]:
    _check(sys.executable, "-c", "import pysyncobj")
    return [sys.executable, str(_HERE / "pysyncobj_node.py")]


OPENRAFT: Final = Peer(name="openraft", needs="cargo", build=_openraft, tunings=({"THREADS": "1"}, {"THREADS": "2"}))
PEERS: Final = (
    OPENRAFT,
    Peer(
        name="hashicorp/raft with BoltDB",
        needs="Debian's golang-go, golang-github-hashicorp-raft-dev and golang-github-hashicorp-raft-boltdb-dev",
        build=_hashicorp,
    ),
    Peer(name="PySyncObj", needs="pip install pysyncobj", build=_pysyncobj, durable=False),
)
