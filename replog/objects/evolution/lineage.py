"""The versions of one object that an application contains, and the conversions between them.

Every node must run the same commands on the same state at each log index, whichever version of the
application it has. So a version takes effect at one index (`replog.objects.evolution.versions`):

- Before it, the recorded schema is authoritative. New code may hold the state under new names, but
  attributes and fields that it added are *provisional*: their values depend on where this node
  began to replay. Snapshots are written in the recorded schema, without them.
  From cluster version 7 on, what it has widened to a `float` is still an `int`.
- At that index, provisional values are reset, those ints become floats unless that would round
  them, and the migrations run.
- Code that cannot run on the old state names its previous class, which is hosted until then.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import contextmanager, suppress
from enum import Flag
from functools import cached_property, partial
from itertools import chain, count
from typing import Any, NoReturn, TypeVar

import msgspec
from msgspec import Raw

from replog.errors import IncompatibleSchema, ReplogError, SnapshotCorrupt, UpgradePending, WrongClass
from replog.objects import moments
from replog.objects.binding import check_object, name_in_cluster
from replog.objects.calls import ObjectMethod, encode
from replog.objects.code_search import names_used
from replog.objects.copying import Copier
from replog.objects.declarations import declared, migrations_of
from replog.objects.default_keys import default_lengths, drop_defaults
from replog.objects.encoding import tags
from replog.objects.encoding.conversion import (
    Convert,
    Keeps,
    UnknownField,
    always,
    downgrader,
    fields_in,
    if_rounded,
    int_keeper,
    upgrade_large,
    upgrader,
)
from replog.objects.encoding.mistyped import has_mistyped
from replog.objects.encoding.schema import MethodSchema, ObjectSchema, accepts, bare, current_name, split, widens
from replog.objects.encoding.shapes import Shape, default_limits, field_shapes
from replog.objects.evolution import remedies
from replog.objects.evolution.in_place import Reset, resets
from replog.objects.evolution.initial_values import InitialValue
from replog.objects.evolution.migration_records import MigrationRecord, added_within
from replog.objects.evolution.versions import Stored, Versions
from replog.objects.hosted import Host, Hosted
from replog.objects.moments import Moment
from replog.objects.references import create_previous, link_previous
from replog.objects.replicated import Replicated, set_state, with_state
from replog.objects.state import Attributes, first_change
from replog.system.interrupts import reraise_if_interrupt
from replog.text.escaping import readable

_S = TypeVar("_S", MethodSchema, ObjectSchema)


class CallReader:
    """Reads the calls that other versions of the application make to one method."""

    def __init__(self, cls: type[Replicated], method: ObjectMethod) -> None:
        """Raises `WrongClass` for a declaration that does not fit the method."""
        self.method = method
        declaration = declared(inspect.getattr_static(cls, split(method.tag)[1]))
        parameters: Shape = ["Map", declaration.limits(method.name, {name: name for name in method.parameters})]
        parameters[1] |= default_limits(method.defaults)
        for name, codec in zip(method.parameters, method.codecs, strict=True):
            parameters.append([name, name not in method.defaults, codec.model.shape(with_declarations=True)])
        self.schema = _as_decoded(MethodSchema(method.tag, parameters, method.result_shape, list(declaration.former)))

    @cached_property
    def _upgrade(self) -> Convert:
        return upgrader(self.schema.parameters, "")

    def declarations_changed(self) -> None:
        vars(self).pop("_upgrade", None)

    def read(
        self, arguments: dict[str, Any], *, exact: bool = True, then: Convert | None = None
    ) -> msgspec.Struct | None:
        """Build a call of the method from `arguments`, which may have their former names.

        Returns None if an argument does not fit or would be lost. `then` converts the arguments
        once they have their current names.
        """
        try:
            data = self._upgrade(Raw(tags.write(arguments)))
            data = data if then is None else then(data)
            named = tags.parse(data) if exact else msgspec.msgpack.decode(data)
        except (TypeError, ValueError, RecursionError):  # msgspec's errors are among them
            return None
        return self.method.read_foreign(named, exact=exact)


class Generation:
    """One class of an object. It holds the state from version `base` to `schema.version`."""

    def __init__(self, hosted: Hosted, former: Iterable[str], until: int | None) -> None:
        """Derive the schema and the migrations from the class of `hosted`.

        `former` has the object's earlier names. `until` is the last version that a previous class
        holds, and None for the newest class. Raises `WrongClass` if a migration is missing or a
        declaration does not fit the class.
        """
        self.hosted = hosted
        cls = type(hosted.instance)
        declaration = declared(cls)
        # A previous class may derive from its successor, and inherit later migrations.
        self.migrations = {at: each for at, each in migrations_of(cls).items() if until is None or at <= until}
        top = until or max([declaration.base_version, *self.migrations])
        self.base = next(at for at in count(top, -1) if at not in self.migrations or self.migrations[at].previous)
        if self.base not in self.migrations and min(self.migrations, default=top) < self.base:
            raise WrongClass(f"{cls.__name__}: the migration to version {self.base} is missing")
        codecs = dict(sorted(hosted.state.codecs.items()))
        state: Shape = ["Map", declaration.limits(cls.__name__, {name: name for name in codecs})]
        state += [[name, False, codec.model.shape(with_declarations=True)] for name, codec in codecs.items()]
        self._readers = {split(each.tag)[1]: CallReader(cls, each) for each in hosted.methods.values()}
        methods = {name: each.schema for name, each in self._readers.items()}
        check_unique(cls.__name__, {name: each.former for name, each in methods.items()})
        values = sorted(vars(hosted.instance).items())
        self.initial = {name: InitialValue(hosted.state.codecs[name], value) for name, value in values}
        initial = {name: each.record for name, each in self.initial.items()}
        removed = sorted(set(declaration.removed) - set(methods))
        self.schema = _as_decoded(ObjectSchema(top, state, initial, methods, list(former), removed))
        self.state = bare(self.schema.state)
        self.shapes = field_shapes(self.schema.state)

    def reader(self, tag: str) -> CallReader | None:
        """Return the reader of the method that now handles calls with `tag`, if there is one.

        A query never takes over the calls of a command, nor a command those of a query.
        """
        found = self._readers.get(self.schema.method_name(split(tag)[1]) or "")
        return found if found is not None and (found.method.kind == "command") == (":" in tag) else None

    def choices(self, shape: Shape) -> dict[str, Any]:
        """Return the values of an enum or a `Literal` by name; none for a flag or another type."""
        if shape[0] != "Literal":
            return {}
        named: dict[str, Any] = shape[1].get("names") or {str(each): each for each in shape[2:] if each != ""}
        classes = (cls for codec in self.hosted.state.codecs.values() for cls in codec.model.classes)
        return {} if any(issubclass(cls, Flag) and named.keys() <= cls.__members__.keys() for cls in classes) else named

    def upgraded(self, attributes: Attributes, stored: Shape | None, keeps: Keeps = None) -> Attributes:
        """Convert stored attributes to the names and shapes of this class.

        `stored` is their shape, or None if it is not recorded. Attributes that are declared as
        removed are dropped. Raises `IncompatibleSchema` if any other has no place in this class.
        """
        if stored == self.state:
            return attributes
        state, found, problems = self.schema.state, {}, []
        shapes = self.shapes
        for name, raw in attributes.items():
            now, path = current_name(state, name), f"{self.hosted.name}.{name}"
            if now != name and (now in attributes or now in found):
                problems.append(f"{path} and `{now}` are both stored, so it is not a rename; remove one of them")
            elif now in shapes:
                try:
                    found[now] = upgrade_large(raw, shapes[now], path)
                except UnknownField as error:
                    problems.append(remedies.missing(str(error)))
                except msgspec.DecodeError as error:
                    problems.append(remedies.unreadable(f"{path}: {error}", self.schema.version))
            elif name not in state[1].get("removed", ()):
                problems.append(remedies.missing(path))
        if problems:
            raise IncompatibleSchema(problems)
        for name, _, old in stored[2:] if stored is not None else ():
            if (now := current_name(state, name)) in found:
                found[now] = int_keeper(shapes[now], old, keeps)(found[now])
        return found

    def downgraded(self, attributes: Attributes, stored: Shape | None, keeps: Keeps = None) -> Attributes:
        """Convert attributes to the shape `stored`, without provisional values.

        If no shape is recorded, members may run a release that knows no declarations. They are
        given the attributes under their former names.
        """
        if stored is None:
            former = {new: old for old, new in self.schema.state[1].get("renamed", {}).items()}
            return {former.get(name, name): raw for name, raw in attributes.items()}
        if stored == self.state:
            return attributes
        convert = downgrader(self.schema.state, stored, keeps, tags_mistyped=self.hosted.state.stores_mistyped())
        return fields_in(convert(Raw(encode(attributes))))

    def detached(self, attributes: Attributes) -> Replicated:
        """Return an instance with these attributes that belongs to no node, for a migration."""
        return self.instance_with(self.hosted.state.restored(attributes))

    def instance_with(self, values: dict[str, Any]) -> Replicated:
        return with_state(self.hosted.instance, values)

    def resets(self, stored: Shape) -> dict[str, list[Reset]]:
        """Return the changes for each attribute that can leave the shape `stored` in place."""
        hosted, found = self.hosted, {}
        states = hosted.states()
        for name, _, shape in stored[2:]:
            if (now := current_name(self.schema.state, name)) in states[0]:
                classes = hosted.state.codecs[now].model.classes
                plans = [resets(state.get(now), shape, self.shapes[now], classes) for state in states]
                if None not in plans:
                    found[now] = [each for plan in plans for each in plan or ()]
        return found

    def written_additions(self, stored: Shape) -> list[str]:
        """Return the attributes that `stored` lacks, and that have left their initial values."""
        recorded = {current_name(self.schema.state, name) for name, _, _ in stored[2:]}
        added = {name: value for name, value in vars(self.hosted.instance).items() if name not in recorded}
        return [name for name, it in self.initial.items() if name in added and it.is_replaced_by(added[name])]

    def unchanged(self, stored: Shape | None) -> set[str]:
        """Return the attributes that have the same type in this class as in `stored`."""
        shapes = {current_name(self.schema.state, name): shape for name, _, shape in (stored or [])[2:]}
        return {name for name, shape in field_shapes(self.state).items() if shapes.get(name) == shape}


class ObjectLineage:
    """An object's classes, the newest first. Invariant: `active` holds the state."""

    def __init__(self, name: str, instance: Replicated, by: Host) -> None:
        """Create a generation for `instance`, and one for each previous class of its migrations.

        Raises `WrongClass` if a previous class cannot be instantiated, or a class is invalid.
        """
        former = former_names(name, instance)
        self.names, self._host = (name, *former), by
        self.generations = [Generation(Hosted(name, instance, by), former, None)]
        while (first := (last := self.generations[-1]).migrations.get(last.base)) and first.previous:
            try:
                previous = create_previous(first.previous, instance)
                check_object("previous", previous)
            except Exception as error:
                raise WrongClass(
                    f"{first.function.__qualname__}: cannot create the previous object: {error}"
                ) from error
            link_previous(previous, instance)
            self.generations.append(Generation(Hosted(name, previous, by), former, last.base - 1))
        self.stand_ins: list[Replicated] = []
        self.newest = self.active = self.generations[0]
        if len(self.generations) > 1 and not hasattr(type(instance), "__getattr__"):
            type(instance).__getattr__ = _missing_attribute  # type: ignore[attr-defined]

    def instances(self) -> list[Replicated]:
        """Return the instances by which application code may refer to the object."""
        return [self.active.hosted.handle, self.newest.hosted.handle, *self.stand_ins]

    def at(self, version: int) -> Generation | None:
        """Return the generation that holds the state at `version`, or None if there is none.

        For a later version than its own that is the newest one, if `Code.refusals` allows it.
        """
        return next((each for each in self.generations if each.base <= version), None)

    def holding(self, stored: Stored | None) -> Generation:
        """Return the generation for `stored`, or the newest one if the object was never used.

        The state must have passed `Code.refusals`, which ensures that the generation exists.
        """
        found = self.at(stored.version) if stored is not None else self.newest
        assert found is not None
        return found

    def replace(
        self,
        generation: Generation,
        attributes: Attributes,
        moment: Moment | None = None,
        *,
        is_older: bool = False,
        kept: Collection[str] = (),
    ) -> Callable[[], None]:
        """Decode a state and return the function that installs it. Raises `IncompatibleSchema`."""
        try:
            put = generation.hosted.replace(attributes, moment, is_older=is_older, kept=kept)
        except SnapshotCorrupt as error:
            raise IncompatibleSchema([remedies.unreadable(str(error), generation.schema.version)]) from error
        except (ReplogError, MemoryError):
            raise
        except Exception as error:  # decoding runs default factories and `__post_init__`
            problem = f"loading {self.names[0]} failed: {type(error).__name__}: {readable(error)}"
            raise IncompatibleSchema([problem]) from error

        def install() -> None:
            put()
            if self.active is not generation:
                set_state(self.active.hosted.instance, {})  # direct reads must not see a stale state
            self.active = generation

        return install

    def prepare(
        self, before: Stored | None, after: Stored | None, moment: Moment, versions: Versions, start: int | None = None
    ) -> Callable[[], None] | None:
        """Convert a copy of the state for an announcement, and return a function to install it.

        Returns None if the state stays as it is. `versions` is the value before the announcement,
        and `start` the version at which it lets an added object start. Raises `IncompatibleSchema`.
        """
        if after is None:
            return None
        if before is None and start is not None and start < after.version:
            with moments.at(moment):
                generation, attributes = self.from_start(start, after.version)
            return self.replace(generation, attributes, moment)
        if before is None:
            generation = self.holding(after)
            if generation is self.active and (not versions.admitted or after.state is None):
                return None
            # The object is new to the cluster. Until now, its `advance` ran only on upgraded nodes,
            # so every node resets it to its initial state at this index.
            return self.replace(generation, {})
        has_migration = before.version < min(after.version, self.newest.schema.version)
        if not has_migration and before.state in (None, after.state):
            return None
        kept = (
            () if has_migration or not versions.rules.switches_schema_with_code else self.active.unchanged(before.state)
        )
        is_in_place = not has_migration and versions.rules.records_added_objects
        in_place = self.active.resets(before.state) if is_in_place and before.state is not None else {}
        kept = {*kept, *in_place}
        with moments.at(moment):
            # If the ints were not kept until now, some nodes have rounded them, so all must.
            generation, attributes = self.migrated(
                before, after.version, keeps_ints=versions.rules.keeps_ints, kept=kept
            )
        # After a migration, no field is missing.
        install = self.replace(generation, attributes, moment, is_older=not has_migration, kept=kept)

        def reset_and_install() -> None:
            for each in chain.from_iterable(in_place.values()):
                each.apply()
            install()

        return reset_and_install

    def start_version(self) -> int:
        """Return the version at which the object starts if it is added to a cluster.

        It has no data of its own yet, so it skips its migrations up to the first one that reads
        another object. A migration that fails on the initial state may merely need old data. It is
        taken for a reader only if it has reached another object, or names an attribute that does.
        """
        newest, readers = self.newest.schema.version, list[int]()
        for version in range(self.generations[-1].base + 1, newest + 1):
            try:
                self._from_initial(version - 1, version, None, readers)
            except IncompatibleSchema:
                if self._names_a_reference(version):
                    readers.append(version)
            if readers:
                break
        return min(readers, default=newest + 1) - 1

    def _names_a_reference(self, version: int) -> bool:
        generation = self.holding(Stored(self.names[0], version, None))
        used = names_used(generation.migrations[version].function)
        return not used.isdisjoint(generation.hosted.instance._replog_references)

    def from_start(
        self, start: int, target: int, records: list[MigrationRecord] | None = None
    ) -> tuple[Generation, Attributes]:
        """Like `migrated`, from the initial state of the class that holds version `start`.

        The initial values are already current, so a later migration such as `self.fee *= 100` must
        not convert them. An attribute keeps its initial value if the migrations give it the same
        value with and without the data of other objects.
        """
        readers = list[int]()
        generation, attributes = self._from_initial(start, target, records, readers)
        if readers and generation is self.at(start):
            initial: Attributes = generation.hosted.state.encode(generation.detached({}))
            alone = initial
            for version in sorted(set(range(start + 1, target + 1)).difference(readers)):
                with suppress(IncompatibleSchema):  # it needs the data that a reader has taken over
                    stored = Stored(self.names[0], version - 1, None)
                    _, alone = self._run_migrations(generation, alone, stored, version, if_rounded, None)
            attributes = {name: initial[name] if each == alone.get(name) else each for name, each in attributes.items()}
        return generation, attributes

    def _from_initial(
        self, start: int, target: int, records: list[MigrationRecord] | None, readers: list[int]
    ) -> tuple[Generation, Attributes]:
        if (generation := self.at(start)) is None:
            raise IncompatibleSchema([remedies.missing_first_migration(self.names[0], start)])
        initial = generation.hosted.state.encode(generation.detached({}))
        stored = Stored(self.names[0], start, None)
        return self._run_migrations(generation, initial, stored, target, if_rounded, records, readers)

    def restore_ints(self, stored: Stored | None) -> None:
        """Turn floats back into ints wherever the recorded schema still has an `int`.

        Suppose that new code declares `total: float = 0.0`, while the cluster has recorded an
        `int`. The widening is not in effect yet, so this node must hold `0`, as the others do.
        """
        active = self.active
        if stored is not None and stored.state is not None and widens(active.schema.state, stored.state):
            with suppress(TypeError, IncompatibleSchema):  # the state is invalid, which a snapshot reports
                attributes = active.downgraded(active.hosted.state.encode(active.hosted.instance), stored.state, always)
                self.replace(active, active.upgraded(attributes, stored.state), is_older=True)()

    def migrated(
        self,
        stored: Stored,
        target: int,
        *,
        keeps_ints: bool,
        kept: Collection[str] = (),
        records: list[MigrationRecord] | None = None,
    ) -> tuple[Generation, Attributes]:
        """Return the state after the migrations to version `target`, and the generation for it.

        Provisional values are dropped first. This works on a copy, so a leader can try a migration
        before it announces it. The attributes in `kept` are left out, and what each migration
        writes is added to `records`. Raises `IncompatibleSchema` if a migration fails.
        """
        generation, keeps = self.active, if_rounded if keeps_ints else None
        with _reporting(f"encoding the state of {self.names[0]}"):
            values = {name: each for name, each in vars(generation.hosted.view()).items() if name not in kept}
            attributes: Attributes = generation.hosted.state.encode(generation.instance_with(values))
            if stored.state is not None:
                attributes = generation.upgraded(generation.downgraded(attributes, stored.state, keeps), stored.state)
        return self._run_migrations(generation, attributes, stored, target, keeps, records)

    def _run_migrations(
        self,
        generation: Generation,
        attributes: Attributes,
        stored: Stored,
        target: int,
        keeps: Keeps,
        records: list[MigrationRecord] | None,
        readers: list[int] | None = None,
    ) -> tuple[Generation, Attributes]:
        """`readers` gets the version of each migration that reads another object, even in vain."""
        for version in range(stored.version + 1, min(target, self.newest.schema.version) + 1):
            on_read = partial(([] if readers is None else readers).append, version)
            old, generation = generation, self.holding(stored._replace(version=version))
            function = generation.migrations[version].function
            with _reporting(f"the migration {function.__qualname__} to version {version}"):
                codec, before = generation.hosted.state, None
                if generation is old:
                    instance = generation.detached(attributes)
                    before = codec.encode(instance) if records is not None and old is self.active else None
                    has_read = self._migrate(function, on_read, instance)
                else:
                    instance = generation.detached(_carried_over(old, generation, attributes, keeps))
                    has_read = self._migrate(function, on_read, instance, old.detached(attributes))
                # A migration may pass mistyped values on, but must not introduce the first one.
                attributes = codec.encode(instance, strictly=not any(map(has_mistyped, attributes.values())))
                codec.check_restored(codec.survey(instance), attributes)
                if records is not None:  # one that has read another object may have moved its data here
                    records.append(
                        _record_of(version, generation, stored.state, None if has_read else before, attributes)
                    )
        return generation, attributes

    def _migrate(
        self, function: Callable[..., Any], on_read: Callable[[], None], instance: Replicated, *old: Replicated
    ) -> bool:
        """Run a migration, and return whether it has read another object.

        It sees the others as they were before all migrations.
        """
        reached: dict[int, tuple[Replicated, Replicated, dict[str, Any], list[tuple[Any, int]]]] = {}

        def copy_of(other: Replicated) -> Replicated:
            if other is self.active.hosted.handle:
                return instance
            if id(other) not in reached:
                on_read()
                copy = self._host.recorded_copy(other)
                reached[id(other)] = other, copy, Copier().attributes(copy), default_lengths(vars(copy).values())
            return reached[id(other)][1]

        self._host.router.repeat(copy_of, function, instance, *old)
        for other, copy, before, lengths in reached.values():
            drop_defaults(lengths)
            if (name := first_change(before, vars(copy))) is not None:
                raise TypeError(
                    f"it changes {name_in_cluster(other)}.{name}, but a migration may only read other objects. Make"
                    " that change in a migration of that object, or in a command"
                )
        return bool(reached)


