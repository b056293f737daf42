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

from replog.cluster_version import VERSION_14, VERSION_15
from replog.errors import IncompatibleSchema
from replog.objects.encoding.schema import ObjectSchema, accepts, bare
from replog.objects.evolution.compatibility import Code
from replog.objects.evolution.lineage import Generation, ObjectLineage
from replog.objects.evolution.migration_records import MigrationRecord
from replog.objects.evolution.versions import SchemaSwitch, Stored, Tag, Versions, agreed_objects, object_of
from replog.objects.moments import Moment, at
from replog.objects.rollback.muting import muted_logging


class SchemaSwitches:
    def __init__(self, code: Code) -> None:
        self._code = code
        self._failed: dict[tuple[str, int], str] = {}
        """The error of each rehearsal since the last change of code, by object and version."""

    def due(self, versions: Versions) -> SchemaSwitch | None:
        """Return what must be logged before this code decides a command, if anything."""
        if versions.cluster_version < VERSION_14:
            return None
        states = {}
        for name, lineage in self._code.lineages.items():
            stored = versions.stored(lineage.names)
            if stored is None and versions.cluster_version >= VERSION_15 and self._has_own_classes(versions):
                states[name] = self._state_at(versions, lineage.newest, lineage.newest.schema.version)
            elif stored is not None and (target := self._target(versions, lineage, stored)) is not None:
                states[name] = target
        withdrawn = [tag for tag, _ in versions.commands() if not self._can_apply(versions, tag)]
        admitted = sorted(set(self._new_signatures(versions))) if versions.cluster_version >= VERSION_15 else []
        return SchemaSwitch(states, withdrawn, admitted) if states or withdrawn or admitted else None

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

    def rehearse(self, versions: Versions, switch: SchemaSwitch) -> dict[str, list[MigrationRecord]]:
        """Convert copies of the objects, since a failure in the log would reach every node.

        Returns what their migrations write. Raises `IncompatibleSchema`, after which `due` may
        leave a failed migration out.
        """
        migrated: dict[str, list[MigrationRecord]] = {}
        for name, target in switch.states.items():
            if problem := self._failed.get((name, target.version)):
                raise IncompatibleSchema([problem])
            lineage = self._code.lineages[name]
            before, after = versions.stored(lineage.names), Stored(name, target.version, target.state)
            if before is None:
                continue
            try:
                with muted_logging, at(moment := Moment.local()):
                    if before.version < after.version:
                        records = migrated[name] = []
                        lineage.migrated(before, after.version, keeps_ints=versions.keeps_ints, records=records)
                    elif problems := self._code.skipped_migrations(versions, lineage):
                        raise IncompatibleSchema(problems)  # noqa: TRY301 - it is remembered like the others
                    else:
                        lineage.prepare(before, after, moment, versions)
            except IncompatibleSchema as error:
                problem = self._failed[name, target.version] = f"{name} stays at version {before.version}: {error}"
                raise IncompatibleSchema([problem]) from error
        return migrated

    def retry_failed(self) -> None:
        self._failed.clear()
