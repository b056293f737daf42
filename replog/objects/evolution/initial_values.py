"""Records the initial values of attributes, so that a later version can tell whether they changed.

A node that replays the log starts from the values of its own `__init__`, so they must be those with
which the cluster started. The record is a digest, followed by the encoded value if that is small
and canonical. The value can still be compared after the type of the attribute has changed.
"""

from __future__ import annotations

from contextlib import suppress
from hashlib import blake2b
from typing import Any, Final

from msgspec import Raw

from replog.objects.encoding import tags
from replog.objects.encoding.canonical import comparable
from replog.objects.encoding.conversion import downgrader, upgrader
from replog.objects.encoding.schema import bare
from replog.objects.encoding.shapes import Shape
from replog.objects.encoding.values import ValueCodec

_DIGEST_BYTES: Final = 8
_VALUE_BYTES_MAX: Final = 1_000
_WITH_BEHAVIOR: Final = ("deque", "defaultdict", "Counter", "OrderedDict")
"""These containers differ from others with equal items, for example in `maxlen`."""


class InitialValue:
    """The value of one attribute after `__init__`."""

    def __init__(self, codec: ValueCodec, value: Any) -> None:
        self._codec = codec
        self.record = b""
        """The value's digest, then its encoding if recorded; empty if it cannot be compared."""
        self._encoded = codec.encode(value)
        is_recorded = len(self._encoded) <= _VALUE_BYTES_MAX and not codec.model.has_sets
        with suppress(TypeError, ValueError):
            # `has_sets` does not see a set behind a `Meta` with a description.
            self.record = self._digest(value) + (codec.sorting_sets().encode(value) if is_recorded else b"")

    def new_value(self) -> Any:
        """Return a new copy of the value."""
        return self._codec.load(self._encoded)

    def is_replaced_by(self, value: Any) -> bool:
        """Whether `value` is known to differ from this value."""
        try:
            return comparable(value) != comparable(self.new_value())
        except Exception:  # noqa: BLE001 - the answer is only for a report, which must not stop a node
            return False

    def differs(self, record: bytes, old: Shape, new: Shape) -> bool:
        """Whether this value, of the shape `new`, is known to differ from one of `old`."""
        digest, encoded = record[:_DIGEST_BYTES], record[_DIGEST_BYTES:]
        if old == bare(new):
            return bool(digest) and digest != self.record[:_DIGEST_BYTES]
        if not encoded:
            return False
        try:
            own = downgrader(new, old)(Raw(self._encoded))  # without the fields added since
            one, other = (self._codec.load(upgrader(new, "")(each)) for each in (own, Raw(encoded)))
            return self._digest(one) != self._digest(other)
        except (TypeError, ValueError):  # one of them does not fit the other's shape
            return True

    def _digest(self, value: Any) -> bytes:
        found = tags.tags_in(tags.parse(self._codec.encode(value)))
        kinds = sorted(tags.write([each.name, *each.details]) for each in found if each.name in _WITH_BEHAVIOR)
        return blake2b(b"".join([comparable(value), *kinds]), digest_size=_DIGEST_BYTES).digest()
