"""Parses the arguments of script commands: links, membership changes and messages."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from replog.errors import ReplogError
from replog.raft import AddLearner, AddVoter, MembershipChange, RemoveNode, UpdateMember, messages
from replog.raft.messages import CoreMessage, EntryRange
from replog.testing.cores.disk import DiskEntry, Frames
from replog.types import EntryKind, NodeId


class ScriptError(ReplogError):
    """A line of a script is invalid."""


def parse_value(text: str) -> Any:
    return {"true": True, "false": False}.get(text, text) if not text.isdigit() else int(text)


def parse_link(word: str) -> tuple[NodeId, NodeId]:
    source, arrow, target = word.partition("->")
    if not arrow:
        raise ScriptError(f"{word!r} is not a link; write A->B")
    return source, target


def parse_change(word: str) -> MembershipChange:
    """Read a change: ``v4`` voter, ``l4`` learner, ``s4`` learner that stays one, ``r4`` remove.

    ``u4=7`` records an incarnation, as ``v4=7`` and ``l4=7`` do too.
    """
    node, _, incarnation = word[1:].partition("=")
    match word[0]:
        case "v":
            return AddVoter(node=node, address=node, incarnation=int(incarnation or 0))
        case "l" | "s":
            return AddLearner(node=node, address=node, incarnation=int(incarnation or 0), stays=word[0] == "s")
        case "r":
            return RemoveNode(node=node)
        case "u":
            return UpdateMember(node=node, incarnation=int(incarnation) if incarnation else None)
    raise ScriptError(f"{word!r} is not a change; write v4, l4, r4 or u4=7")


def parse_message(words: Sequence[str]) -> CoreMessage:
    """Read a whole message.

    For example ``AppendEntries 2->1 term=3 prev_index=4 prev_term=2 committed_index=4
    entries=5..6/3``.
    """
    kind: Any = getattr(messages, words[0], None)
    if kind is None:
        raise ScriptError(f"no message {words[0]!r}")
    source, target = parse_link(words[1])
    values: dict[str, Any] = {"source": source, "target": target}
    known = set(kind.__struct_fields__)
    for word in words[2:]:
        name, _, text = word.partition("=")
        if name not in known:
            raise ScriptError(f"{words[0]} has no field {name!r}")
        values[name] = _parse_entries(text) if name == "entries" else parse_value(text)
    if values.get("entries") is not None:
        entries: EntryRange = values["entries"]
        values["frames"] = Frames(
            entries.first_index, (DiskEntry(entries.terms[0][1], EntryKind.COMMAND, "forged"),) * entries.count
        )
    message: CoreMessage = kind(**values)
    return message


def _parse_entries(text: str) -> EntryRange:
    span, _, term = text.partition("/")
    first, _, last = span.partition("..")
    return EntryRange(first_index=int(first), last_index=int(last), terms=((int(first), int(term)),))
