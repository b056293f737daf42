"""How long the node lets a read run."""

from __future__ import annotations

import math
from typing import Final, NamedTuple


class ReadLimit(NamedTuple):
    seconds: float = math.inf
    source: str = ""

    @property
    def cause(self) -> str:
        return f"it ran longer than {self.seconds:g} s ({self.source})"


NO_LIMIT: Final = ReadLimit()
