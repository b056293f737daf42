"""The system's `ssh`, with the options that every connection to a host gets."""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Final

from replog.deploy.host import Failure
from replog.deploy.hosts.inventory import Machine, parts_of

_OPTIONS: Final = (
    # ssh asks about an unknown host key if it has a terminal. Otherwise it refuses, as it does a
    # changed key. This overrides a configuration that turns the check off.
    "StrictHostKeyChecking=ask",
    # A host that dies during a command fails it instead of hanging it.
    "ServerAliveInterval=5",
    "ServerAliveCountMax=6",
    # These settings of interactive sessions would break Docker's stream.
    "RequestTTY=no",
    "RemoteCommand=none",
    "ClearAllForwardings=yes",
)
_CONNECT_SECONDS: Final = "10"
"""How long a login may take, unless the user's configuration sets `ConnectTimeout`."""


def _program() -> str:
    if (found := shutil.which("ssh")) is None:
        raise Failure("ssh is not installed")
    return found


def _destination(ssh: str) -> list[str]:
    user, host, port = parts_of(ssh)
    return [*(("-l", user) if user else ()), *(("-p", port) if port else ()), "--", host]


def _configured(ssh: str, option: str) -> str:
    """Return the value that the user's configuration gives an option for this destination."""
    shown = subprocess.run([_program(), "-G", *_destination(ssh)], capture_output=True, text=True, check=False)
    values = (line.partition(" ")[2] for line in shown.stdout.splitlines() if line.startswith(f"{option} "))
    return next(values, "")


def machine_from(text: str) -> Machine:
    """Parse `[USER@]HOST[:PORT][=ADDRESS]`. The default address is where ssh would connect."""
    ssh, _, address = (part.strip() for part in text.strip().removeprefix("ssh://").partition("="))
    address = address or _configured(ssh, "hostname") or parts_of(ssh)[1]
    return Machine(ssh=ssh, address=address.strip("[]"))


def machines_from(text: str) -> list[Machine]:
    return [machine_from(each) for each in text.replace(",", " ").split()]


class Connections:
    """One connection to each host, which all runs of Docker and Compose share until `close`.

    Those programs start `ssh` from the path for each request, and pass no options on. Firewalls
    and sshd would take so many logins for an attack, so `environment` leads them to a wrapper.
    """

    def __init__(self) -> None:
        self._command = [_program(), *(f"-o{option}" for option in _OPTIONS)]
        self._directory: Path | None = None
        self._opened: list[str] = []
        self.environment = dict(os.environ)
        if os.name == "posix":  # ssh cannot share a connection on Windows
            # The path of a socket must be short, which that of the user's directory may not be.
            self._directory = Path(tempfile.mkdtemp(prefix="replog-", dir="/tmp"))
            self._command += ["-oControlMaster=auto", f"-oControlPath={self._directory}/%C", "-oControlPersist=600"]
            wrapper = self._directory / "ssh"
            wrapper.write_text(f'#!/bin/sh\nexec {shlex.join(self._command)} "$@"\n', encoding="utf-8")
            wrapper.chmod(0o700)
            self.environment["PATH"] = f"{self._directory}:{os.environ.get('PATH', '')}"

    def open(self, ssh: str) -> None:
        """Log in, which may ask the user for a passphrase or about a host key. Raises `Failure`."""
        self._opened.append(ssh)
        seconds = found if (found := _configured(ssh, "connecttimeout")).isdecimal() else _CONNECT_SECONDS
        with tempfile.TemporaryFile() as errors:  # the shared connection may keep a pipe open
            command = [*self._command, f"-oConnectTimeout={seconds}", *_destination(ssh), "true"]
            done = subprocess.run(command, stdin=subprocess.DEVNULL, stdout=errors, stderr=errors, check=False)
            errors.seek(0)
            said = errors.read().decode(errors="replace").strip()
        if done.returncode == 0:
            return
        login = shlex.join(["ssh", *(word for word in _destination(ssh) if word != "--")])
        if "IDENTIFICATION HAS CHANGED" in said:
            raise Failure(
                "its host key has changed, so it may be another machine. If it was reinstalled, "
                f"`{login}` shows how to remove the former key"
            )
        if "Host key verification failed" in said:
            raise Failure(f"its host key is unknown. Run `{login}` once, and compare the fingerprint that it shows")
        raise Failure(said.splitlines()[-1] if said else f"`{login} true` failed with {done.returncode}")

    def close(self) -> None:
        if self._directory is not None:
            for ssh in self._opened:
                subprocess.run([*self._command, "-Oexit", *_destination(ssh)], capture_output=True, check=False)
            shutil.rmtree(self._directory, ignore_errors=True)
