"""`CodeIdentity`: the names under which the log may have recorded a node's code."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import Final

from replog.cluster_version import NEWEST_VERSION, VERSION_14

_PYTHON: Final = re.compile(r" python-\d+\.\d+$")


@dataclass(frozen=True, slots=True, kw_only=True)
class CodeIdentity:
    """A code version, and the other names that stand for the same code.

    An upgrade of replog must not look like a change of the application. After a crash, that would
    leave no node that may replay the log. So a name stays in use for as long as it is in force.
    """

    version: str = ""
    """Empty if the code is fixed or unknown."""
    version_before_14: str = ""
    """The name in logs before version 14, without indirect dependencies and `python -O`."""
    ignores_python: bool = False
    """The results do not depend on Python, although an old log may record its version."""
    cluster_version_max: int = NEWEST_VERSION
    """The node's setting, which selects the name that a new cluster records."""
    parts: dict[str, int] = field(default_factory=dict)
    """A 32-bit checksum of each file and distribution in the fingerprint; empty for a label."""

    def matches(self, recorded: str) -> bool:
        """Whether the code version `recorded`, which is not empty, stands for this code."""
        if self.ignores_python and _PYTHON.sub("", recorded) == self.version:
            return True
        return recorded in (self.version, self.version_before_14)

    def name(self, in_force: str, cluster_version: int = NEWEST_VERSION) -> str:
        """Return the code version to report while the version `in_force`, if any, is recorded."""
        if not in_force:
            cluster_version = self.cluster_version_max
        elif self.matches(in_force):
            return in_force
        return self.version if cluster_version >= VERSION_14 else self.version_before_14 or self.version
