"""Decodes a result that other code than the caller's may have encoded.

A result names its fields, and one that it lacks would get its default. That is right if the
caller's code has added the field, and wrong if the nodes' code has renamed or removed it. The
result alone does not tell these apart, so the caller then asks the cluster for the nodes' schemas.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Any, Final

import msgspec

from replog.errors import ReplogError
from replog.objects.calls import ObjectMethod
from replog.objects.encoding.conversion import UnknownField, downgrader
from replog.objects.encoding.gaps import Gap, gaps_in
from replog.objects.encoding.schema import differences
from replog.objects.encoding.shapes import Shape
from replog.objects.evolution.versions import VERSIONS_QUERY, Versions

KnownResults = dict[tuple[ObjectMethod, frozenset[Gap]], list[Shape]]
"""The shapes that the nodes have for a method's result, as of the first result with those gaps."""
_KNOWN_MAX: Final = 1024


async def decode_with_gaps(
    method: ObjectMethod, data: bytes, known: KnownResults, query: Callable[[bytes], Awaitable[bytes]]
) -> Any:
    """Like `ObjectMethod.decode_result`, but a renamed field has its value, and never its default.

    Raises `TypeError` for a field whose value the result does not have.
    """
    data = method.with_current_names(data)
    if gaps := gaps_in(data, method.result_shape):
        if (shapes := known.pop((method, gaps), None)) is None:
            shapes = await _shapes_of_nodes(method, query)
        data = _with_own_names(method, data, gaps, shapes)  # after an error, the next call asks again
        if len(known) >= _KNOWN_MAX:
            known.clear()
        known[method, gaps] = shapes
    return method.decode_result(data)


async def _shapes_of_nodes(method: ObjectMethod, query: Callable[[bytes], Awaitable[bytes]]) -> list[Shape]:
    try:
        versions = msgspec.msgpack.decode(await query(VERSIONS_QUERY), type=Versions)
    except ReplogError as error:
        if method.kind == "query":
            raise
        # The error itself could mean that the command was not applied, and may be sent again.
        raise TypeError(f"{method.name} was applied, but the schema of its result is unavailable: {error}") from error
    found = (schema.method(method.tag) for schema in versions.schemas.values())
    return [each.result for each in found if each is not None]


def _with_own_names(method: ObjectMethod, data: bytes, gaps: frozenset[Gap], shapes: Sequence[Shape]) -> bytes:
    own = method.result_shape
    changes = [{each.path: each.kind for each in differences(own, shape, "")} for shape in shapes]
    left = gaps
    for shape, kinds in zip(shapes, changes, strict=True):
        if any(kinds.get(each.path) == "renamed" for each in gaps):
            with suppress(UnknownField, msgspec.DecodeError):  # a node with yet other code has answered
                data = bytes(downgrader(shape, own)(msgspec.Raw(data)))
                left = gaps_in(data, own)
                break
    # The conversion drops the unknown fields, so only the original gaps show those.
    beside_unknown = {each.path for each in gaps if each.has_unknown}
    for gap in sorted(left):
        found = {each.get(gap.path) for each in changes}
        is_unexplained = gap.has_unknown and "renamed" in found
        if "removed" in found or is_unexplained or (gap.path in beside_unknown and "missing" in found):
            raise TypeError(
                f"{method.name} has run, but its result lacks `${gap.path}`, which the code of the nodes has renamed or"
                " removed. Upgrade this program"
            )
    return data
