"""Compares the code of a node with what a cluster has recorded.

`refusals` are the reasons why a node must not run. `findings` adds what would only fail later, or
would break callers, for the check before a deployment.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Container, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import combinations
from typing import Any

import msgspec
from msgspec import Raw, msgpack

from replog.errors import IncompatibleSchema
from replog.objects.calls import EXACT, ObjectMethod, is_exact
from replog.objects.encoding import tags
from replog.objects.encoding.conversion import Convert, always, downgrader, int_keeper
from replog.objects.encoding.defaults import is_compound
from replog.objects.encoding.schema import (
    Difference,
    Schema,
    accepts,
    added_defaults,
    bare,
    current_name,
    differences,
    names_in,
    places,
    query_key,
    split,
    widens,
)
from replog.objects.encoding.shapes import Command, Shape, extends, field_shapes
from replog.objects.evolution import remedies
from replog.objects.evolution.lineage import CallReader, Generation, ObjectLineage, check_unique
from replog.objects.evolution.migration_records import can_undo, irreplaceable, skipped
from replog.objects.evolution.mistakes import Mistakes
from replog.objects.evolution.rolling_back import undo_renames
from replog.objects.evolution.versions import Announcement, Stored, Tag, Versions, name_of, object_of
from replog.types import Index


@dataclass(frozen=True, slots=True)
class UpgradeFinding:
    """One result of comparing new code with a cluster or a data directory."""

    message: str
    is_error: bool = True
    """False for a warning: the change is safe only under the condition that the message names."""

    def __str__(self) -> str:
        return f"{'error' if self.is_error else 'warning'}: {self.message}"


@dataclass(slots=True)
class Trial:
    """What happened when this code was started on a node's data, in the check before an upgrade."""

    has_snapshot: bool = False
    has_replayed: bool = False
    """Whether the application's code has run for log entries."""


