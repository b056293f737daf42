"""Admission of commands and schemas while different versions of an application run in one cluster.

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
command, if its application was downgraded or it joined late with an old version. Its state machine
then raises `ApplicationOutdated` rather than diverge.

A command is identified by its tag: its name and a fingerprint of its parameter types
(`replog.objects.calls`).

From cluster version 4 on, announcements also contain each member's schema:

- The parameter names of each tag are recorded, so other versions match its arguments by name.
- A command is admitted once every member can read it, also through a declared rename. It is
  withdrawn as soon as one member declares it as removed, or two members would complete its calls
  with different defaults.
- An object's state schema and version are recorded when all members agree on them. That is the
  index at which migrations run (`replog.objects.evolution.lineage`). Until then the object gets no
  new commands.

From cluster version 14 on, a recorded state changes only through a `SchemaSwitch`, which follows
the code in force and waits for no member (`replog.objects.evolution.switches`).
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

import msgspec

from replog.objects.encoding.schema import ObjectSchema, Schema, accepts, added_defaults, bare, differences, names_in
from replog.objects.encoding.shapes import Command, Shape
from replog.objects.evolution.history import KnownMigrations, absent, declared_removals, spellings, with_migrations
from replog.objects.evolution.migration_records import MigrationRecord
from replog.objects.evolution.renames import Renames, with_declared
from replog.objects.rules import Rules, rules_of

Tag = str
Commands = dict[Tag, Command]
VERSIONS_QUERY: Final = msgspec.msgpack.encode(["replog.versions"])
"""The query to which a node responds with its `Versions`."""


class Target(msgspec.Struct):
    """The state version of an object that all members can reach, and the object's former names."""

    version: int
    former: list[str]


class SchemaSwitch(msgspec.Struct, omit_defaults=True):
    """What the code in force changes. The leader has rehearsed it."""

    states: dict[str, ObjectSchema] = {}
    """The state to record for each object that changes."""
    withdrawn: list[Tag] = []
    """The admitted commands that this code cannot apply."""
    admitted: list[Tag] = []
    """From cluster version 15 on: this code's signatures of commands that are admitted already."""
    migrated: dict[str, list[MigrationRecord]] = {}
    """From cluster version 15 on: what the migrations of each object wrote in the rehearsal."""


class Announcement(msgspec.Struct, omit_defaults=True):
    """The log entry in which a leader lists the members and the commands that they know."""

    members: list[str]
    commands: dict[str, Commands]
    """The commands of each member that the leader has heard from."""
    schemas: dict[str, Schema] = {}
    """The schema of each such member. It is empty before cluster version 4."""
    migrate: list[str] = []
    """The objects to migrate. The leader has tried their migrations on a copy."""
    targets: dict[str, Target] = {}
    """The target of each object that has migrations. It is set only before cluster version 4.

    A new object starts at its target, and so skips the migrations.
    """
    parameters: dict[str, Shape] = {}
    """Parameter names, for the calls that a log has from before cluster version 4.

    They admit nothing, because not every node has recorded them. The first announcement of schemas
    repeats the leader's, so that all nodes have the same from then on.
    """
    cluster_version: int = 0
    """The cluster version, which the first announcement under each version from 5 on states."""
    switch: SchemaSwitch | None = None
    """The switch is None where nodes exchange no code versions, and before cluster version 14.

    A recorded state then changes when all members agree on another one.
    """
    removals: list[str] = []
    """From cluster version 16 on: the paths that the leader's code declares as removed."""
    migrations: KnownMigrations = {}
    """From cluster version 16 on: the migrations of the leader's code."""
    starts: dict[str, int] = {}
    """From cluster version 16 on: the version at which each added object starts.

    Its later migrations run at once. The leader has tried them on a copy.
    """


class RecordedState(msgspec.Struct):
    """The state of an object as all members last agreed on it. See `ObjectSchema`."""

    state: Shape
    initial: dict[str, bytes]


class Stored(NamedTuple):
    """What the cluster knows about the state of an object."""

    name: str
    version: int
    state: Shape | None
    """The shape of the object's state, or None if no schema is recorded."""


