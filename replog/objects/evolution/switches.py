"""Brings the recorded schema in line with the code in force, from cluster version 14 on.

Suppose that a release adds the field `tax`. Until the field is recorded, its values depend on where
each node began to replay, so recording it resets them. A leader therefore takes no command while a
switch is due for its code (`replog.replica.rollout`), and nothing that it acknowledges is reset.

What puts no acknowledged value at risk still waits until all members have it, so that the remaining
old nodes can follow the log: new commands, and a migration from a previous class. So does a new
object before cluster version 15, from which on the commands of other objects can change it.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from replog.errors import IncompatibleSchema
from replog.objects.encoding.schema import ObjectSchema, accepts, bare
from replog.objects.evolution import remedies
from replog.objects.evolution.compatibility import Code
from replog.objects.evolution.lineage import Generation, ObjectLineage
from replog.objects.evolution.migration_records import MigrationRecord
from replog.objects.evolution.versions import SchemaSwitch, Stored, Tag, Versions, agreed_objects, object_of
from replog.objects.moments import Moment, at
from replog.objects.muting import muted_logging
from replog.objects.rules import rules_of


class Rehearsal(NamedTuple):
    migrated: dict[str, list[MigrationRecord]]
    """What the migrations of each object write."""
    starts: dict[str, int]
    """See `Announcement.starts`."""


def has_pending_start(versions: Versions, lineage: ObjectLineage) -> bool:
    """Whether the object is added to the cluster, and a leader must decide where it starts."""
    schema = lineage.newest.schema
    has_migrations = versions.rules.records_added_objects and schema.version > 1 and versions.is_added(lineage.names)
    return has_migrations or versions.needs_start(lineage.names[0], schema)


class SchemaSwitches:
    def __init__(self, code: Code) -> None:
        self._code = code
        self._failed: dict[tuple[str, int], str] = {}
        """The error of each rehearsal since the last change of code, by object and version."""

    def due(self, versions: Versions) -> SchemaSwitch | None:
        """Return what must be logged before this code decides a command, if anything."""
        if not versions.rules.switches_schema_with_code:
            return None
        states = {}
        for name, lineage in self._code.lineages.items():
            stored = versions.stored(lineage.names)
            is_reachable = versions.rules.records_added_objects and self._has_own_classes(versions)
            if stored is None and (is_reachable or has_pending_start(versions, lineage)):
                states[name] = self._state_at(versions, lineage.newest, lineage.newest.schema.version)
            elif stored is not None and (target := self._target(versions, lineage, stored)) is not None:
                states[name] = target
        withdrawn = [tag for tag, _ in versions.commands() if not self._can_apply(versions, tag)]
        admitted = sorted(set(self._new_signatures(versions))) if versions.rules.records_added_objects else []
        return (
            SchemaSwitch(states, withdrawn, admitted)
            if states or withdrawn or admitted or self._code.mistakes(versions)
            else None
        )

    def _new_signatures(self, versions: Versions) -> Iterator[Tag]:
        """Yield this code's tags for the commands in use, which its own programs call already."""
        for old, _ in versions.commands():
            lineage = self._code.by_any_name.get(object_of(old))
            if lineage is None or lineage.active is not lineage.newest or not (reader := lineage.active.reader(old)):
                continue
            tag = reader.method.tag
            if object_of(tag) in versions.recorded and not (versions.admits(tag) or versions.is_disputed(tag)):
                yield tag

    def _target(self, versions: Versions, lineage: ObjectLineage, stored: Stored) -> ObjectSchema | None:
        """Return the newest state that the object can reach now, unless that is the recorded one.

        If a migration from a previous class has failed, that class keeps serving. Any other
        migration stays due, since this code would misread the state without it.
        """
        name, schemas = lineage.names[0], [self._code.schema, *versions.schemas.values()]
        is_agreed = len(versions.schemas) == len(versions.members) and name in agreed_objects(schemas)
        highest = (lineage.newest if is_agreed else lineage.active).schema.version
        version = lineage.active.schema.version if (name, highest) in self._failed else highest
        generation = lineage.holding(stored._replace(version=version))
        if (version, generation.state) == (stored.version, stored.state):
            return None
        return self._state_at(versions, generation, version)

    def _has_own_classes(self, versions: Versions) -> bool:
        """Whether the cluster uses a class of the application, which could reach a new object."""
        lineages = self._code.lineages.values()
        return any(versions.stored(each.names) and not each.active.hosted.is_built_in for each in lineages)

    def _state_at(self, versions: Versions, generation: Generation, version: int) -> ObjectSchema:
        name, schemas = generation.hosted.name, versions.schemas.values()
        alike = [it for each in schemas if (it := each.objects.get(name)) and bare(it.state) == generation.state]
        initial = generation.schema.initial
        shared = {key: value for key, value in initial.items() if all(it.initial.get(key) == value for it in alike)}
        return ObjectSchema(version, generation.state, shared, {}, generation.schema.former)

    def _can_apply(self, versions: Versions, tag: Tag) -> bool:
        lineage = self._code.by_any_name.get(object_of(tag))
        if lineage is None or (reader := lineage.active.reader(tag)) is None:
            return False
        parameters = versions.parameters.get(tag)
        return reader.method.tag == tag or parameters is None or accepts(reader.schema.parameters, parameters)

    def rehearse(self, versions: Versions, switch: SchemaSwitch, cluster_version: int) -> Rehearsal:
        """Convert copies of the objects, since a failure in the log would reach every node.

        Raises `IncompatibleSchema`, after which `due` may leave a failed migration out.
        """
        if problems := self._code.mistakes(versions):
            raise self._code.refusal(problems, versions)
        rehearsal = Rehearsal({}, {})
        for name, target in switch.states.items():
            if problem := self._failed.get((name, target.version)):
                raise IncompatibleSchema([problem])
            lineage = self._code.lineages[name]
            before, after = versions.stored(lineage.names), Stored(name, target.version, target.state)
            if before is None:
                if has_pending_start(versions, lineage):
                    self._rehearse_start(lineage, rehearsal, cluster_version)
                continue
            try:
                with muted_logging, at(moment := Moment.local()):
                    if before.version < after.version:
                        records = rehearsal.migrated[name] = []
                        lineage.migrated(before, after.version, keeps_ints=versions.rules.keeps_ints, records=records)
                    elif problems := self._code.skipped_migrations(versions, lineage):
                        raise IncompatibleSchema(problems)  # noqa: TRY301 - it is remembered like the others
                    else:
                        lineage.prepare(before, after, moment, versions)
            except IncompatibleSchema as error:
                problem = self._failed[name, target.version] = f"{name} stays at version {before.version}: {error}"
                raise IncompatibleSchema([problem]) from error
        return rehearsal

    def _rehearse_start(self, lineage: ObjectLineage, rehearsal: Rehearsal, cluster_version: int) -> None:
        name, newest, records = lineage.names[0], lineage.newest.schema.version, list[MigrationRecord]()
        try:
            with muted_logging, at(Moment.local()):
                lineage.from_start(start := lineage.start_version(), newest, records)
        except IncompatibleSchema as error:
            problem = self._failed[name, newest] = f"{name} cannot be added: {error}"
            raise IncompatibleSchema([problem]) from error
        if rules_of(cluster_version).records_removals:
            rehearsal.starts[name] = start
            rehearsal.migrated.update({name: records} if records else {})
        elif records:
            raise IncompatibleSchema([remedies.migration_needs_version_16(name)])

    def retry_failed(self) -> None:
        self._failed.clear()