class Code:
    """The objects of this version of the application, which it compares with the cluster's."""

    def __init__(self, lineages: Iterable[ObjectLineage], removed: Collection[str]) -> None:
        """Collect the schema of the objects. Raises `WrongClass` if two claim the same name."""
        self.lineages = {each.names[0]: each for each in lineages}
        gone, renewed = set(removed) - self.lineages.keys(), set(removed) & self.lineages.keys()
        self.schema = Schema({name: each.newest.schema for name, each in self.lineages.items()}, sorted(gone))
        self._mistakes = Mistakes(self.lineages, self.schema, renewed)
        former = {name: each.former for name, each in self.schema.objects.items()}
        check_unique("objects", former | {"removed(...)": self.schema.removed})
        self.by_any_name = {name: each for each in self.lineages.values() for name in each.names}
        self.discard: dict[str, str] = {}
        """The paths in `NodeConfig.discard`, each with the enum member that follows it, if any."""
        self.is_checked_as_rollback = False
        """If set, `findings` only warns of the methods that this code lacks."""
        self.skips_unreadable_calls = False
        """Only the check of a rollback sets this, on the data of a node that is running.

        That node never replays those calls: its clean stop saves a later state, and a further call
        suspends it until it has a peer's snapshot.
        """
        self._has_skipped_calls = False
        """If so, the node has values that the check has not seen."""
        self.is_advertised = False
        """Peers may know the schema, so it gains no further declarations."""
        self._before_rollback: bytes | None = None
        """The encoded schema without the renames that `undo_renames` declares."""
        self.foreseen: dict[Tag, Shape] = {}
        """Parameters that the log records only after the first calls with them."""
        self._assumed: dict[Tag, list[str]] = {}
        """The names that this node gave to arguments for which none were recorded."""
        self._first_defaults: dict[tuple[Tag, str], set[str]] = {}
        """The earliest known entries of `Versions.defaults`."""
        self._assumed_defaults: dict[tuple[Tag, str], str] = {}
        """The defaults that this node applied before any member had announced one."""
        self._extended: dict[Generation, list[Shape]] = {}
        """The states that this node has extended. Compound defaults may be announced later."""
        self._verified: dict[Tag, object] = {}
        """For each tag, the `Versions.schemas` under which `_misreadings` last found no problem."""
        self._int_keepers: dict[Tag, Convert] = {}
        """For each tag, the conversion that keeps `int` arguments from becoming floats.

        It is rebuilt whenever the tag's entry in `_verified` changes.
        """

    def has_schema(self, announced: Schema | None) -> bool:
        """Whether `announced` is what an earlier process with this code would have advertised."""
        earlier = self._before_rollback
        return announced == self.schema or (earlier is not None and announced == msgpack.decode(earlier, type=Schema))

    # -- calls of other versions ------------------------------------------------------------------

    def read_command(self, versions: Versions, tag: Tag, given: list[Any], *, exact: bool) -> msgspec.Struct | None:
        """Convert the valid arguments of an admitted command to a call of this code's method.

        Returns None if the command's object is declared as removed. Raises `IncompatibleSchema` if
        this code cannot apply the call in full.
        """
        try:
            return self._read_command(versions, tag, given, exact=exact)
        except IncompatibleSchema:
            if self.skips_unreadable_calls:
                self._has_skipped_calls = True
                return None
            raise

    def _read_command(self, versions: Versions, tag: Tag, given: list[Any], *, exact: bool) -> msgspec.Struct | None:
        reader, name = self._reader(versions, tag), name_of(tag)
        if object_of(tag) not in self.by_any_name:
            if object_of(tag) in self.schema.removed:
                return None
            raise IncompatibleSchema([remedies.missing_object(object_of(tag))])
        if reader is None:
            remedy = remedies.removed_but_logged if self.schema.removes(tag) else remedies.missing_method
            raise IncompatibleSchema([remedy(name)])
        recorded = versions.parameters.get(tag) or self.foreseen.get(tag)
        parameters = recorded or by_position(versions.admitted[name][tag], reader.method)
        if recorded is None:
            self._assumed[tag] = names_in(parameters)
        own = reader.schema.parameters
        if self._verified.get(tag) is not versions.schemas:
            if problems := list(self._misreadings(versions, tag, parameters, own)):
                raise IncompatibleSchema(problems)
            self._verified[tag] = versions.schemas
            self._int_keepers[tag] = int_keeper(own, parameters, always if versions.rules.keeps_ints else None)
        arguments = dict(zip(names_in(parameters), given, strict=True))
        call = reader.read(arguments, exact=exact, then=self._int_keepers[tag] if exact else None)
        if call is None:
            found = list(differences(parameters, own, f"{name}()"))
            reasons = [remedies.of_parameters(each) for each in found if each.is_fatal or each.kind == "narrowed"]
            reasons += [remedies.of_parameters(each) for each in found if each.kind == "widened"]
            reason = reasons[0] if reasons else "keep the old command, and give the changed one a new name"
            if recorded is None:
                reason += ". It predates the recorded parameter names; if you only moved one, restart this node"
            raise IncompatibleSchema([f"the log has a call of {name} with other parameters: {reason}"])
        return call

    def _misreadings(self, versions: Versions, tag: Tag, parameters: Shape, own: Shape) -> Iterator[str]:
        """Yield the ways in which this node would read a call with `tag` unlike the other members.

        Suppose that a command has gained a parameter `fee`, which the logged calls lack. If the
        members complete them with `fee=0` and this code with `fee=1`, the states diverge. If no
        member has announced a default yet, this notes the own one for `_learn_defaults` to check.
        """
        yield from _misread(parameters, own, name_of(tag))
        current = versions.defaults(tag)
        for path, default in added_defaults(parameters, own, f"{name_of(tag)}()").items():
            theirs = current.get(path) or self._first_defaults.get((tag, path))
            if not (theirs := _comparable(versions, default, theirs or ())):
                self._assumed_defaults[tag, path] = default
            elif default not in theirs:
                yield remedies.changed_default(path, min(theirs), default)

    def read_query(
        self, versions: Versions, generation: Generation, name: str, request: bytes
    ) -> msgspec.Struct | None:
        """Convert another version's query to a call of this code's method; None if none fits."""
        reader = generation.reader(name)
        tag, given = decode_call(request)
        if tag is None or reader is None:
            return None
        recorded = versions.parameters.get(query_key(name, len(given)))
        names = names_in(recorded) if recorded is not None else reader.method.parameters
        if len(names) != len(given):
            return None
        return reader.read(dict(zip(names, given, strict=True)), exact=is_exact(request))

    def older_call(
        self, versions: Versions, method: ObjectMethod, arguments: list[Any], meant: msgspec.Struct
    ) -> bytes | None:
        """Encode the call `meant` with an admitted signature; None if that would lose anything."""
        for tag, command in reversed(list(versions.commands())):
            if reader := self._successor(tag, method):
                old = versions.parameters.get(tag) or by_position(command, method)
                given = command.read(_downgraded(reader, arguments, old))
                if given is not None and (call := _equal_call(reader, tag, old, given, meant)):
                    return call
        return None

    def older_query(
        self, schema: Schema, method: ObjectMethod, arguments: list[Any], meant: msgspec.Struct
    ) -> bytes | None:
        """Encode the query `meant` for the code with `schema`; None if that would lose anything."""
        for old in schema.methods():
            if reader := self._successor(old.tag, method):
                given = _downgraded(reader, arguments, old.parameters)
                return _equal_call(reader, old.tag, old.parameters, given, meant)
        return None

    def _successor(self, tag: Tag, method: ObjectMethod) -> CallReader | None:
        """The reader of `method`, if that method now handles the calls with `tag`."""
        lineage = self.lineages[object_of(method.tag)]
        reader = lineage.newest.reader(tag) if object_of(tag) in lineage.names else None
        return reader if reader is not None and reader.method is method else None

    def _held(self, versions: Versions) -> Iterator[tuple[ObjectLineage, Stored, Generation | None]]:
        """Yield each object that the cluster has used, with its stored version and its class.

        The class is None if this code has none for that version.
        """
        for lineage in self.lineages.values():
            if (stored := versions.stored(lineage.names)) is not None:
                own, records = lineage.newest.schema, versions.migrated.get(stored.name, ())
                later = range(own.version + 1, stored.version + 1)
                fits = not later or can_undo(records, later, stored.state, own.state)
                yield lineage, stored, lineage.at(stored.version) if fits else None

    def command_name(self, name: str) -> str:
        """The current name of the command that is or was called `name`."""
        method = self.schema.method(f"{name}:")
        return name_of(method.tag) if method is not None else name

    def _doubtful(self, versions: Versions) -> list[Tag]:
        """The admitted commands of which this code may not be able to apply every call."""
        found = []
        for tag, command in versions.commands():
            own = self._reader(versions, tag)
            if own is None:
                found.append(tag)
            elif own.method.tag != tag:
                parameters = versions.parameters.get(tag) or self.foreseen.get(tag) or by_position(command, own.method)
                new = own.schema.parameters
                may_lose = not accepts(new, parameters) or widens(new, parameters)  # a float cannot hold every int
                if may_lose or any(self._misreadings(versions, tag, parameters, new)):
                    found.append(tag)
        return found

    def _reader(self, versions: Versions, tag: Tag) -> CallReader | None:
        """The reader of the method that applies calls with `tag`."""
        lineage = self.by_any_name.get(object_of(tag))
        return lineage.holding(versions.stored(lineage.names)).reader(tag) if lineage is not None else None

    # -- reasons not to run -----------------------------------------------------------------------

    def preview(
        self,
        versions: Versions,
        announcements: Sequence[tuple[Index, bytes]],
        commands: Callable[[Index, Index | None], Iterable[bytes]],
    ) -> None:
        """Raise `IncompatibleSchema` if this code cannot replay the log after the snapshot.

        This checks each announcement, and the logged calls of the commands that may not fit. See
        `ObjectHooks.preview` for the arguments.
        """
        history = [versions]
        for _, news in announcements:
            history.append(after := history[-1].copy())
            after.announce(msgspec.msgpack.decode(news, type=Announcement))
            if problems := self.refusals(after, history[-2]):
                raise self.refusal(problems, after)
            self.foreseen = after.parameters | self.foreseen
        announced = {tag for each in history for tag in each.offered()}
        if problems := list(self._ambiguities(history[-1], announced)):
            raise IncompatibleSchema(problems)
        indexes = [index for index, _ in announcements]
        for each, first, end in zip(history, [0, *indexes], [*indexes, None], strict=True):
            doubtful = self._doubtful(each)
            for payload in commands(first, end) if doubtful else ():
                tag, arguments = decode_call(payload)
                if tag in doubtful and (given := each.admitted[name_of(tag)][tag].read(arguments)) is not None:
                    self.read_command(each, tag, given, exact=is_exact(payload))
        self._assumed.clear()
        self._assumed_defaults.clear()

    def refusals(self, versions: Versions, before: Versions | None = None) -> list[str]:
        """Return the reasons why this code cannot hold the state that `versions` describes.

        If an announcement has just led to `versions`, then `before` is the value before it. The
        attributes and fields that the announcement adds are then checked too.
        """
        if not self.is_advertised:
            self._before_rollback = self._before_rollback or msgpack.encode(self.schema)
            undo_renames(self, versions)
        known = {*self.by_any_name, *self.schema.removed}
        found = [remedies.missing_object(name) for name in versions.recorded if name not in known]
        found += self._learn_defaults(versions)
        if versions.rules.checks_compound_defaults:
            found += self._reassigned(versions)
        for lineage, stored, generation in self._held(versions):
            if len(both := [each for each in lineage.names if each in versions.recorded]) > 1:
                found.append(f"{' and '.join(both)} are both stored, so one is not a former name of the other")
            if generation is None:
                found.append(_wrong_version(lineage, stored))
                continue
            found += _state_refusals(versions, stored, generation)
            if stored.state is not None and before is not None:
                old = before.stored(lineage.names)
                had = {current_name(generation.schema.state, each) for each in names_in((old and old.state) or [])}
                found += _initial_values(versions, stored.name, generation, had)
                if old is not None and old.state is not None and old.state != stored.state:
                    found += _changed_defaults(versions, stored.name, old.state, generation)
                    self._extended.setdefault(generation, []).append(old.state)
                if versions.rules.checks_compound_defaults and not before.rules.checks_compound_defaults:
                    for state in self._extended.get(generation, ()):
                        found += _changed_defaults(versions, stored.name, state, generation, only_compound=True)
            for each in (generation, lineage.newest):
                found += _reused_signatures(versions, each)
            found += self._wrong_assumptions(versions, lineage, generation)
        return list(dict.fromkeys(found))

    def mistakes(self, versions: Versions) -> list[str]:
        """Return the reasons why this code, although it can hold the state, would lose data."""
        return list(dict.fromkeys([*self._mistakes.of_migrations(versions), *self.revivals(versions)]))

    def revivals(self, versions: Versions) -> list[str]:
        """Return those of the `mistakes` that concern something which a release has deleted."""
        checks = self._mistakes.revivals, self._mistakes.outdated_removals
        return list(dict.fromkeys(each for check in checks for each in check(versions, self.discard)))

    def advice(self, versions: Versions) -> list[str]:
        """Return notes on what may be a mistake, but must not fail a check or a start."""
        return list(dict.fromkeys([*self._mistakes.early_reads(versions), *self.possible_revivals(versions)]))

    def possible_revivals(self, versions: Versions) -> list[str]:
        """Return the notes that stand in for `revivals` before cluster version 16."""
        return list(dict.fromkeys(self._mistakes.possible_revivals(versions, self.discard)))

    def add_history(self, news: Announcement, versions: Versions) -> None:
        """Let `news` state the removals and migrations of this code, unless it is refused."""
        if not self.mistakes(versions):
            news.removals = self._mistakes.removals(versions, self.discard)
            news.migrations = self._mistakes.to_announce(versions)

    def skipped_migrations(self, versions: Versions, lineage: ObjectLineage) -> list[str]:
        """Return a message for each past migration that this code expects to run once more."""
        stored, own = versions.stored(lineage.names), lineage.newest
        if stored is None or stored.version != own.schema.version:
            return []
        return [
            remedies.skipped_migration(stored.name + path, version, stored.version)
            for version, path in skipped(versions.migrated.get(stored.name, ()), stored.state, own.schema.state)
            if version in own.migrations
        ]

    def refusal(self, problems: list[str], versions: Versions) -> IncompatibleSchema:
        """Return the error for `problems`, with all else that a rollback would have to confirm."""
        problems = [*problems, *self.missing_members(versions)]
        if remedies.are_discardable(problems):
            problems = list(dict.fromkeys([*problems, *self.revivals(versions)]))
        error = IncompatibleSchema(remedies.with_setting(problems, self.discard))
        error.problems = IncompatibleSchema(problems).problems  # the setting is no further problem
        return error

    def missing_members(self, versions: Versions) -> list[str]:
        """Return a message for each enum or `Literal` that lacks a value of the recorded one."""
        return [each for _, stored, it in self._held(versions) if it for each in _missing_members(stored, it)]

    def _reassigned(self, versions: Versions) -> Iterator[str]:
        """Yield a message for each enum that gives a deleted member's value to another member.

        A stored or logged value would then be read as the wrong member. This covers the enums in
        the state and in the parameters of admitted commands.
        """
        for lineage, stored, generation in self._held(versions):
            if generation is None:
                continue
            changes = _state_changes(stored, generation)
            for tag, _ in versions.commands():
                if object_of(tag) in lineage.names and tag in versions.parameters and (it := generation.reader(tag)):
                    changes += differences(versions.parameters[tag], it.schema.parameters, f"{name_of(tag)}()")
            yield from (remedies.reassigned(each) for each in changes if each.kind == "reassigned")

    def _learn_defaults(self, versions: Versions) -> Iterator[str]:
        """Note the members' defaults, and report those for which this node has applied another."""
        for tag, _ in versions.commands():
            for path, theirs in versions.defaults(tag).items():
                self._first_defaults.setdefault((tag, path), theirs)
                own = self._assumed_defaults.get((tag, path))
                if own is not None and _comparable(versions, own, theirs):
                    del self._assumed_defaults[tag, path]
                    if own not in theirs:
                        yield remedies.changed_default(path, min(theirs), own)

    def _wrong_assumptions(self, versions: Versions, lineage: ObjectLineage, generation: Generation) -> Iterator[str]:
        for tag, assumed in self._assumed.items():
            if object_of(tag) in lineage.names and tag in versions.parameters and (it := generation.reader(tag)):
                own = it.schema.parameters
                if [current_name(own, name) for name in names_in(versions.parameters[tag])] != assumed:
                    yield (
                        f"calls of {name_of(tag)} were replayed by position before the log named their parameters,"
                        " which have moved since. Restart this node if it has no snapshot yet; otherwise run `replog"
                        " snapshot take` on the others and readmit it with an empty directory"
                    )

    def _ambiguities(self, versions: Versions, announced: Container[Tag]) -> Iterator[str]:
        """Yield a message for each command whose logged arguments could be misassigned.

        Suppose that `put(a: int)` becomes `put(b: int = 0, a: int = 0)`, and the cluster has not
        recorded the parameter names. A logged `put(5)` then fits both `a` and `b`. If the new
        signature is among the `announced`, the cluster already matches the arguments by position.
        """
        for tag, old in versions.commands():
            own = self._reader(versions, tag)
            if own is None or own.method.tag in announced or tag in versions.parameters:
                continue
            if _alignments(old, own.method.command) > 1:
                yield (
                    f"{name_of(tag)} has a new parameter, and the names of the old ones are not recorded, so logged"
                    " arguments could be misassigned. Make the new parameter keyword-only, or first run the previous"
                    " version of the application until the cluster version is 4"
                )

    # -- before a deployment ----------------------------------------------------------------------

    def findings(self, versions: Versions, trial: Trial | None = None) -> list[UpgradeFinding]:
        """Return everything that would go wrong if this code joined the cluster of `versions`.

        A change that can stop a node or change its data is an error, unless `trial` rules that out.
        """
        is_untried = trial is None
        found = [UpgradeFinding(each) for each in (*self.refusals(versions), *self._reassigned(versions))]
        if any(generation is None for _, _, generation in self._held(versions)):
            return list(dict.fromkeys(found))
        found += map(UpgradeFinding, self.mistakes(versions))
        found += map(UpgradeFinding, self._ambiguities(versions, versions.offered()))
        for lineage, stored, generation in self._held(versions):
            found += map(UpgradeFinding, self.skipped_migrations(versions, lineage))
            if generation is not None and stored.state is not None:
                for each in _state_changes(stored, generation):
                    if each.kind == "narrowed" and self._has_skipped_calls:
                        found.append(UpgradeFinding(remedies.unseen_values(each)))
                    elif each.kind == "narrowed":
                        found.append(
                            UpgradeFinding(f"{each.path} changed {each.detail}; stored values must fit", is_untried)
                        )
                    elif each.kind == "widened" and is_untried and not versions.rules.keeps_ints:
                        found.append(UpgradeFinding(remedies.rounded(each.path)))
                for message in _initial_values(versions, stored.name, generation, set()):
                    found.append(UpgradeFinding(message, trial is None or not trial.has_snapshot))
                for message in _defaults_in_use(versions, stored.name, generation):
                    found.append(UpgradeFinding(message, trial is None or trial.has_replayed))
        signatures: dict[str, tuple[Shape | Command, Shape | None]] = {
            tag: (versions.parameters.get(tag, command), None) for tag, command in versions.commands()
        }
        for schema in versions.schemas.values():
            for method in schema.methods():
                is_query = ":" not in method.tag
                if versions.stored([object_of(method.tag)]) if is_query else versions.admits(method.tag):
                    signatures[method.tag] = (method.parameters, method.result)
        for tag, (parameters, result) in signatures.items():
            of_method = self._method_findings(
                versions, tag, parameters, result, may_be_logged=is_untried and ":" in tag
            )
            if self.is_checked_as_rollback and object_of(tag) in self.by_any_name:
                undone = UpgradeFinding(remedies.undone_method(name_of(tag)), is_error=False)
                of_method = (undone if each.is_error else each for each in of_method)
            found += of_method
        return list(dict.fromkeys(found))

    def _method_findings(
        self, versions: Versions, tag: Tag, parameters: Shape | Command, result: Shape | None, *, may_be_logged: bool
    ) -> Iterator[UpgradeFinding]:
        lineage, name = self.by_any_name.get(object_of(tag)), name_of(tag)
        if lineage is None:
            if object_of(tag) not in self.schema.removed:
                yield UpgradeFinding(remedies.missing_object(object_of(tag)))
            return
        generation = lineage.holding(versions.stored(lineage.names))
        reader = generation.reader(tag)
        if reader is None:
            if not self.schema.removes(tag):
                yield UpgradeFinding(remedies.missing_method(name))
            elif ":" in tag:
                yield UpgradeFinding(
                    f"{name} is removed; every node needs a snapshot from after its last call", may_be_logged
                )
            return
        method, own = reader.method, reader.schema
        old = by_position(parameters, method) if isinstance(parameters, Command) else parameters
        for each in differences(old, own.parameters, f"{name}()"):
            if each.is_fatal or each.kind == "narrowed":
                yield UpgradeFinding(remedies.of_parameters(each), each.is_fatal or may_be_logged)
        theirs = versions.defaults(tag)
        for path, default in added_defaults(old, own.parameters, f"{name}()").items():
            if default not in theirs.get(path, [default]):
                message = f"the default of {path} changed; callers and logged calls that lack it are refused"
                yield UpgradeFinding(message, may_be_logged)
        mapped, names = [current_name(own.parameters, each) for each in names_in(old)], names_in(own.parameters)
        if ":" not in tag and method.tag == tag and mapped != names and sorted(mapped) == sorted(names):
            yield UpgradeFinding(f"the parameters of the query {name} changed their order; give it a new name")
        successor = self.schema.method(tag)
        if successor is None or not accepts(successor.parameters, old):
            if generation is not lineage.newest:
                yield UpgradeFinding(f"after the migration, callers of the old {name} are refused", False)
        elif result is not None:
            changes = differences(bare(successor.result), bare(result), "")
            if any(each.kind not in ("missing", "widened") for each in changes):
                yield UpgradeFinding(
                    f"the result of {name} changed; callers that run the old code may misread it", False
                )


