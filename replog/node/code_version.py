"""The code version of a node, which identifies the code that decides the outcomes of its commands.

A version that changes needlessly costs one comparison of the nodes' states. But nodes that run the
same code must agree on it, so it depends on no path, module name or run-time value.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import islice
from types import MemberDescriptorType
from typing import Any, Final

from replog.cluster_version import NEWEST_VERSION
from replog.node.fingerprint.classes import fingerprint_of, imported_modules, injected_modules
from replog.node.fingerprint.contents import checksum
from replog.node.fingerprint.modules import Part
from replog.replica.application.code_identity import CodeIdentity
from replog.statemachine import StateMachine
from replog.statemachine.hooks import hooks_of
from replog.statemachine.kinds import is_built_in_class, traits_of
from replog.statemachine.object_hooks import ObjectHooks

_LABEL_BYTES_MAX: Final = 140
"""Leaves room for the versions of Python and SQLite within 200 bytes."""
_DIGITS: Final = 12
_NAMES_MAX: Final = 256
_ITEMS_MAX: Final = 64
"""How far a collection is searched for wrapped machines. It may hold the whole state."""


def identify_code(
    machine: StateMachine, label: str, served_modules: Sequence[str] = (), cluster_version_max: int = NEWEST_VERSION
) -> CodeIdentity:
    """Compute the version of `machine`, such as `3fa9c2d1e07b python-3.11 sqlite-3.40.1`.

    `label`, unless empty, replaces the fingerprint of the source. The version is empty if only the
    cluster version decides what the machine's commands do. `served_modules` are the modules that
    MACHINE names on the command line, which may configure the machine with plain values.
    """
    if hooks_of(machine).traits.has_fixed_rules:
        return CodeIdentity()
    machines = list(_with_wrapped(machine))
    sqlite = {traits_of(type(each)).sqlite_version for _, each in machines}
    python = f" python-{sys.version_info[0]}.{sys.version_info[1]}"
    runtime = python + "".join(f" sqlite-{each}" for each in sorted(sqlite) if each)
    parts = set() if label else _parts(machines, served_modules)
    name = former = _shortened(label) or _combined(each for each in parts if not each.is_since_14)
    if parts:
        # Always present, so that this name differs from the former one, which ignores the flag.
        level = checksum(str(sys.flags.optimize))
        parts.add(Part(level, "python -O", level, is_since_14=True))
        name = _combined(parts)
    # A subclass has code of its own, so only the built-in class itself counts.
    ignores_python = is_built_in_class(type(machine)) and traits_of(type(machine)).ignores_python
    return CodeIdentity(
        version=name if ignores_python else name + runtime,
        version_before_14=former + runtime,
        ignores_python=ignores_python,
        cluster_version_max=cluster_version_max,
        parts=_by_name(parts),
    )


def _combined(parts: Iterable[Part]) -> str:
    return checksum(*sorted({each.checksum for each in parts}))[:_DIGITS]


def _by_name(parts: Iterable[Part]) -> dict[str, int]:
    """Return a short checksum for each name. Beyond `_NAMES_MAX`, the deepest files share one."""
    found: dict[str, set[str]] = {}
    for part in sorted(parts, key=lambda each: (each.name.count("/"), each.name)):
        if name := _shortened(part.name):
            has_room = name in found or len(found) < _NAMES_MAX - 1
            found.setdefault(name if has_room else "other files", set()).add(part.own_checksum)
    return {name: int(checksum(*sorted(each))[:8], 16) for name, each in found.items()}


def _shortened(label: str) -> str:
    """`label` as printable text of limited size. Different labels stay different."""
    text = label if label.isprintable() else ascii(label)
    if len(text.encode()) <= _LABEL_BYTES_MAX:
        return text
    start = text.encode()[: _LABEL_BYTES_MAX - _DIGITS - 1].decode(errors="ignore")
    return f"{start}~{checksum(text)[:_DIGITS]}"


def _parts(machines: list[tuple[str | None, Any]], served_modules: Sequence[str]) -> set[Part]:
    parts = {each for name in served_modules for each in imported_modules(name)}
    for path, machine in machines:
        parts |= injected_modules(type(machine), _attributes(machine).values())
        hosted = machine._replog_hosted_classes() if isinstance(machine, ObjectHooks) else ()
        for role, cls in [("", type(machine)), *hosted]:
            found = fingerprint_of(cls)
            parts |= found.modules
            if found.identity and path is not None:
                parts.add(Part(checksum(path, role, found.identity)))
    return parts


def _with_wrapped(outermost: object) -> Iterator[tuple[str | None, Any]]:
    """A machine and those that it wraps, each with the attribute names that lead to it.

    Machines in a list or dict have no path, and only their modules count. Commands may have created
    them, and then the wrapper imports those modules anyway, so the state has no effect.
    """
    pending: list[tuple[str | None, object]] = [("", outermost)]
    seen: set[tuple[int, bool]] = set()
    while pending:
        path, machine = pending.pop()
        if (key := (id(machine), path is None)) in seen:
            continue
        seen.add(key)
        yield path, machine
        for name, value in sorted(_attributes(machine).items(), key=lambda each: str(each[0])):
            items = value.values() if type(value) is dict else value if type(value) in (list, tuple) else [value]
            has_path = path is not None and type(value) not in (list, dict)
            for at, each in enumerate(list(islice(items, _ITEMS_MAX))):
                if StateMachine in type(each).__mro__:  # `isinstance` would evaluate a lazy proxy
                    pending.append((f"{path}.{name}.{at}" if has_path else None, each))


def _attributes(instance: object) -> dict[str, Any]:
    """The stored attributes, including slots. No property or `__getattr__` is called."""
    found: dict[str, Any] = {}
    with suppress(AttributeError):
        found |= object.__getattribute__(instance, "__dict__")
    for cls in type(instance).__mro__:
        for name, slot in list(vars(cls).items()):
            if type(slot) is MemberDescriptorType:
                with suppress(AttributeError, TypeError):
                    found[name] = slot.__get__(instance)
    return found