class Versions(msgspec.Struct, omit_defaults=True):
    """The announcements so far and what they admit. Part of every snapshot."""

    announced: dict[str, Commands] = {}
    """The commands that each member was last announced to have."""
    members: list[str] = []
    """The members in the last announcement; empty before the first."""
    admitted: dict[str, Commands] = {}
    """The admitted commands, by name.

    A command has several tags if its parameters have changed. The newest tag is the last.
    """
    schemas: dict[str, Schema] = {}
    """The last announced schema of each member. It is empty before cluster version 4."""
    parameters: dict[str, Shape] = {}
    """The parameters of each signature (`MethodSchema.key`) that a member has ever had."""
    recorded: dict[str, RecordedState] = {}
    """The state of each object, by its name, as all members last agreed on it."""
    state_versions: dict[str, int] = {}
    """The version of each object's state, by its name. An absent object has version 1."""
    cluster_version: int = 0
    """The highest cluster version announced so far. It selects the rules for changed code."""
    renames: Renames = {}
    """From cluster version 15 on: all renames that a member has ever declared."""
    migrated: dict[str, list[MigrationRecord]] = {}
    """From cluster version 15 on: the migrations that have led to each object's version."""
    deleted: list[str] = []
    """From cluster version 16 on: the paths that a release has removed, and none has added anew."""
    renewed: list[str] = []
    """From cluster version 16 on: the stored paths that a release has added anew on purpose."""
    known_migrations: KnownMigrations = {}
    """From cluster version 16 on: which migration each version of an object stands for."""
    never_stored: list[str] = []
    """From cluster version 16 on: the paths that had no value when a release declared them removed.

    A new cluster whose first release has old declarations is the usual case. It has lost nothing.
    """

    def copy(self) -> Versions:
        """A copy that later announcements do not change."""
        admitted = {name: dict(tags) for name, tags in self.admitted.items()}
        names = ("schemas", "parameters", "recorded", "state_versions", "migrated", "known_migrations")
        copies = {name: dict(getattr(self, name)) for name in names}
        return msgspec.structs.replace(self, admitted=admitted, **copies)

    def announce(self, news: Announcement) -> None:
        if self.schemas and not news.schemas:
            return  # its leader had not applied the cluster version yet, and announces again
        if not self.schemas:
            self.parameters = dict(news.parameters) if news.schemas else news.parameters | self.parameters
        if rules_of(max(self.cluster_version, news.cluster_version)).records_added_objects:
            self.renames = with_declared(self.renames, [*self.schemas.values(), *news.schemas.values()])
        known, schemas = {**self.announced, **news.commands}, {**self.schemas, **news.schemas}
        self.members = news.members
        self.cluster_version = max(self.cluster_version, news.cluster_version)
        self.announced = {node: known[node] for node in news.members if node in known}
        if self.rules.records_removals:
            self._note_never_stored(news)
        self.schemas = {node: schemas[node] for node in news.members if node in schemas}
        if self.schemas:
            self._announce_schemas(news.migrate, news.switch, news.starts)
            renewed = {*self.renewed, *set(self.deleted).intersection([*news.removals, *self.never_stored])}
            self.renewed = sorted(renewed.difference(absent(renewed, self.states(), self.renames)))
            self.never_stored = absent(self.never_stored, self.states(), self.renames)
            self.deleted, self.known_migrations = self.history_with(news)
        else:
            self._announce_commands(news.targets)

    def _note_never_stored(self, news: Announcement) -> None:
        """Only a new declaration counts, since an older one may predate version 16."""
        known = {path for each in self.schemas.values() for path in declared_removals(each)}
        new = {path for each in news.schemas.values() for path in declared_removals(each)}.difference(
            known, self.deleted
        )
        self.never_stored = sorted({*self.never_stored, *absent(new, self.states(), self.renames)})

    def history_with(self, news: Announcement) -> tuple[list[str], KnownMigrations]:
        """Return `deleted` and `known_migrations` with what `news` adds in the recorded states."""
        deleted = absent([*self.deleted, *news.removals], self.states(), self.renames) if self.recorded else []
        versions = {name: self.state_versions[name] for name in self.recorded}
        return deleted, with_migrations(self.known_migrations, news.migrations, versions)

    def _announce_commands(self, targets: Mapping[str, Target]) -> None:
        """Admit and withdraw commands by the rules of cluster versions 2 and 3, without schemas."""
        first, *others = self.announced.values() or [{}]
        everywhere = [(tag, command) for tag, command in sorted(first.items()) if all(tag in each for each in others)]
        is_complete = len(self.announced) == len(self.members)
        if not is_complete:
            everywhere = [(tag, command) for tag, command in everywhere if command.since == 1 and not self.admitted]
        self._admit(everywhere, targets)
        if is_complete:
            for tags in self.admitted.values():
                for tag in [tag for tag, command in tags.items() if not self._is_read(tag, command)]:
                    del tags[tag]

    def _admit(self, commands: Sequence[tuple[Tag, Command]], targets: Mapping[str, Target]) -> None:
        """Admit `commands`, except those of objects with a pending migration."""
        pending = set()
        for name in sorted(targets.keys() & {object_of(tag) for tag, _ in commands}):
            stored = self.stored([name, *targets[name].former])
            if stored is not None and stored.version < targets[name].version:
                pending.add(name)
            elif (version := (stored or targets[name]).version) > 1:
                self.state_versions[name] = version
        for tag, command in commands:
            if object_of(tag) not in pending:
                self.admitted.setdefault(name_of(tag), {}).setdefault(tag, command)

    def _is_read(self, tag: Tag, command: Command) -> bool:
        """Whether a member has `tag`, or all have a newer version of that command."""
        known = self.announced.values()
        return any(tag in each for each in known) or all(
            any(name_of(other) == name_of(tag) and newer.extends(command) for other, newer in each.items())
            for each in known
        )

    # -- cluster version 4 ------------------------------------------------------------------------

    def _announce_schemas(self, migrate: Sequence[str], switch: SchemaSwitch | None, starts: Container[str]) -> None:
        schemas = list(self.schemas.values())
        is_complete = len(schemas) == len(self.members)
        self._record_parameters()
        agreed = agreed_objects(schemas) if is_complete else {}
        objects = (item for each in schemas for item in each.objects.items())
        waiting = {name for name, each in objects if name not in starts and self.needs_start(name, each)}
        agreed = {name: each for name, each in agreed.items() if name not in waiting}
        if switch is not None:
            for name, state in switch.states.items():
                self._record(name, state, may_migrate=True, may_undo=True)
            for name, records in switch.migrated.items():
                self.migrated[name] = [*self.migrated.get(name, ()), *records]
            for tag in switch.admitted:
                self.admitted.setdefault(name_of(tag), {})[tag] = self.offered()[tag]
            for tag in switch.withdrawn:
                self.admitted.get(name_of(tag), {}).pop(tag, None)
            agreed = {name: each for name, each in agreed.items() if not self._would_convert(name, each)}
        settled = {name for name, each in agreed.items() if self._record(name, each, may_migrate=name in migrate)}
        if is_complete:
            self._record_oldest()
        offered = self.offered()
        commands = [
            (tag, command)
            for tag, command in sorted(offered.items())
            if (is_complete or (command.since == 1 and not self.admitted))
            and (object_of(tag) in settled or not self._is_recorded(object_of(tag)))
            and object_of(tag) not in waiting
            and self._all_read(tag)
        ]
        self._admit(commands, targets_of(schemas))
        for name, tags in list(self.admitted.items()):
            for tag in list(tags):
                is_needed = not is_complete or tag in offered or self._all_read(tag)
                if not is_needed or self.is_disputed(tag):
                    del tags[tag]
            if is_complete and not any(each.object_name(object_of(name)) for each in schemas):
                del self.admitted[name]
        for name in sorted({*self.recorded, *self.state_versions}) if is_complete else ():
            if not any(each.object_name(name) for each in schemas):
                self.recorded.pop(name, None)
                self.state_versions.pop(name, None)
                self.migrated.pop(name, None)
                self.known_migrations.pop(name, None)

    def _would_convert(self, name: str, agreed: ObjectSchema) -> bool:
        stored = self.stored([name, *agreed.former])
        return stored is not None and stored.state not in (None, agreed.state)

    def _record_parameters(self) -> None:
        offered = {method.key for schema in self.schemas.values() for method in schema.methods()}
        self.parameters |= agreed_parameters(self.schemas.values())
        for tag, command in self.commands():
            # It predates the schemas, so its arguments have always been matched by position.
            for node, schema in self.schemas.items() if tag not in self.parameters and tag not in offered else ():
                if (successor := schema.method(tag)) is not None:
                    names = names_in(successor.parameters)[: len(self.announced[node][successor.tag].positional)]
                    self.parameters.setdefault(tag, command.with_names(names))

    def _record(self, name: str, agreed: ObjectSchema, *, may_migrate: bool, may_undo: bool = False) -> bool:
        """Record the state on which all members agree. False if it cannot take effect yet."""
        stored = self.stored([name, *agreed.former])
        if stored is not None:
            if (stored.version > agreed.version and not may_undo) or (
                stored.version < agreed.version and not may_migrate
            ):
                return False
            self.recorded.pop(stored.name, None)
            self.state_versions.pop(stored.name, None)
            if records := [each for each in self.migrated.pop(stored.name, ()) if each.version <= agreed.version]:
                self.migrated[name] = records
            known = self.known_migrations.pop(stored.name, {})
            if kept := {version: each for version, each in known.items() if version <= agreed.version}:
                self.known_migrations[name] = kept
        self.recorded[name] = RecordedState(agreed.state, agreed.initial)
        self.state_versions[name] = agreed.version
        return True

    def _record_oldest(self) -> None:
        """If the first schemas arrive during an upgrade, record the one that all can read."""
        for node, schema in self.schemas.items():
            for name, each in schema.objects.items():
                stored = None if self._is_recorded(name) else self.stored([name])
                if stored is None or stored.version != each.version:
                    continue
                has_commands = all(tag in self.announced[node] for tag, _ in self.commands() if object_of(tag) == name)
                if has_commands and all(_succeeds(other, name, each) for other in self.schemas.values()):
                    self.recorded[name] = RecordedState(bare(each.state), {})
                    self.state_versions[name] = each.version

    def _is_recorded(self, name: str) -> bool:
        """Whether the object is recorded under any name that a member has for it."""
        owners = [schema.objects[now] for schema in self.schemas.values() if (now := schema.object_name(name))]
        current = {schema.object_name(name) for schema in self.schemas.values()}
        return not self.recorded.keys().isdisjoint({name, *current, *(old for each in owners for old in each.former)})

    def _all_read(self, tag: Tag) -> bool:
        """Whether every member has `tag`, or a command that accepts all of its calls."""
        parameters = self.parameters.get(tag)
        return all(
            (method := schema.method(tag)) is not None
            and (method.tag == tag or (parameters is not None and accepts(method.parameters, parameters)))
            for schema in self.schemas.values()
        )

    # -- queries ----------------------------------------------------------------------------------

    @property
    def rules(self) -> Rules:
        """The rules of the cluster version that was last announced."""
        return rules_of(self.cluster_version)

    def states(self) -> dict[str, Shape]:
        return {name: each.state for name, each in self.recorded.items()}

    def is_added(self, names: Sequence[str]) -> bool:
        """Whether the object is new, while the cluster is not."""
        return bool(self.recorded) and self.stored(names) is None

    def needs_start(self, name: str, schema: ObjectSchema) -> bool:
        """Whether an added object is recorded only when a leader has put it in `starts`.

        It may have a migration to run, or stand for an object that was deleted.
        """
        if not self.rules.records_removals or not self.is_added([name, *schema.former]):
            return False
        return schema.version > 1 or not set(self.deleted).isdisjoint(spellings(name, self.renames))

    def admits(self, tag: Tag) -> bool:
        return tag in self.admitted.get(name_of(tag), ())

    def is_disputed(self, tag: Tag) -> bool:
        """Whether a member has removed the command, or two would complete its calls differently."""
        is_ambiguous = any(len(each) > 1 for each in self.defaults(tag).values())
        return is_ambiguous or any(each.removes(tag) for each in self.schemas.values())

    def commands(self) -> Iterator[tuple[Tag, Command]]:
        """The admitted commands."""
        return (each for tags in self.admitted.values() for each in tags.items())

    def offered(self) -> Commands:
        """The commands that any member has."""
        return {tag: command for known in self.announced.values() for tag, command in known.items()}

    def defaults(self, tag: Tag) -> dict[str, set[str]]:
        """Return the members' defaults for the parameters and fields that calls with `tag` lack.

        The keys are paths. A path with several defaults means that the members would complete the
        same call differently.
        """
        found: dict[str, set[str]] = {}
        for schema in self.schemas.values() if tag in self.parameters else ():
            if (method := schema.method(tag)) is not None and method.tag != tag:
                for path, each in added_defaults(self.parameters[tag], method.parameters, f"{name_of(tag)}()").items():
                    found.setdefault(path, set()).add(each)
        return found

    def stored(self, names: Sequence[str]) -> Stored | None:
        """The object that has or had `names`; None if the cluster has never used it."""
        for name in names:
            if name in self.recorded:
                return Stored(name, self.state_versions[name], self.recorded[name].state)
        used = {object_of(each) for each in self.admitted}
        return next((Stored(name, self.state_versions.get(name, 1), None) for name in names if name in used), None)

    def without(self, tag: Tag) -> list[str]:
        """Members that have not announced `tag`."""
        return [node for node in self.members if tag not in self.announced.get(node, ())]

    def objects(self) -> set[str]:
        """The names of all objects that a member has."""
        return {object_of(tag) for tag in self.offered()}