def decode_call(payload: bytes, *, knows_exact: bool = True) -> tuple[Tag | None, list[Any]]:
    """The tag and the arguments of a call of any version. The tag is None if it is not a call.

    Without `knows_exact`, an exact call keeps the suffix of its tag, as before cluster version 4.
    """
    try:
        if knows_exact and is_exact(payload):
            tag, *arguments = tags.parse(payload)
            return tag.removesuffix(EXACT), arguments
        tag, *arguments = msgspec.msgpack.decode(payload, type=list[Any])
    except (msgspec.DecodeError, ValueError, RecursionError):
        return None, []
    return (tag, arguments) if type(tag) is str else (None, [])


def _downgraded(reader: CallReader, arguments: list[Any], old: Shape) -> list[Any]:
    """Convert a call's `arguments` to the older parameters `old`, and drop any that those lack."""
    named = Raw(tags.write(dict(zip(reader.method.parameters, arguments, strict=True))))
    values = tags.parse(downgrader(reader.schema.parameters, old)(named))
    return [values[name] for name in names_in(old) if name in values]


def _equal_call(reader: CallReader, tag: Tag, old: Shape, given: list[Any], meant: msgspec.Struct) -> bytes | None:
    """Encode a call of `tag` with the arguments `given`, if this code would read it as `meant`."""
    names, exact = names_in(old), type(meant) is reader.method.exact_arguments
    # Compare calls, not bytes: msgspec omits a default that was not passed.
    if len(names) != len(given) or reader.read(dict(zip(names, given, strict=True)), exact=exact) != meant:
        return None
    return tags.write([tag + EXACT * exact, *given])


