"""PostgreSQL under Patroni, with a cluster of replog where an etcd would be."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import tempfile
import urllib.request
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.integration.cluster_of_nodes import free_ports

PROGRAMS = max(Path("/usr/lib/postgresql").glob("*/bin"), default=Path("/nowhere"))
MISSING = (
    ""
    if shutil.which("patroni") and (PROGRAMS / "postgres").exists()
    else "not installed: apt-get install patroni postgresql"
)
_USER = "postgres"
"""PostgreSQL refuses to run as root."""


@dataclass(slots=True, kw_only=True)
class Server:
    """One PostgreSQL, and the Patroni that starts and watches it."""

    name: str
    directory: Path
    port: int
    page_port: int
    process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        with open(self.directory / "log", "ab") as log:
            self.process = subprocess.Popen(
                ["patroni", str(self.directory / "patroni.yml")],
                stdout=log,
                stderr=log,
                start_new_session=True,
                cwd=self.directory,
                env={"PATH": os.environ["PATH"], "LANG": "C.UTF-8"},
                **as_user(),
            )

    def kill_postgres(self) -> None:
        """SIGKILL to PostgreSQL alone. Patroni sees it."""
        os.kill(int((self.directory / "data" / "postmaster.pid").read_text().split()[0]), signal.SIGKILL)

    def kill(self) -> None:
        """SIGKILL to both, as when the machine dies."""
        assert self.process is not None
        self.process.kill()
        self.process.wait()
        with suppress(OSError, IndexError, ValueError):  # it does not run
            self.kill_postgres()

    def status(self) -> dict[str, Any]:
        return self.request("GET", "/patroni")

    def request(self, method: str, path: str, body: object = None) -> dict[str, Any]:
        """Call Patroni's REST API. The result is empty if the call fails."""
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(f"http://127.0.0.1:{self.page_port}{path}", data, method=method)
        try:
            with urllib.request.urlopen(request, timeout=2) as answer:
                found: dict[str, Any] = json.load(answer)
        except OSError:
            return {}
        return found

    @property
    def is_primary(self) -> bool:
        status = self.status()
        return status.get("role") in ("master", "primary") and status.get("state") == "running"


def as_user() -> dict[str, Any]:
    return {"user": _USER, "group": _USER, "extra_groups": []} if os.geteuid() == 0 else {}


@contextmanager
def servers(stores: Sequence[str], count: int = 3) -> Iterator[list[Server]]:
    """PostgreSQL servers, of which one becomes the primary. `stores`: addresses of replog."""
    with tempfile.TemporaryDirectory(prefix="patroni", ignore_cleanup_errors=True) as home:
        if os.geteuid() == 0:
            shutil.chown(home, _USER, _USER)
        ports = free_ports(2 * count)
        made = [
            Server(name=f"pg{at}", directory=Path(home, f"pg{at}"), port=ports[2 * at], page_port=ports[2 * at + 1])
            for at in range(count)
        ]
        for server in made:
            server.directory.mkdir()
            (server.directory / "patroni.yml").write_text(json.dumps(_configuration(server, stores)))
            if os.geteuid() == 0:
                shutil.chown(server.directory, _USER, _USER)
        try:
            yield made
        finally:
            for server in made:
                if server.process is not None:
                    server.kill()


def _configuration(server: Server, stores: Sequence[str]) -> dict[str, Any]:
    """JSON is YAML, too."""
    local = ["local all all trust", "host all all 127.0.0.1/32 trust", "host replication all 127.0.0.1/32 trust"]
    return {
        "scope": "test",
        "name": server.name,
        "restapi": {"listen": f"127.0.0.1:{server.page_port}", "connect_address": f"127.0.0.1:{server.page_port}"},
        "etcd3": {"hosts": list(stores)},
        "bootstrap": {
            "dcs": {
                "ttl": 20,
                "loop_wait": 1,
                "retry_timeout": 5,
                "synchronous_mode": True,
                "failsafe_mode": True,
                "primary_start_timeout": 0,
                "master_start_timeout": 0,
                "postgresql": {"use_pg_rewind": True},
            },
            "initdb": [{"encoding": "UTF8"}, "data-checksums"],
        },
        "postgresql": {
            "listen": f"127.0.0.1:{server.port}",
            "connect_address": f"127.0.0.1:{server.port}",
            "data_dir": str(server.directory / "data"),
            "bin_dir": str(PROGRAMS),
            "pg_hba": local,
            "authentication": {
                "superuser": {"username": "postgres", "password": "x"},
                "replication": {"username": "replicator", "password": "x"},
            },
            "parameters": {"unix_socket_directories": str(server.directory), "shared_buffers": "16MB"},
        },
    }


class Inserting:
    """Writes numbers into the table `kept`, one transaction each."""

    def __init__(self, made: Sequence[Server]) -> None:
        self._address = (
            f"host={','.join('127.0.0.1' for _ in made)} port={','.join(str(server.port) for server in made)} "
            "user=postgres dbname=postgres target_session_attrs=read-write connect_timeout=2"
        )
        self.acknowledged: set[int] = set()
        self._next = 0
        self._session: subprocess.Popen[str] | None = None

    def ask(self, statement: str) -> str:
        """Standard output of one statement; raises where it cannot be done."""
        return subprocess.run(
            self._command(), input=statement, capture_output=True, text=True, timeout=20, check=True
        ).stdout

    def _command(self) -> list[str]:
        return [str(PROGRAMS / "psql"), "-XAtq", "-v", "ON_ERROR_STOP=1", self._address]

    def insert(self) -> bool:
        """Whether the next number was acknowledged. If not, it may be there or not."""
        if self._session is None:
            self._session = subprocess.Popen(
                self._command(), stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
            )
        assert self._session.stdin is not None
        assert self._session.stdout is not None
        number = self._next
        self._next += 1
        try:
            self._session.stdin.write(f"INSERT INTO kept VALUES ({number}) RETURNING number;\n")
            self._session.stdin.flush()
            answer = self._session.stdout.readline()
        except BrokenPipeError:
            answer = ""
        if answer == f"{number}\n":
            self.acknowledged.add(number)
            return True
        self.close()  # a warning, an error, or nobody to write to
        return False

    def numbers(self) -> set[int]:
        return set(map(int, self.ask("SELECT number FROM kept").split()))

    def close(self) -> None:
        if self._session is not None:
            self._session.kill()
            self._session.communicate()
            self._session = None