@contextmanager
def _reporting(doing: str) -> Iterator[None]:
    """Raise whatever the application's code raises as `IncompatibleSchema`."""
    try:
        yield
    except BaseException as error:
        reraise_if_interrupt(error)
        raise IncompatibleSchema([remedies.failed(doing, error)]) from error


def _record_of(
    version: int, generation: Generation, stored: Shape | None, before: Attributes | None, after: Attributes
) -> MigrationRecord:
    """Describe a migration by the attributes `before` and `after` it; `before` may be unknown."""
    state = generation.schema.state
    changed = {name for name in after if before is None or before.get(name) != after[name]}
    filled = added_within(stored or state, state, changed)
    if before is None or stored is None or not filled:
        return MigrationRecord(version, filled, is_additive=False)
    then, now = (
        generation.downgraded({name: it[name] for name in changed & it.keys()}, stored) for it in (before, after)
    )
    return MigrationRecord(version, filled, is_additive=then == now)


def _carried_over(old: Generation, new: Generation, attributes: Attributes, keeps: Keeps) -> Attributes:
    """The attributes that `new` can take from `old` as they are, or under a declared name."""
    shapes, found = new.shapes, {}
    for name, shape in field_shapes(old.state).items():
        now = current_name(new.schema.state, name)
        if name in attributes and now in shapes and accepts(shapes[now], shape):
            found[now] = int_keeper(shapes[now], shape, keeps)(upgrade_large(attributes[name], shapes[now], name))
    return found