def _state_changes(stored: Stored, generation: Generation) -> list[Difference]:
    return list(differences(stored.state, generation.schema.state, stored.name)) if stored.state is not None else []


def _state_refusals(versions: Versions, stored: Stored, generation: Generation) -> Iterator[str]:
    records, own = versions.migrated.get(stored.name, ()), generation.schema
    for each in _state_changes(stored, generation):
        path = each.path.removeprefix(stored.name)
        if each.kind == "missing" and path in irreplaceable(records, stored.state, own.state):
            yield remedies.moved_by_migration(each.path, stored.version)
        elif each.is_fatal:
            yield remedies.of_state(each, own.version)


def _missing_members(stored: Stored, generation: Generation) -> Iterator[str]:
    narrowed = {each.path for each in _state_changes(stored, generation) if each.kind == "narrowed"}
    for path, shape in places(generation.schema.state, stored.name, with_former=True):
        if shape[0] == "Literal" and path in narrowed:
            yield remedies.missing_member(path, next(iter(generation.choices(shape)), ""))


def by_position(old: Command, method: ObjectMethod) -> Shape:
    """The parameters of a command without recorded names, assuming that none has moved."""
    return old.with_names(method.parameters[: len(method.command.positional)])


def _alignments(old: Command, new: Command) -> int:
    """Count the ways in which inserting optional parameters can turn `old` into `new`.

    The count stops at two, which is enough to show an ambiguity.
    """
    found = 0
    for kept in combinations(range(len(new.positional)), len(old.positional)):
        is_rest_optional = all(at in kept or at in new.optional for at in range(len(new.positional)))
        found += is_rest_optional and all(
            extends(new.positional[at], each) for at, each in zip(kept, old.positional, strict=True)
        )
        if found > 1:
            break
    return found


