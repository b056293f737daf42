"""`CallKey`: the idempotency key of a `Caller`."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Any

from replog.objects.calls import ObjectMethod
from replog.objects.encoding.json_values import canonical, to_json
from replog.service.idempotency import checked_key, keyed

ProposeKeyed = Callable[..., Awaitable[bytes]]


class CallKey:
    def __init__(self, key: str, propose: ProposeKeyed) -> None:
        """`propose` is `ObjectAccess._replog_propose_keyed`."""
        self._key = checked_key(key)
        self._propose = propose

    def proposer(self, method: ObjectMethod, args: Sequence[Any], kwargs: Mapping[str, Any]) -> ProposeKeyed:
        """Return a function like `propose` for this call.

        A call is identified as it is over HTTP, by its path and its arguments in JSON. Unlike its
        encoding, these depend neither on the caller's version nor on the order of a set.
        """
        given = {**dict(zip(method.parameters, args, strict=False)), **kwargs}
        path = f"/v1/objects/{method.name.replace('.', '/')}"
        found = keyed(self._key, path.encode() + canonical(to_json(given)))
        return partial(self._propose, found)
