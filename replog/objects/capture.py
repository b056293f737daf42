"""`Capture`: the state of an object at one log index, for a snapshot or a digest."""

from __future__ import annotations

from collections.abc import Generator
from typing import Any

from replog.objects.encoding.survey import Survey
from replog.objects.hosted import Hosted
from replog.objects.state import Encoded


class Capture:
    """From cluster version 17 on, taking it costs nothing, and it is encoded later, in slices."""

    def __init__(self, hosted: Hosted, *, is_surveyed: bool = False) -> None:
        """Under the old rules, this raises as `encode` does. `is_surveyed` is for a snapshot."""
        self.survey: Survey = {}
        self._codec = codec = hosted.state
        self._encoded: Encoded | None = None
        values = hosted.capture()
        self.values: dict[str, Any] = vars(hosted.instance) if values is None else values
        """Under the old rules, these change with the next command."""
        if values is None:
            self.survey = codec.survey(hosted.instance) if is_surveyed else {}
            self._encoded = Encoded(codec.encode(hosted.instance), {})

    def encode(self) -> Generator[None, None, Encoded]:
        """Any thread may run these steps. Raises `TypeError`, which names an attribute."""
        if self._encoded is None:
            self._encoded = yield from self._codec.encode_in_steps(self.values)
        return self._encoded