def _wrong_version(lineage: ObjectLineage, stored: Stored) -> str:
    version = stored.version
    name, oldest, newest = lineage.names[0], lineage.generations[-1].base, lineage.newest.schema.version
    if version < oldest:
        return (
            f"{name} is stored at version {version}, and the code lacks the migration to version {oldest}; keep it"
            " until the migration has run and this node has taken a snapshot since. To take one, stop the node"
            " cleanly or run `replog snapshot take`, while it has the code with the migration"
        )
    fits = not any(each.is_fatal for each in _state_changes(stored, lineage.newest))
    return remedies.migrated_further(name, version, newest, has_same_state=fits)


def _initial_values(versions: Versions, name: str, generation: Generation, skipped: set[str]) -> Iterator[str]:
    """Yield a message for each attribute whose initial value differs from the recorded one.

    A node that replays the log from its start begins with the values of its own `__init__`. If a
    counter started at 0 on the other nodes and starts at 100 here, the states diverge. The
    attributes in `skipped` are not checked.
    """
    record, own, shapes = versions.recorded[name], generation.schema, generation.shapes
    for attribute, shape in field_shapes(record.state).items():
        now = current_name(own.state, attribute)
        if (
            now in skipped
            or now not in generation.initial
            or any(it.is_fatal for it in differences(shape, shapes[now], ""))
        ):
            continue
        if generation.initial[now].differs(record.initial.get(attribute, b""), shape, shapes[now]):
            yield (
                f"the initial value of {name}.{attribute} changed, so a node that replays the log from its start would"
                " diverge. Restore it and set the new value in a migration, or first run `replog snapshot take` on"
                " each node"
            )


