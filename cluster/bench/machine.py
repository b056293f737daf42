"""Describes the machine that a benchmark runs on."""

from __future__ import annotations

import os
import platform
import shutil
import sqlite3
import subprocess
from importlib import metadata
from pathlib import Path

import replog


def machine(directory: str) -> dict[str, str]:
    """What a figure depends on."""
    device, kind, options = _mount(directory)
    return {
        "processor": f"{_processor()}, {os.cpu_count()} cores",
        "memory": f"{os.sysconf('SC_PHYS_PAGES') * os.sysconf('SC_PAGE_SIZE') / 2**30:.0f} GiB",
        "load before": " ".join(f"{load:.1f}" for load in os.getloadavg()),
        "kernel": f"{platform.system()} {platform.release().partition('-')[0]}",
        "disk": f"{device}, {kind} ({options})",
        "file system": kind,
        "Python": f"{platform.python_implementation()} {platform.python_version()}, SQLite {sqlite3.sqlite_version}",
        "libraries": ", ".join(
            f"{name} {version}"
            for name in ("grpcio", "uvloop", "zlib-ng", "protobuf", "rocksdict", "pysyncobj")
            if (version := _version(name))
        ),
        "compilers": ", ".join(filter(None, (_first_line("rustc", "--version"), _first_line("go", "version"))))
        or "none found",
        "data sync": "on, at every node, before a write is acknowledged",
    }


def server_versions(etcd: str) -> str:
    """Name the versions of replog and of the installed servers that it is compared with."""
    versions = {"replog": replog.__version__}
    for name, program in (("etcd", etcd), ("nats-server", "nats-server")):
        versions[name] = _first_line(program, "--version").rpartition(" ")[2].removeprefix("v")
    return ", ".join(f"{name} {version}" for name, version in versions.items() if version)


def _processor() -> str:
    try:
        lines = Path("/proc/cpuinfo").read_text(encoding="utf-8").splitlines()
    except OSError:
        return platform.processor() or platform.machine()
    return next((line.partition(":")[2].strip() for line in lines if line.startswith("model name")), platform.machine())


def _mount(directory: str) -> tuple[str, str, str]:
    """Device, file system and options of `directory`, from the longest mount point above it."""
    where = os.path.realpath(directory)
    try:
        mounts = [line.split() for line in Path("/proc/mounts").read_text(encoding="utf-8").splitlines()]
    except OSError:
        mounts = []
    above = [mount for mount in mounts if where == mount[1] or where.startswith(mount[1].rstrip("/") + "/")]
    device, _, kind, options, *_ = max(above, key=lambda mount: len(mount[1]), default=["unknown", "", "unknown", ""])
    return device, kind, options


def _version(package: str) -> str:
    try:
        return metadata.version(package)
    except metadata.PackageNotFoundError:
        return ""


def _first_line(program: str, argument: str) -> str:
    path = shutil.which(program)
    if path is None:
        return ""
    done = subprocess.run([path, argument], capture_output=True, text=True, check=False)
    return next(iter(done.stdout.splitlines()), "")
