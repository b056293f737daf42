"""The queries that leave the fast path: those of other versions, and that for the versions."""

from __future__ import annotations

from contextlib import suppress

import msgspec

from replog.errors import UnknownCall, UpgradePending
from replog.errors.requests import no_object
from replog.objects.calls import EXACT, ObjectMethod, is_exact, tag_of
from replog.objects.encoding.shapes import Command
from replog.objects.evolution.compatibility import Code, decode_call
from replog.objects.evolution.versions import Announcement, Tag, Versions, object_of


def foreign_query(code: Code, versions: Versions, request: bytes, error: Exception) -> msgspec.Struct:
    """Decode a query from another version of the application.

    `error` is what this version's decoder has raised for `request`.
    """
    name = (tag_of(request) or "").removesuffix(EXACT)
    if not name:
        raise UnknownCall("not a call of a query") from None
    lineage = code.by_any_name.get(object_of(name))
    if lineage is None:
        raise no_object(object_of(name), code.lineages) from None
    call = code.read_query(versions, lineage.active, name, request)
    if call is not None:
        return call
    if lineage.active is not lineage.newest and lineage.newest.reader(name):
        raise UpgradePending(f"{name} is available once every member is upgraded and the migration has run") from None
    if lineage.active.reader(name):
        raise UnknownCall(f"{name:.100} has other parameters on the node that was queried: {error}") from None
    raise UnknownCall(f"the node has no query {name:.100}; upgrade the nodes before their clients") from None


def with_all_fields(code: Code, method: ObjectMethod, request: bytes, call: msgspec.Struct) -> msgspec.Struct:
    """Return `call`, the decoded `request`, with the values of the fields that have former names.

    A query's tag does not identify its signature, and the decoder skips the fields that it does not
    know. Raises `UnknownCall` if that would lose a value.
    """
    with suppress(TypeError):  # a default of this code need not fit its annotation
        if method.encode_call(call) == request:
            return call
    reader = code.by_any_name[object_of(method.tag)].active.reader(method.tag)
    assert reader is not None
    arguments = dict(zip(method.parameters, decode_call(request)[1], strict=True))
    if (found := reader.read(arguments, exact=is_exact(request))) is None:
        raise UnknownCall(
            f"an argument of {method.name} has a field that the node's code lacks; declare it as renamed or removed"
            " there, or upgrade the nodes before their clients"
        )
    return found


def described_versions(code: Code, versions: Versions, commands: dict[Tag, Command]) -> Versions:
    """The answer to `VERSIONS_QUERY`. It has this node's own schema if the cluster has none."""
    if versions.schemas:
        return versions
    found = versions.copy()
    found.announce(Announcement([""], {"": commands}, {"": code.schema}))
    return found
