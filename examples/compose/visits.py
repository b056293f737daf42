"""The class that the nodes host. docs/compose.md shows how to run it under Compose."""

from slugify import slugify

import replog


class Visits(replog.Replicated):
    """The number of visits to each page."""

    def __init__(self) -> None:
        self.counts: dict[str, int] = {}

    @replog.command
    def add(self, title: str) -> int:
        page = slugify(title)
        self.counts[page] = self.counts.get(page, 0) + 1
        return self.counts[page]

    @replog.query
    def all(self) -> dict[str, int]:
        return self.counts
