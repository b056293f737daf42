"""A local PostgreSQL primary with two standbys, of which one must have synced each commit."""

from __future__ import annotations

import os
import shutil
import signal
import socket
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from replog.errors import OperatorError

_START_SECONDS_MAX: Final = 60.0


def programs() -> Path:
    """Return the directory of the server's programs. Raises `OperatorError` if a tool is absent."""
    if find_spec("psycopg") is None:
        raise OperatorError("psycopg is not installed (pip has it as psycopg[binary])")
    initdb = max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None) or shutil.which("initdb")
    if initdb is None:
        raise OperatorError("PostgreSQL is not installed (Debian has it in postgresql)")
    return Path(initdb).resolve().parent


def version() -> str:
    return subprocess.check_output([programs() / "postgres", "--version"], text=True).split()[2]


@contextmanager
def running(directory: Path, command_prefix: Sequence[str]) -> Iterator[str]:
    """Yield the primary's URL. Under root, the user `postgres` needs access to the parents."""
    tools, account = programs(), "postgres" if os.geteuid() == 0 else None
    directory.mkdir()
    if account:
        shutil.chown(directory, account)
    with socket.create_server(("127.0.0.1", 0)) as reserved:
        port = reserved.getsockname()[1]
    url = f"postgresql://bench@127.0.0.1:{port}/postgres"

    def run(program: str, *arguments: str) -> None:
        subprocess.run(
            [tools / program, *arguments], cwd=directory, user=account, check=True, stdout=subprocess.DEVNULL
        )

    def serve(name: str, *settings: str) -> None:
        command = [*command_prefix, str(tools / "postgres"), "-D", name, "--log_min_messages=panic", *settings]
        server = servers.enter_context(subprocess.Popen(command, cwd=directory, user=account))
        servers.callback(server.send_signal, signal.SIGQUIT)

    with ExitStack() as servers:
        run("initdb", "--no-sync", "--auth=trust", "--username=bench", "--encoding=UTF8", "primary")
        listens = "--listen_addresses=127.0.0.1", f"--port={port}", "--unix_socket_directories="
        serve("primary", *listens, "--synchronous_standby_names=ANY 1 (*)")
        deadline = time.monotonic() + _START_SECONDS_MAX
        while subprocess.call([tools / "pg_isready", "--quiet", "--dbname", url]):
            if time.monotonic() > deadline:
                raise OperatorError(f"PostgreSQL did not start within {_START_SECONDS_MAX:.0f} s")
            time.sleep(0.1)
        for name in ("standby1", "standby2"):
            run("pg_basebackup", "--dbname", url, "-D", name, "--write-recovery-conf", "--no-sync", "--checkpoint=fast")
            serve(name, "--listen_addresses=", "--unix_socket_directories=.")
        yield url
