"""Builds `shim.c`, and steers the copy of it that is loaded into one node."""

from __future__ import annotations

import ctypes
import mmap
import subprocess
from enum import IntEnum
from pathlib import Path

_VICTIMS_MAX, _TEXT_BYTES = 8, 512


class PlantedFault(IntEnum):
    SYNCS_DO_NOTHING = 1
    LOG_SYNC_RETURNS_EARLY = 2


class _Control(ctypes.Structure):
    _fields_ = (
        ("sync_delay_microseconds", ctypes.c_int),
        ("planted_fault", ctypes.c_int),
        ("points_left", ctypes.c_int),  # until the victims are frozen; 0 if the shim is not armed
        ("is_counting", ctypes.c_int),  # a point has matched `pattern`
        ("has_frozen", ctypes.c_int),  # `frozen_at` is complete
        ("victims", ctypes.c_int * _VICTIMS_MAX),
        ("pattern", ctypes.c_char * _TEXT_BYTES),
        ("frozen_at", ctypes.c_char * _TEXT_BYTES),
    )


def build_library(directory: Path) -> Path:
    source, library = Path(__file__).with_suffix(".c"), directory / "shim.so"
    command = ["gcc", "-O2", "-Wall", "-Werror", "-shared", "-fPIC", "-pthread", "-o", library, source, "-ldl"]
    subprocess.run(command, check=True, timeout=120)
    return library


class Shim:
    """The settings are in a shared file, so they apply at once and last across restarts."""

    def __init__(self, library: Path, control_file: Path) -> None:
        self.environment = f"LD_PRELOAD={library}", f"POWER_LOSS_CONTROL={control_file}"
        control_file.write_bytes(bytes(ctypes.sizeof(_Control)))
        with control_file.open("r+b") as file:
            self._control = _Control.from_buffer(mmap.mmap(file.fileno(), 0))

    def delay_syncs(self, seconds: float) -> None:
        self._control.sync_delay_microseconds = int(seconds * 1e6)

    def plant(self, fault: PlantedFault) -> None:
        self._control.planted_fault = fault

    def arm(self, pattern: str, point: int, victim_pids: list[int]) -> None:
        """Freeze this node and the victims at a point in its disk calls.

        There is a point before and after each sync, and after each rename, link and removal. Its
        description has the form "PATH: before its sync". Point 1 is the first whose description
        contains `pattern`, and all later points count.
        """
        self.disarm()
        self._control.victims = tuple(victim_pids)
        self._control.pattern = pattern.encode()
        self._control.points_left = point  # this comes last, since the node is running

    def disarm(self) -> None:
        self._control.points_left = self._control.is_counting = self._control.has_frozen = 0

    @property
    def is_counting(self) -> bool:
        """Whether the node has passed point 1."""
        return bool(self._control.is_counting)

    @property
    def frozen_at(self) -> str:
        """The point at which the shim has frozen the victims, or an empty string until then."""
        return self._control.frozen_at.decode() if self._control.has_frozen else ""