def _comparable(versions: Versions, own: str, theirs: Iterable[str]) -> set[str]:
    """Return the members' defaults in `theirs` that must equal this node's default, `own`.

    Without `checks_compound_defaults`, a log may show a single value becoming a compound one, so
    that difference is tolerated.
    """
    is_exempt = not versions.rules.checks_compound_defaults and is_compound(own)
    return {each for each in theirs if is_compound(each) or not is_exempt}


def _changed_defaults(
    versions: Versions, name: str, old: Shape, generation: Generation, *, only_compound: bool = False
) -> Iterator[str]:
    """Yield a message for each field added since `old` whose default differs from the members'.

    Each node completes the stored values with its own default, so the defaults must be equal.
    """
    members = [
        added_defaults(old, each.objects[name].state, name)
        for each in versions.schemas.values()
        if name in each.objects
    ]
    for path, default in added_defaults(old, generation.schema.state, name).items():
        theirs = _comparable(versions, default, (each[path] for each in members if path in each))
        if theirs and default not in theirs and (is_compound(default) or not only_compound):
            yield remedies.changed_default(path, min(theirs), default)


def _defaults_in_use(versions: Versions, name: str, generation: Generation) -> Iterator[str]:
    """Yield a message for each field of the state whose default differs from a member's.

    The schema does not show whether a command relies on the default, so every change is reported.
    """
    for schema in versions.schemas.values():
        theirs = schema.objects.get(name)
        for each in differences(theirs.state, generation.schema.state, name) if theirs is not None else ():
            if each.kind == "default":
                yield (
                    f"the default of {each.path} changed {each.detail}; no existing command may rely on it, and every"
                    " node needs a snapshot from after the last call"
                )


