"""Finds the releases that could hold a cluster's state, but would silently lose data in it.

Such code would continue on a value that was deleted, delete one that was added anew, or skip or
repeat a migration. It is judged only by the latest announcement: the log may pass through states
that a rollback has undone.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from hashlib import blake2b

from replog.objects.code_search import names_used
from replog.objects.declarations import Migration, declared
from replog.objects.encoding import records
from replog.objects.encoding.schema import Schema, current_name, differences, places
from replog.objects.evolution import remedies
from replog.objects.evolution.history import (
    KnownMigration,
    KnownMigrations,
    absent,
    declared_removals,
    spellings,
    steps_of,
)
from replog.objects.evolution.lineage import Generation, ObjectLineage
from replog.objects.evolution.renames import with_declared
from replog.objects.evolution.versions import Stored, Versions
from replog.text.source import body_digest


class Mistakes:
    """Compares one release with the history of a cluster."""

    def __init__(self, lineages: Mapping[str, ObjectLineage], schema: Schema, renewed: set[str]) -> None:
        """`renewed` has the objects that the release both hosts and declares as removed."""
        self._lineages, self._schema, self._renewed = lineages, schema, renewed
        self.migrations: KnownMigrations = {
            name: {version: _identity(each) for version, each in _migrations(lineage).items()}
            for name, lineage in lineages.items()
            if _migrations(lineage)
        }

    def removals(self, versions: Versions, discard: Mapping[str, str]) -> list[str]:
        """Return the paths that this code declares as removed, except the discarded ones."""
        renames = with_declared(versions.renames, [self._schema])
        paths = [*declared_removals(self._schema), *filter(self._declares_anew, versions.deleted)]
        return [path for path in paths if discard.keys().isdisjoint(spellings(path, renames))]

    def _declares_anew(self, path: str) -> bool:
        """Whether this code has `path`, and also declares it as removed. The schema omits that."""
        name, *steps = steps_of(path)
        lineage = next((each for each in self._lineages.values() if name in each.names), None)
        if lineage is None or not steps:
            return name in self._renewed
        own = places(lineage.newest.schema.state, name, with_former=True)
        return path in dict(own) and _is_added_anew(path, lineage.newest, [])

    def outdated_removals(self, versions: Versions, discard: Mapping[str, str]) -> Iterator[str]:
        """Yield a message for each removal that may predate the values which it would delete."""
        if not versions.renewed:
            return
        renames = with_declared(versions.renames, [self._schema])
        own = {name: each.state for name, each in self._schema.objects.items()}
        for path in absent(self.removals(versions, discard), own, renames):
            if not set(versions.renewed).isdisjoint(spellings(path, renames)):
                yield remedies.removed_before_renewal(path)

    def revivals(self, versions: Versions, discard: Mapping[str, str]) -> Iterator[str]:
        """Yield a message for each deleted path that this code has without saying why."""
        return map(remedies.revived, self._revived(versions, discard, {*versions.deleted} - {*versions.never_stored}))

    def possible_revivals(self, versions: Versions, discard: Mapping[str, str]) -> Iterator[str]:
        """Yield a note for each path of this code that the running release declares as removed.

        Without `records_removals` there is no other record, and a declaration looks the same as a
        `discard`, after which the name may return.
        """
        if not versions.rules.records_removals and versions.schemas and versions.recorded:
            removed = set.intersection(*(set(declared_removals(each)) for each in versions.schemas.values()))
            yield from map(remedies.possibly_revived, self._revived(versions, discard, removed))

    def _revived(self, versions: Versions, discard: Mapping[str, str], deleted: set[str]) -> Iterator[str]:
        if not deleted:
            return
        renames = with_declared(versions.renames, [self._schema])
        for lineage in self._lineages.values():
            for path in self._unexplained_additions(versions, lineage):
                if not deleted.isdisjoint(names := spellings(path, renames)) and discard.keys().isdisjoint(names):
                    yield path

    def _unexplained_additions(self, versions: Versions, lineage: ObjectLineage) -> Iterator[str]:
        stored = versions.stored(lineage.names)
        if stored is None:
            yield from () if lineage.names[0] in self._renewed else lineage.names[:1]
            return
        for generation in dict.fromkeys([lineage.at(stored.version) or lineage.newest, lineage.newest]):
            own = generation.schema.state
            for each in differences(stored.state or own, own, stored.name):
                if each.kind == "added" and not _is_added_anew(
                    each.path, generation, _pending(lineage, stored, generation)
                ):
                    yield each.path

    def of_migrations(self, versions: Versions) -> Iterator[str]:
        """Yield a message for each migration that would never run, or would run a second time."""
        for name, stored, version, own, known in self._pairs(versions):
            if version > stored.version:
                for earlier in self._dropped(name, stored, known):
                    if own.digest == known[earlier].digest != "" and {*own.names} & {*known[earlier].names}:
                        yield remedies.repeated_migration(f"{name}.{own.names[0]}", version, earlier)
            elif version in known and _is_another(own, known[version]):
                yield remedies.other_migration(f"{name}.{own.names[0]}", version, known[version].names, stored.version)
            elif version in known and _is_edited(own, known[version]):
                code = _code_of_edit(own, known[version])
                if code not in _migrations(self._lineages[name])[version].confirmed_edits:
                    yield remedies.edited_migration(f"{name}.{own.names[0]}", version, stored.version, code)

    def to_announce(self, versions: Versions) -> KnownMigrations:
        """Return this code's migrations, with the bodies that have run in place of edited ones.

        A rollback of a confirmed edit then needs no confirmation of its own.
        """
        found = {name: dict(each) for name, each in self.migrations.items()}
        for name, _, version, own, known in self._pairs(versions):
            if version in known and known[version].digest:
                found[name][version] = KnownMigration(own.names, known[version].digest)
        return found

    def _dropped(self, name: str, stored: Stored, known: dict[int, KnownMigration]) -> list[int]:
        """Return the versions whose migration is still in effect, although this code lacks it.

        If the code lacks the later migrations too, one of those may have undone it.
        """
        own = self.migrations[name]
        return [at for at in known if at not in own and (at == stored.version or stored.version in own)]

    def early_reads(self, versions: Versions) -> Iterator[str]:
        """Yield a message for each pending migration that reads an object which migrates too."""
        pending = {
            name: _pending(lineage, stored, lineage.newest)
            for name, lineage in self._lineages.items()
            if (stored := versions.stored(lineage.names)) is not None
        }
        names = {id(lineage.newest.hosted.handle): name for name, lineage in self._lineages.items()}
        for name, lineage in self._lineages.items():
            for migration in pending.get(name, _migrations(lineage).values()):
                for attribute, other in lineage.newest.hosted.instance._replog_references.items():
                    if pending.get(source := names.get(id(other), "")) and attribute in names_used(migration.function):
                        yield remedies.early_read(f"{name}.{migration.function.__name__}", source)

    def _pairs(
        self, versions: Versions
    ) -> Iterator[tuple[str, Stored, int, KnownMigration, dict[int, KnownMigration]]]:
        for name, migrations in self.migrations.items():
            if (stored := versions.stored(self._lineages[name].names)) is not None:
                known = versions.known_migrations.get(stored.name, {})
                yield from ((name, stored, version, own, known) for version, own in migrations.items())


def _migrations(lineage: ObjectLineage) -> dict[int, Migration]:
    """The migrations that the lineage would run. A class may inherit one that its base runs."""
    return {at: it for each in reversed(lineage.generations) for at, it in each.migrations.items() if at >= each.base}


def _pending(lineage: ObjectLineage, stored: Stored, generation: Generation) -> list[Migration]:
    """The migrations that run before `generation` decides a command."""
    return [each for at, each in _migrations(lineage).items() if stored.version < at <= generation.schema.version]


def _is_added_anew(path: str, generation: Generation, pending: list[Migration]) -> bool:
    """Whether the class keeps `path` in its `removed`, or a pending migration names it."""
    _, stored_attribute, *inner = steps_of(path)
    attribute = current_name(generation.schema.state, stored_attribute)
    name = inner[-1] if inner else attribute
    if any(name in names_used(each.function) for each in pending):
        return True
    if not inner:
        return name in declared(type(generation.hosted.instance)).removed
    classes = filter(records.is_record, generation.hosted.state.codecs[attribute].model.classes)
    return any(
        name in declared(cls).removed and name in {it.encoded_name for it in records.fields_of(cls)} for cls in classes
    )


def _identity(migration: Migration) -> KnownMigration:
    function = migration.function
    return KnownMigration([function.__name__, *declared(function).former], body_digest(function))


def _is_another(own: KnownMigration, known: KnownMigration) -> bool:
    """Whether two migrations share neither a name nor their body."""
    return {*own.names}.isdisjoint(known.names) and not (own.digest and own.digest == known.digest)


def _is_edited(own: KnownMigration, known: KnownMigration) -> bool:
    return bool(own.digest and known.digest) and own.digest != known.digest


def _code_of_edit(own: KnownMigration, known: KnownMigration) -> str:
    """Identify an edit by both bodies, so that its confirmation covers no later one."""
    return blake2b(f"{known.digest} {own.digest}".encode(), digest_size=4).hexdigest()
