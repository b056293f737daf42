"""The names of replicated objects, as nodes and clients that host none also need to read them."""

from __future__ import annotations

from collections.abc import Collection

from replog.errors import UnknownCall

OBJECTS = "objects "


def describe_objects(objects: dict[str, str]) -> str:
    """Describe `objects` (name to class name), for display and for `are_alike`."""
    each = (name if name == cls else f"{name} ({cls})" for name, cls in sorted(objects.items()))
    return OBJECTS + ", ".join(each)


def are_alike(one: str, other: str) -> bool:
    """Whether two state machines may share a cluster, judging by their descriptions.

    One may have a superset of the other's objects, because upgrades add or remove objects.
    """
    if not (one.startswith(OBJECTS) and other.startswith(OBJECTS)):
        return one == other
    first, second = (set(each.removeprefix(OBJECTS).split(", ")) for each in (one, other))
    return first <= second or second <= first


def no_object(name: str, known: Collection[str]) -> UnknownCall:
    """The error for a call to an object that is not in `known`. Built-in ones are not listed."""
    there = ", ".join(sorted(name for name in known if not name.startswith("replog"))) or "none"
    return UnknownCall(
        f"no object is called {name!r:.100}; there are: {there}. If one of these is meant, make yours with"
        " replog.named('its name', ...)"
    )