def _misread(old: Shape, own: Shape, name: str) -> Iterator[str]:
    """Yield a message for each parameter whose logged values would decode to other values."""
    return (remedies.of_parameters(each) for each in differences(old, own, f"{name}()") if each.kind == "misread")


def _reused_signatures(versions: Versions, generation: Generation) -> Iterator[str]:
    """Yield a message for each command that has kept its tag, but changed its parameters' meaning.

    A tag covers the types of positional parameters, but not their names. If `move(source: str,
    target: str)` becomes `move(target: str, source: str)`, old and new calls look alike, and a
    replay would swap the arguments.
    """
    for own in generation.schema.methods.values():
        old = versions.parameters.get(own.tag) if versions.admits(own.tag) else None
        if old is not None:
            yield from _misread(old, own.parameters, name_of(own.tag))
        if old is None or [current_name(own.parameters, name) for name in names_in(old)] == names_in(own.parameters):
            continue
        name = name_of(own.tag)
        missing = [each.path for each in differences(old, own.parameters, f"{name}()") if each.kind == "missing"]
        yield from map(remedies.missing, missing)
        if not missing:
            yield (
                f"{name} has the same parameter types as before, but ({', '.join(names_in(old))}) became"
                f" ({', '.join(names_in(own.parameters))}), so old and new calls cannot be told apart. Give the command"
                f" a new name, with @replog.renamed_from({split(name)[1]!r})"
            )
