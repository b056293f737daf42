"""The status of a node of an earlier release, completed to today's fields."""

from __future__ import annotations

from typing import Any, Final

from replog.cluster_version import VERSION_2

_RENAMED: Final = {
    "shut_out_by_epoch": "fenced_by_epoch",
    "founding": "bootstrap_pending",
}
_ADDED: Final[dict[str, Any]] = {
    "state_machine": "",
    "silent_seconds": {},
    "leaderless_seconds": 0.0,
    "staleness_seconds": None,
    "standby": False,
    "disk_stalls": False,
    "disk_free_bytes": None,
    "disk_headroom_bytes": None,
    "memory_limit_bytes": None,
    "memory_used_bytes": None,
    "repairs": (),
    "application_failures": (),
    "certificate_seconds_left": None,
    "sqlite_version": "",
    "code_version": "",
    "code_version_in_force": "",
    "rollout": "",
    "replog_version": "0.1.0",  # the version of all releases that do not report one
}


def completed(status: dict[str, Any]) -> dict[str, Any]:
    """`status`, with a neutral value for each field that its node does not know."""
    version = VERSION_2 if "shut_out_by_epoch" in status else 1
    renamed = {new: status[old] for old, new in _RENAMED.items() if old in status}
    return {**_ADDED, **renamed, "cluster_version": version, "cluster_version_max": version, **status}
