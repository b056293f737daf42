"""The code version of a node, which identifies the code that decides the outcomes of its commands.

A version that changes needlessly costs one comparison of the nodes' states. But nodes that run the
same code must agree on it, so it depends on no path, module name or run-time value.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import islice
from types import MemberDescriptorType
from typing import Any, Final

from replog.node.fingerprint.classes import fingerprint_of, imported_modules, injected_modules
from replog.node.fingerprint.contents import checksum
from replog.statemachine import DiskStateMachine, StateMachine, internal_hooks

_LABEL_BYTES_MAX: Final = 140
"""Leaves room for the versions of Python and SQLite within 200 bytes."""
_DIGITS: Final = 12
_ITEMS_MAX: Final = 64
"""How far a collection is searched for wrapped machines. It may hold the whole state."""


def code_version(machine: StateMachine, label: str, served_modules: Sequence[str] = ()) -> str:
    """The version of the code of `machine`, such as `3fa9c2d1e07b python-3.11 sqlite-3.40.1`.

    `label`, unless empty, replaces the fingerprint of the source. The version is empty if only the
    cluster version decides what the machine's commands do. `served_modules` are the modules that
    MACHINE names on the command line, which may configure the machine with plain values.
    """
    if internal_hooks(machine)._replog_has_fixed_rules:
        return ""
    machines = list(_with_wrapped(machine))
    sqlite = {each._replog_sqlite_version for _, each in machines if issubclass(type(each), DiskStateMachine)}
    name = _shortened(label) or _fingerprint(machines, served_modules)
    words = [name, f"python-{sys.version_info[0]}.{sys.version_info[1]}"]
    return " ".join([*words, *(f"sqlite-{each}" for each in sorted(sqlite) if each)])


def _shortened(label: str) -> str:
    """`label` as printable text of limited size. Different labels stay different."""
    text = label if label.isprintable() else ascii(label)
    if len(text.encode()) <= _LABEL_BYTES_MAX:
        return text
    start = text.encode()[: _LABEL_BYTES_MAX - _DIGITS - 1].decode(errors="ignore")
    return f"{start}~{checksum(text)[:_DIGITS]}"


def _fingerprint(machines: list[tuple[str | None, Any]], served_modules: Sequence[str]) -> str:
    parts = {each for name in served_modules for each in imported_modules(name)}
    for path, machine in machines:
        parts |= injected_modules(type(machine), _attributes(machine).values())
        for role, cls in [("", type(machine)), *internal_hooks(machine)._replog_hosted_classes()]:
            found = fingerprint_of(cls)
            parts |= found.modules
            if found.identity and path is not None:
                parts.add(checksum(path, role, found.identity))
    return checksum(*sorted(parts))[:_DIGITS]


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
