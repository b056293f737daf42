"""Excludes other operators from a host, by running a container with a fixed name there.

The container ends with its connection, or when the holder has been silent for a minute. So no
crash, suspended laptop or dropped link leaves a lock behind.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime
from typing import Final

from replog.deploy.engine import BRIEFLY
from replog.deploy.history import this_operator
from replog.deploy.host import Failure
from replog.deploy.hosts.station import Station
from replog.text.escaping import escape

_HOLDER: Final = "replog.holder"
"""The label that tells other operators whom they wait for."""
LEASE_SECONDS: Final = 60
_PROGRAM: Final = 'echo held; while [ -n "$(timeout $0 head -n 1)" ]; do :; done'
_TRIES: Final = 4
"""Docker needs a moment to remove the container of a command that has just ended."""


class LockTaken(Failure):
    """Another command holds the lock. Any other `Failure` means that the host is broken."""


@contextmanager
def locked(station: Station) -> Iterator[Callable[[], bool]]:
    """Hold the lock of a host that has the image. Yields a test of whether it is still held."""
    engine, name = station.engine, f"{station.project}-operation"
    holder = f"{this_operator()}, since {datetime.now(UTC):%Y-%m-%d %H:%M:%S} UTC"
    options = ("--network=none", f"--name={name}", f"--label={_HOLDER}={holder}", "--entrypoint=sh")
    stream = engine.stream(*BRIEFLY, *options, station.image, "-c", _PROGRAM, str(LEASE_SECONDS))
    with ExitStack() as held:
        for _ in range(_TRIES):
            try:
                is_held = held.enter_context(stream.renewed(LEASE_SECONDS / 12))
            except Failure as failure:
                if "already in use" not in str(failure):
                    raise
                # A command that was killed as it began, or a power cut, leaves a container that
                # does not run. Docker refuses to remove one that does.
                engine.attempt("rm", name)
                time.sleep(1)
            else:
                yield is_held
                return
    other = engine.docker("ps", "--all", f"--filter=name={name}", f'--format={{{{.Label "{_HOLDER}"}}}}')
    raise LockTaken(
        f"another command is changing this cluster: {escape(other) or 'it has just ended'}. If it has died, its lock"
        f" ends within {LEASE_SECONDS} s, or with: docker --host ssh://{station.machine.ssh} rm --force {name}"
    )
