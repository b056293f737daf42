"""The replicated objects of the soak test."""

import replog
from replog.objects import Queue


class Notes(replog.Replicated):
    def __init__(self) -> None:
        self.texts: dict[int, bytes] = {}

    @replog.command
    def write(self, number: int, text: bytes) -> None:
        self.texts[number] = text

    @replog.query
    def read(self, number: int) -> bytes:
        return self.texts.get(number, b"")


def objects():
    return Notes(), replog.named("jobs", Queue[bytes]())