def _succeeds(schema: Schema, name: str, old: ObjectSchema) -> bool:
    """Whether `schema` can take over the object `name` from `old`."""
    new = schema.objects.get(schema.object_name(name) or "")
    if new is None or new.version != old.version:
        return new is not None and new.version > old.version
    return not any(each.is_fatal for each in differences(bare(old.state), new.state, name))


def agreed_objects(schemas: Sequence[Schema]) -> dict[str, ObjectSchema]:
    """The objects that have the same name, state and version in all `schemas`."""
    found = {}
    for name, one in schemas[0].objects.items():
        each = [schema.objects[name] for schema in schemas if name in schema.objects]
        state = bare(one.state)
        if len(each) == len(schemas) and all((one.version, state) == (it.version, bare(it.state)) for it in each):
            initial = {
                key: value for key, value in one.initial.items() if all(it.initial.get(key) == value for it in each)
            }
            former = sorted({old for it in each for old in it.former})
            found[name] = ObjectSchema(one.version, state, initial, {}, former)
    return found


def agreed_parameters(schemas: Iterable[Schema]) -> dict[str, Shape]:
    """The parameters of each signature, unless two of the `schemas` name them differently."""
    offered: dict[str, list[Shape]] = {}
    for schema in schemas:
        for method in schema.methods():
            offered.setdefault(method.key, []).append(bare(method.parameters))
    return {key: one for key, (one, *rest) in offered.items() if all(one == each for each in rest)}


def targets_of(schemas: Iterable[Schema]) -> dict[str, Target]:
    """Return the lowest state version of each object among `schemas`, where that is above 1."""
    found: dict[str, Target] = {}
    for schema in schemas:
        for name, each in schema.objects.items():
            target = found.setdefault(name, Target(each.version, list(each.former)))
            target.version = min(target.version, each.version)
    return {name: target for name, target in found.items() if target.version > 1}


def name_of(tag: Tag) -> str:
    """Return the name of a command, such as `Flags.put` for the tag `Flags.put:1f0c3a`."""
    return tag.partition(":")[0]


def object_of(tag: Tag) -> str:
    """Return the name of a command's object, such as `Flags` for the tag `Flags.put:1f0c3a`."""
    return name_of(tag).rpartition(".")[0]
