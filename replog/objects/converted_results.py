"""The replay rule for the results of commands in logs of cluster versions 4 to 16.

Under those versions, msgspec converts a result that does not have its annotated type, such as a
dict for a dataclass. Whether the result can be encoded decides whether the command takes effect, so
such logs must replay with that conversion.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any

from replog.objects.encoding.canonical import with_sorted_sets
from replog.objects.encoding.converters import Mismatch
from replog.objects.encoding.values import UNENCODABLE, ValueCodec
from replog.objects.rules import Rules


class ConvertedResults:
    """Encodes the results of one command under one of those cluster versions."""

    def __init__(self, codec: ValueCodec, encode_plain: Callable[[Any], bytes], rules: Rules) -> None:
        """`encode_plain` is msgspec's encoding, which a plain call of the command uses."""
        self._codec = codec.lenient().for_loading() if rules.loads_values_as_stored else codec.lenient()
        self._encode_plain = encode_plain
        self._converts = codec.is_native and rules.converts_native_results

    def encode(self, value: Any) -> bytes:
        """Raises like `ValueCodec.encode` if the caller could not decode the converted value."""
        try:
            return self._codec.encode(value)
        except Mismatch as error:
            if self._converts and not isinstance(error.__context__, RecursionError):
                with suppress(*UNENCODABLE):
                    data = self._encode_plain(with_sorted_sets(value))
                    self._codec.decode(data)
                    return data
            raise