def former_names(name: str, instance: Replicated) -> list[str]:
    """Return the earlier names of the object `name`.

    If the object is named after its class, the earlier names of the class count too.
    """
    cls, binding = instance.__class__, instance._replog  # the type of a stub declares nothing
    return [*(binding.former if binding is not None else ()), *(declared(cls).former if name == cls.__name__ else ())]


def check_unique(where: str, former: dict[str, Any]) -> None:
    """Raise `WrongClass` if a current or former name belongs to two owners.

    `former` maps each current name to its earlier names.
    """
    owners = {name: name for name in former}
    for name, names in former.items():
        for old in names:
            if owners.setdefault(old, name) != name:
                raise WrongClass(f"{where}: the name `{old}` is claimed by both {owners[old]} and {name}")


def _as_decoded(schema: _S) -> _S:
    """Return `schema` as it would be read back from the log, so that the two compare equal."""
    return msgspec.msgpack.decode(encode(schema), type=type(schema))


class _NotMigrated(UpgradePending, AttributeError):
    """Also an `AttributeError`, so that `hasattr` and `getattr` with a default work."""


def _missing_attribute(instance: Replicated, name: str) -> NoReturn:
    binding = None if name.startswith(("__", "_replog")) else instance._replog
    if binding is not None and binding.is_hosted and not vars(instance):
        raise _NotMigrated(
            f"{binding.name} has not been migrated yet, so its previous class holds the state; use `read` until every"
            " member is upgraded"
        )
    raise AttributeError(f"{type(instance).__name__!r} object has no attribute {name!r}", name=name, obj=instance)
