"""Admission of commands while different versions of an application run in one cluster.

A node that applied a command unknown to another would diverge from it permanently. So each node
sends its list of commands when it connects to a peer, and the leader announces the lists in the
log. All nodes apply the same announcements and reach the same decision at the same index:

- The first announcement admits the commands with `since=1` that all nodes connected so far know.
  A majority suffices, so a new cluster does not wait for every member.
- Any other command is admitted once every member has it. A member that the leader has not heard
  from counts as outdated. Removed members are forgotten.
- Until then, every node rejects calls to it with `UpgradePending`.

Clients cannot forge an announcement, because it is an `EntryKind.SYSTEM` entry.

A command stays admitted until no member can read it any more. A node can still meet an unknown
command, if its application was downgraded or it joined late with an old version. It then stops with
`ApplicationOutdated` rather than diverge.

A command is identified by its tag: its name and a fingerprint of its parameters
(`replog.objects.calls`). Parameters, and fields of their types, may be added if they have defaults.
New nodes can then read old calls. An old node stops at a new call, because it would drop part of
it.
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from replog.objects.shapes import Command

Tag = str
Commands = dict[Tag, Command]


class Announcement(msgspec.Struct):
    """The log entry in which a leader lists the members and the commands that they know."""

    members: list[str]
    commands: dict[str, Commands]
    """By member, for those that the leader has heard from."""


class Versions(msgspec.Struct):
    """The announcements so far and the commands that they admit. Part of every snapshot."""

    announced: dict[str, Commands] = {}
    """By member."""
    members: list[str] = []
    """The members in the last announcement; empty before the first."""
    admitted: dict[str, Commands] = {}
    """By command name. A command has several tags if its parameters changed, the newest last."""

    def announce(self, news: Announcement) -> None:
        known = {**self.announced, **news.commands}
        self.members = news.members
        self.announced = {node: known[node] for node in news.members if node in known}
        everywhere = self._known_everywhere()
        if not self.admitted:
            self._admit((tag, command) for tag, command in everywhere if command.since == 1)
        if len(self.announced) == len(self.members):
            self._admit(everywhere)
            for tags in self.admitted.values():
                for tag in [tag for tag, command in tags.items() if not self._is_read(tag, command)]:
                    del tags[tag]

    def _known_everywhere(self) -> list[tuple[Tag, Command]]:
        """The commands common to all members that have announced theirs."""
        first, *others = self.announced.values() or [{}]
        return [(tag, command) for tag, command in sorted(first.items()) if all(tag in each for each in others)]

    def _admit(self, commands: Iterable[tuple[Tag, Command]]) -> None:
        for tag, command in commands:
            self.admitted.setdefault(name_of(tag), {}).setdefault(tag, command)

    def admits(self, tag: Tag) -> bool:
        return tag in self.admitted.get(name_of(tag), ())

    def _is_read(self, tag: Tag, command: Command) -> bool:
        """Whether a member has `tag`, or all have a newer version of that command."""
        known = self.announced.values()
        return any(tag in each for each in known) or all(
            any(name_of(other) == name_of(tag) and newer.extends(command) for other, newer in each.items())
            for each in known
        )

    def without(self, tag: Tag) -> list[str]:
        """Members that have not announced `tag`."""
        return [node for node in self.members if tag not in self.announced.get(node, ())]

    def objects(self) -> set[str]:
        """The names of all objects that a member has."""
        return {object_of(tag) for known in self.announced.values() for tag in known}


def name_of(tag: Tag) -> str:
    """`Flags.put` for the tag `Flags.put:1f0c3a`."""
    return tag.partition(":")[0]


def object_of(tag: Tag) -> str:
    """`Flags` for the tag `Flags.put:1f0c3a`."""
    return name_of(tag).rpartition(".")[0]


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
