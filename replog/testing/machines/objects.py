"""Adapts replicated objects to the state machine checks."""

from __future__ import annotations

import re
from hashlib import blake2b
from typing import Final

from replog.cluster_version import NEWEST_VERSION
from replog.objects.encoding import tags
from replog.objects.encoding.canonical import comparable
from replog.objects.evolution.compatibility import decode_call
from replog.objects.evolution.versions import name_of
from replog.objects.machine import ObjectMachine, Objects

_TAG: Final = re.compile(r"\w+\.\w+(:[0-9a-f]{6})?")


class CheckedObjects(ObjectMachine):
    """With a digest of the whole state.

    Equal states may have snapshots with different bytes, because a set has no order.
    """

    def __init__(self, objects: Objects) -> None:
        """Raises `WrongClass`, and `TypeError` if there are none."""
        super().__init__(objects, announced=True)
        self.set_cluster_version(NEWEST_VERSION)
        if not self.own_objects:
            raise TypeError("no replicated object")

    def state_digest(self) -> bytes:
        state = {name: vars(each.instance) for name, each in self.hosted.items()}
        return blake2b(comparable(state), digest_size=16).digest()

    def query(self, request: bytes) -> bytes:
        """Equal states give equal responses here, also where these have sets in them."""
        hosted, method, arguments = self.read_query(request)
        return comparable(hosted.query(method, arguments))


def as_call(data: bytes) -> str:
    """``Flags.put('dark', True)``; empty if these are not the bytes of a call."""
    tag, arguments = decode_call(data)
    if tag is None or not _TAG.fullmatch(tag):
        return ""
    arguments = tags.parse(tags.untagged(tags.write(arguments)))
    return f"{name_of(tag)}({', '.join(map(repr, arguments))})"
