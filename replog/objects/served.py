"""`ServedObjects`: what a node's service and routes need of the objects' state machine."""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Any, Protocol

from replog.objects.calls import ObjectMethod
from replog.objects.evolution.compatibility import Code
from replog.objects.evolution.versions import Versions
from replog.objects.hosted import Hosted
from replog.objects.replicated import Replicated
from replog.objects.rules import Rules
from replog.types import NodeId


class ServedObjects(Protocol):
    """`replog.objects.machine.ObjectMachine` implements this, and documents each member."""

    code: Code
    versions: Versions
    cluster_version: int
    _replog_rules: Rules
    hosted: dict[str, Hosted]
    own_hosted: list[Hosted]
    own_objects: list[Replicated]
    changed: Callable[[], None] | None
    announced: Callable[[], None] | None
    _replog_on_reset: Callable[[str], None] | None

    def is_announced(self, node: NodeId) -> bool: ...

    def in_older_words(self, payload: bytes) -> bytes | None: ...

    def read_query(self, request: bytes) -> tuple[Hosted, ObjectMethod, tuple[Any, ...]]: ...

    def _replog_query_with_sources(self, request: bytes) -> tuple[bytes, Collection[Hosted]]: ...

    def _replog_stamp_of(self, sources: Collection[Hosted]) -> bytes: ...
