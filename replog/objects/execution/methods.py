"""`MethodTable`: finds the object and the method that a call is for."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from replog.cluster_version import NEWEST_VERSION
from replog.objects.calls import CallDecoder
from replog.objects.hosted import Hosted


class MethodTable:
    """The methods of a fixed set of objects. A migration to another class needs a new table."""

    def __init__(self, objects: Iterable[Hosted], cluster_version: Callable[[], int]) -> None:
        self.by_call = {
            call_type: (each, method)
            for each in objects
            for method in each.methods.values()
            for call_type in method.call_types
        }
        """The object and the method for each class of decoded call."""
        methods = [method for _, method in self.by_call.values()]
        self.decode_command = CallDecoder((method for method in methods if method.kind == "command"), cluster_version)
        self.decode_query = CallDecoder((each for each in methods if each.kind == "query"), lambda: NEWEST_VERSION)
