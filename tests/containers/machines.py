"""Test machines, each with a real sshd and Docker daemon, in namespaces without a route out.

The operator's machine is one of them, and has the bridge between the others. All processes and
mounts end with their namespaces. If `dockerd` is new enough, some machines use containerd's image
store and the others the classic one, so that images travel between both kinds.
"""

import json
import os
import re
import shutil
import signal
import subprocess
import time
from contextlib import suppress
from pathlib import Path

from tests.containers.images import compose_command, run

NAMES = ("alpha", "beta", "gamma", "delta", "epsilon")
ADDRESSES = {name: f"10.77.0.{11 + number}" for number, name in enumerate(NAMES)}
_WITH_CONTAINERD_STORE = ("operator", "alpha", "delta")
_UNSHARE = ("unshare", "--net", "--mount", "--uts", "--pid", "--fork", "--kill-child", "--mount-proc")


def tools_missing():
    """Return why there can be no test machines here; empty if there can."""
    absent = [
        name for name in ("dockerd", "ip", "iptables", "nsenter", "ssh", "sshd", "unshare") if not shutil.which(name)
    ]
    if not absent and run(*compose_command(), "version", "--short").startswith("1."):
        absent.append("Compose 2")
    return f"not installed: {', '.join(absent)}" if absent else "" if os.geteuid() == 0 else "namespaces need root"


def _has_containerd_store():
    return int(re.search(r"\d+", run("dockerd", "--version"))[0]) >= 25


def _until(what, holds, seconds=120):
    deadline = time.monotonic() + seconds
    while not holds():
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.1)


class _Namespaces:
    """A first process with namespaces of its own. Killing it kills all processes in them."""

    def __init__(self, directory, script):
        (ready := directory / "ready").unlink(missing_ok=True)
        script += f"\ntouch {ready}; while :; do sleep 1000 & wait; done"
        with open(directory / "log", "ab") as log:
            # --pdeathsig ends the machine even if the test is killed.
            command = ("setpriv", "--pdeathsig=KILL", *_UNSHARE, "sh", "-euc", script)
            self._process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        _until(directory, lambda: ready.exists() or self._process.poll() is not None)
        assert ready.exists(), (directory / "log").read_text()
        self.pid = int(Path(f"/proc/{self._process.pid}/task/{self._process.pid}/children").read_text())
        self.enter = ("nsenter", f"--target={self.pid}", "--net", "--mount", "--uts", "--pid")

    def shell(self, script):
        return run(*self.enter, "sh", "-euc", script)

    def wait_for_docker(self):
        _until("Docker", lambda: self.shell("docker version >/dev/null 2>&1 && echo up || true"))

    def kill(self):
        with suppress(ProcessLookupError):
            os.kill(self.pid, signal.SIGKILL)
        self._process.wait(120)


class Machines:
    def __init__(self, directory, base_image):
        self.directory = directory
        self.running = {}
        (ssh := directory / "ssh").mkdir(parents=True)
        run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(ssh / "identity"))
        (ssh / "known_hosts").touch()
        (ssh / "ssh_config").write_text(
            f"IdentityFile {ssh}/identity\nUserKnownHostsFile {ssh}/known_hosts\nHashKnownHosts no\n"
            "StrictHostKeyChecking no\n"  # as on many build machines; replog must check all the same
        )
        self._hosts = "127.0.0.1 localhost\n" + "".join(f"{address} {name}\n" for name, address in ADDRESSES.items())
        self._configure_docker("operator", directory)
        self.operator = _Namespaces(
            directory,
            f"""{self._docker_script("operator", directory)}
            mount --bind {ssh} /etc/ssh
            ip link add lan type bridge; ip address add 10.77.0.1/24 dev lan; ip link set lan up
            iptables --append FORWARD --in-interface lan --jump ACCEPT""",
        )
        self.operator.wait_for_docker()
        run("sh", "-c", f"docker save {base_image} | {' '.join(self.operator.enter)} docker load", seconds=600)

    def _configure_docker(self, name, home):
        (home / "hosts").write_text(self._hosts)
        (home / "etc").mkdir()
        daemon = {"data-root": str(home / "docker"), "exec-opts": ["native.cgroupdriver=cgroupfs"]}
        daemon |= {} if name == "operator" else {"bridge": "none", "iptables": False}
        if _has_containerd_store():
            daemon["features"] = {"containerd-snapshotter": name in _WITH_CONTAINERD_STORE}
        (home / "etc/daemon.json").write_text(json.dumps(daemon))

    def _docker_script(self, name, home):
        return f"""hostname {name}; ip link set lo up
            mount -t tmpfs none /run; mount --bind {home}/etc /etc/docker; mount --bind {home}/hosts /etc/hosts
            dockerd &"""

    def boot(self, name):
        """Start a machine with the disk that it had before, or else a new one."""
        (home := self.directory / name).mkdir(exist_ok=True)
        if not (home / "host_key").exists():
            self._install(name, home)
        machine = self.running[name] = _Namespaces(
            home,
            f"""{self._docker_script(name, home)}
            mkdir /run/sshd; $(command -v sshd) -D -e -f {home}/sshd_config &""",
        )
        link = f"{name[:5]}{machine.pid}"
        run(
            *("nsenter", f"--target={self.operator.pid}", "--net", "sh", "-euc"),
            f"ip link add {link} type veth peer name eth0 netns {machine.pid}; ip link set {link} master lan up",
        )
        machine.shell(f"ip address add {ADDRESSES[name]}/24 dev eth0; ip link set eth0 up")
        machine.wait_for_docker()
        self.operator.shell("ip neighbour flush all")

    def _install(self, name, home):
        run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(home / "host_key"))
        (home / "sshd_config").write_text(
            f"HostKey {home}/host_key\nAuthorizedKeysFile {self.directory}/ssh/identity.pub\nStrictModes no\n"
            "PasswordAuthentication no\nPermitRootLogin prohibit-password\nPidFile none\n"
            "SetEnv HOME=/run\n"  # the profile of this machine's user may be slow
        )
        self._configure_docker(name, home)

    def trust(self, name):
        """Record the host key, as an operator does at the first login."""
        known = self.directory / "ssh/known_hosts"
        others = [line for line in known.read_text().splitlines(True) if not line.startswith(f"{name},")]
        key = (self.directory / name / "host_key.pub").read_text()
        known.write_text("".join([*others, f"{name},{ADDRESSES[name]} {key}"]))

    def add(self, name):
        self.boot(name)
        self.trust(name)

    def shell(self, name, script):
        return self.running[name].shell(script)

    def power_off(self, name):
        self.running.pop(name).kill()

    def destroy(self, name):
        if name in self.running:
            self.power_off(name)
        shutil.rmtree(self.directory / name, ignore_errors=True)

    def destroy_hosts(self):
        for name in NAMES:
            self.destroy(name)
        (self.directory / "ssh/known_hosts").write_text("")

    def close(self):
        self.destroy_hosts()
        self.operator.kill()
        shutil.rmtree(self.directory / "docker", ignore_errors=True)
