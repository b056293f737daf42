"""What a node advertises to its peers, and what a leader announces in the log from that."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import lru_cache

import msgspec

from replog.errors import IncompatibleSchema
from replog.objects.calls import encode
from replog.objects.encoding.schema import Schema, names_in
from replog.objects.encoding.shapes import Command
from replog.objects.evolution.compatibility import Code
from replog.objects.evolution.lineage import ObjectLineage
from replog.objects.evolution.versions import (
    Announcement,
    Commands,
    SchemaSwitch,
    Tag,
    Versions,
    agreed_objects,
    agreed_parameters,
    targets_of,
)
from replog.objects.moments import Moment, at
from replog.objects.muting import muted_logging
from replog.objects.rules import rules_of
from replog.text.loggers import named_logger
from replog.types import NodeId

logger = named_logger("replog")


class _WithSchema(Command):
    """The first advertised command also carries the schema."""

    schema: Schema | None = None


def advertisement(commands: Commands, schema: Schema) -> bytes:
    """What a node sends in its handshake, before it knows the peer's release."""
    tag, first = next(iter(commands.items()))
    return encode({**commands, tag: _WithSchema(first.since, first.positional, first.named, first.optional, schema)})


@lru_cache(maxsize=16)
def _read(advertised: bytes) -> tuple[Commands, Schema | None]:
    found = msgspec.msgpack.decode(advertised, type=dict[Tag, _WithSchema])
    commands = {tag: Command(each.since, each.positional, each.named, each.optional) for tag, each in found.items()}
    return commands, next((each.schema for each in found.values()), None)


class Announcements:
    def __init__(self, code: Code) -> None:
        self._code = code
        self._rehearsed: set[str] = set()
        """The objects whose migrations have succeeded on a copy."""
        self.failures: list[str] = []
        """Describes the migrations that failed on a copy in the latest call of `next`."""

    def next(
        self,
        versions: Versions,
        members: Sequence[NodeId],
        known: Mapping[NodeId, bytes],
        cluster_version: int,
        *,
        follows_code: bool,
    ) -> Announcement | None:
        """The announcement to log, or None if `versions` is up to date."""
        self.failures = []
        commands: dict[NodeId, Commands] = {}
        schemas: dict[NodeId, Schema] = {}
        for node, advertised in known.items():
            with suppress(msgspec.DecodeError):  # no replicated objects, or those of another replog
                commands[node], schema = _read(advertised)
                if schema is not None:
                    schemas[node] = schema
        if (rules := rules_of(cluster_version)).records_schemas:
            news = Announcement(list(members), {node: commands[node] for node in schemas}, schemas)
            if follows_code and rules.switches_schema_with_code:
                news.switch = SchemaSwitch()
            else:
                self._add_due_migrations(news, versions, {**versions.schemas, **schemas}, cluster_version)
            if rules.records_removals:
                self._code.add_history(news, versions)
            if rules.checks_compound_defaults and cluster_version > versions.cluster_version:
                news.cluster_version = cluster_version
            if not versions.schemas:
                news.parameters = versions.parameters
        else:
            news = Announcement(list(members), _with_older_commands(commands, schemas))
            if len(schemas) == (len(members) if versions.admitted else len(commands)):
                news.targets = targets_of(schemas.values())
                named = agreed_parameters(schemas.values())
                news.parameters = {key: each for key, each in named.items() if key not in versions.parameters}
        is_known = (
            news.commands.items() <= versions.announced.items() and news.schemas.items() <= versions.schemas.items()
        )
        if (
            versions.members == news.members
            and is_known
            and not (news.migrate or news.starts or news.parameters or news.cluster_version)
            and versions.history_with(news) == (versions.deleted, versions.known_migrations)
        ):
            return None
        return news if news.schemas or not versions.schemas else None

    def _add_due_migrations(
        self, news: Announcement, versions: Versions, schemas: Mapping[NodeId, Schema], cluster_version: int
    ) -> None:
        """Let `news` migrate the objects for which every member can, and start the added ones.

        A migration that failed in the log would stop every node, so it is tried on a copy first.
        """
        if not (members := news.members) or not schemas.keys() >= set(members):
            return
        if mistakes := self._code.mistakes(versions):
            self.failures += mistakes
            return
        for name, agreed in agreed_objects([self._code.schema, *(schemas[node] for node in members)]).items():
            lineage = self._code.lineages[name]
            stored = versions.stored(lineage.names)
            if versions.needs_start(name, agreed):
                self._add_start(news, lineage)
            if stored is None or stored.version >= agreed.version:
                continue
            try:
                if name not in self._rehearsed:
                    moment = Moment.local() if rules_of(cluster_version).rehearses_with_clock else None
                    with muted_logging, at(moment):
                        lineage.migrated(stored, agreed.version, keeps_ints=versions.rules.keeps_ints)
            except IncompatibleSchema as error:
                logger.exception("%s stays at version %d: %s", name, stored.version, error.problems[0])
                self.failures.append(" ".join(f"{name} stays at version {stored.version}: {error.problems[0]}".split()))
            else:
                self._rehearsed.add(name)
                news.migrate.append(name)

    def _add_start(self, news: Announcement, lineage: ObjectLineage) -> None:
        try:
            with muted_logging, at(Moment.local()):
                lineage.from_start(start := lineage.start_version(), lineage.newest.schema.version)
        except IncompatibleSchema as error:
            logger.exception("%s cannot be added: %s", lineage.names[0], error.problems[0])
            self.failures.append(" ".join(f"{lineage.names[0]} cannot be added: {error.problems[0]}".split()))
        else:
            news.starts[lineage.names[0]] = start


def _with_older_commands(commands: dict[NodeId, Commands], schemas: Mapping[NodeId, Schema]) -> dict[NodeId, Commands]:
    """Credit each member with the others' commands to which it has only appended parameters.

    Before cluster version 4, a command is admitted only if all members have its tag. A new cluster
    of mixed versions would otherwise admit neither signature.
    """
    found = {node: dict(own) for node, own in commands.items()}
    for node, schema in schemas.items():
        for other, theirs in schemas.items():
            for old in theirs.methods():
                new = schema.method(old.tag)
                if new is None or old.tag in found[node] or new.former or old.tag not in commands[other]:
                    continue
                command = commands[other][old.tag]
                count = len(command.positional)
                is_prefix = names_in(old.parameters)[:count] == names_in(new.parameters)[:count]
                if is_prefix and commands[node][new.tag].extends(command):
                    found[node][old.tag] = command
    return found
