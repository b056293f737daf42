"""Three etcd members with default settings, as processes on this machine."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Self

from replog.config import CertificateFiles
from replog.errors import OperatorError
from replog.server.local_files import free_ports


def etcd_version(binary: str) -> str:
    """Raises `OperatorError` if `binary` is not installed."""
    if shutil.which(binary) is None:
        raise OperatorError(f"{binary} was not found; Debian has it in etcd-server")
    printed = subprocess.run([binary, "--version"], capture_output=True, text=True, check=False).stdout
    return printed.partition("\n")[0].rpartition(" ")[2]


class EtcdCluster:
    """Members are started by `start`, and killed at the end of the `with` block."""

    def __init__(
        self,
        binary: str,
        directory: Path,
        tls: CertificateFiles | None = None,
        *,
        quota_bytes: int = 0,
        grpc_only: bool = False,
        command_prefix: Sequence[str] = (),
    ) -> None:
        """With `tls`, members present it to clients, require theirs, and use TLS between peers.

        `grpc_only` moves plain HTTP to another port, as etcd 3.5 recommends for production. With
        TLS on a shared port, gRPC goes through a slower server.
        """
        ports, scheme = free_ports(9), "https" if tls else "http"
        peers = {f"n{number}": f"{scheme}://127.0.0.1:{port}" for number, port in enumerate(ports[:3], 1)}
        self.addresses = {name: f"127.0.0.1:{port}" for name, port in zip(peers, ports[3:6], strict=True)}
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self._commands: dict[str, list[str]] = {}
        for (name, peer), http_port in zip(peers.items(), ports[6:], strict=True):
            options = {
                "name": name,
                "data-dir": str(directory / f"etcd-{name}"),
                "listen-peer-urls": peer,
                "initial-advertise-peer-urls": peer,
                "listen-client-urls": f"{scheme}://{self.addresses[name]}",
                "advertise-client-urls": f"{scheme}://{self.addresses[name]}",
                "initial-cluster": ",".join(map("=".join, peers.items())),
                "initial-cluster-state": "new",
                "log-level": "fatal",
                "quota-backend-bytes": str(quota_bytes),  # 0: the default
            }
            if grpc_only:
                options["listen-client-http-urls"] = f"{scheme}://127.0.0.1:{http_port}"
            if tls is not None:
                options |= {"cert-file": tls.certificate, "key-file": tls.key, "trusted-ca-file": tls.authority}
                options |= {"client-cert-auth": "true", "peer-auto-tls": "true"}
            self._commands[name] = [
                *command_prefix,
                binary,
                *(f"--{option}={value}" for option, value in options.items()),
            ]

    def start(self, name: str) -> None:
        self.processes[name] = subprocess.Popen(
            self._commands[name], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
        )

    def start_all(self) -> None:
        for name in self.addresses:
            self.start(name)

    def pause(self, name: str) -> None:
        """Wait until all threads have stopped, since they could acknowledge a write meanwhile."""
        self.processes[name].send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, self.processes[name].pid, os.WSTOPPED)

    def kill(self, *names: str) -> None:
        """Send SIGKILL, and wait until the processes have ended."""
        for name in names:
            self.processes[name].kill()
        for name in names:
            self.processes[name].wait()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill(*self.processes)
