"""The state machine that hosts replicated objects.

Its state consists of all objects and the admitted commands (`replog.objects.evolution.versions`).

`replog.objects.execution` runs the methods of the objects. `replog.objects.evolution` decides how
their schema changes.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from threading import get_ident
from typing import Any, BinaryIO, Final

import msgspec

from replog.cluster_version import VERSION_2
from replog.errors import IncompatibleSchema, QueryFailed, ReplogError, UnknownCall
from replog.objects.calls import ObjectMethod, UnfitResult, encode, tag_of
from replog.objects.constructors import check_constructor
from replog.objects.digest import Digests
from replog.objects.evolution.announcements import Announcements, advertisement
from replog.objects.evolution.compatibility import Code, decode_call
from replog.objects.evolution.lineage import ObjectLineage
from replog.objects.evolution.rolling_back import declare_discarded
from replog.objects.evolution.suspension import Suspension, versions_after
from replog.objects.evolution.switches import Rehearsal, SchemaSwitches, has_pending_start
from replog.objects.evolution.versions import (
    VERSIONS_QUERY,
    Announcement,
    SchemaSwitch,
    Versions,
    object_of,
    targets_of,
)
from replog.objects.exceptions import with_details
from replog.objects.execution.commands import Commands
from replog.objects.execution.effects import Effects
from replog.objects.execution.foreign_commands import ForeignCommands
from replog.objects.execution.methods import MethodTable
from replog.objects.execution.queries import described_versions, foreign_query, with_all_fields
from replog.objects.execution.timers import Timers
from replog.objects.global_aliases import check_global_aliases
from replog.objects.host import ObjectHost
from replog.objects.hosted import Hosted
from replog.objects.moments import LoggedClock, current
from replog.objects.object_list import Objects as Objects
from replog.objects.object_list import named_objects
from replog.objects.position import Position
from replog.objects.recipes.barriers import BARRIERS_NAME, Barriers
from replog.objects.recipes.locks import LOCKS_NAME, Locks
from replog.objects.recipes.queue import Queue
from replog.objects.references import link
from replog.objects.rules import rules_of
from replog.objects.snapshot import (
    Writer,
    changed_by_loading,
    check_format,
    decode_snapshot,
    discarded,
    prepare_restore,
)
from replog.objects.watch_protocol import MARKER, decode_watch, digest_of
from replog.objects.whole_digest import whole_digest
from replog.service import Service, ServiceContext
from replog.statemachine import CommandError, SnapshotWriter, beyond_loss
from replog.statemachine.digests import Digest
from replog.statemachine.hooks import BuiltInStateMachine
from replog.statemachine.kinds import MachineKind, Traits, describe_objects
from replog.statemachine.object_hooks import ObjectHooks
from replog.text.loggers import named_logger
from replog.types import Entry, Index, NodeId, Term, Time

logger = named_logger("replog")

_BUILT_IN: Final = (LOCKS_NAME, BARRIERS_NAME)
_CLOCK_WITHOUT_CLUSTER: Final = LoggedClock(1_735_689_600_000, b"")
_as_tuple: Final = msgspec.structs.astuple


class ObjectMachine(BuiltInStateMachine, ObjectHooks):
    """Owns the objects and their recorded versions, and passes each call of the node to a part."""

    _replog_traits = Traits(kind=MachineKind.OBJECTS, compares_results=False, decodes_snapshots=True)

    def __init__(self, objects: Objects, *, announced: bool = False) -> None:
        """`objects` is one object, a list, or a mapping by name. Names default to the class name.

        `announced` admits all commands immediately, for use without a cluster.

        Raises `WrongClass`, naming what cannot be encoded.
        """
        self.thread = 0
        """The ID of the thread that is applying commands; 0 for none."""
        self.changed: Callable[[], None] | None = None
        """Called after commands were applied, or time has passed."""
        self.announced: Callable[[], None] | None = None
        """Called after an announcement has been applied."""
        self._replog_on_reset: Callable[[str], None] | None = None
        """Called with the path of each added attribute whose value a new schema resets."""
        self.cluster_version = VERSION_2
        self._replog_rules = rules_of(VERSION_2)
        """The rules of `cluster_version`."""
        self.__is_new = True
        """No entry or snapshot has shown yet which rules the log begins with."""
        self.versions = Versions()
        removed: list[str] = []
        everything = {**dict(named_objects(objects, removed)), LOCKS_NAME: Locks(), BARRIERS_NAME: Barriers()}
        for name, instance in everything.items():
            check_constructor(name, instance)
        link(everything.values())
        self.__position = Position(self.__target_of, lambda *step: self.__host.old_rules.note_moment(*step))
        self.__effects = Effects(self.__position)
        self.__host: ObjectHost = ObjectHost(self, self.__effects)
        host = self.__host
        self.code = Code([ObjectLineage(name, instance, host) for name, instance in everything.items()], removed)
        self.own_objects = [instance for name, instance in everything.items() if name not in _BUILT_IN]
        """The application's objects, without the built-in ones."""
        self.hosted: dict[str, Hosted] = {}
        """The objects that hold the state. Before a migration, one may be of a previous class."""
        host.old_rules.set_shadowed(self.__all_hosted())
        self._host_active()
        check_global_aliases([each.newest.hosted for each in self.code.lineages.values()])
        self.__newest_methods = self.__methods
        methods = (method for _, method in self.__methods.by_call.values())
        self.commands = {method.tag: method.command for method in methods if method.kind == "command"}
        """The commands of this application version, by tag."""
        self._announcements = Announcements(self.code)
        self.__switches = SchemaSwitches(self.code)
        self.__rehearsed: tuple[SchemaSwitch, Index, int] | None = None
        self.__rehearsal = Rehearsal({}, {})
        self.__foreign = ForeignCommands(self.code, self.__position)
        self.__commands = Commands(self, host, self.__methods, self.__foreign)
        self.__timers = Timers(self.code, host, self.__position)
        self.__suspension = Suspension(self.code)
        self.__digests = Digests(self.code)
        self._admit()
        if announced:
            self.__position.clock = _CLOCK_WITHOUT_CLUSTER
            self._announce(Announcement([""], {"": self.commands}, targets=targets_of([self.code.schema])), 0)

    def node_services(self, context: ServiceContext) -> Sequence[Service]:
        """Create the service that has the objects' HTTP routes and waiting queries."""
        from replog.objects.service import ObjectService  # only a node needs it

        self._replog_protect()
        return [ObjectService(context, self)]

    def _replog_protect(self) -> None:
        """Run the program's reads as transactions until the first entry or snapshot arrives."""
        if self.__is_new:
            self.__select_executor(runs_transactions=True)
            self.__host.transactions.leave_originals(self.__all_hosted())

    def __follow_rules(self) -> None:
        """Call this before an entry or a snapshot changes the objects."""
        self.__is_new = False
        self.__select_executor(runs_transactions=self._replog_rules.runs_transactions)

    def __select_executor(self, *, runs_transactions: bool) -> None:
        if self.__host.select_executor(self.__all_hosted(), runs_transactions=runs_transactions):
            self._replog_route()

    def _host_active(self) -> None:
        """Direct calls to the classes that hold the state now."""
        hosted = {name: each.active.hosted for name, each in self.code.lineages.items()}
        if hosted == self.hosted:
            return
        self.hosted = hosted
        self.own_hosted = [each for name, each in hosted.items() if name not in _BUILT_IN]
        self._replog_route()
        self.__methods = MethodTable(hosted.values(), lambda: self.cluster_version)

    def __all_hosted(self) -> list[Hosted]:
        return [each.hosted for lineage in self.code.lineages.values() for each in lineage.generations]

    def _replog_route(self) -> None:
        self.__host.set_objects(self.code.lineages[each.name] for each in self.own_hosted)

    # -- commands ---------------------------------------------------------------------------------

    def apply(self, entry: Entry) -> bytes:
        (result,) = self.apply_batch(entry.index, entry.term, entry.time, [entry.payload])
        if isinstance(result, CommandError):
            raise result.cause or UnknownCall(result.message)
        return result

    def apply_batch(
        self,
        first_index: Index,
        term: Term,  # noqa: ARG002
        time: Time,
        payloads: Sequence[bytes],
    ) -> list[bytes | CommandError]:
        """Raises only `ApplicationOutdated` and `LocalFailure`; other errors become results."""
        if self.__is_new:
            self.__follow_rules()
        results: list[bytes | CommandError] = []
        self.__position.begin_batch(first_index, time, payloads, results)
        outer, current.source = current.source, self.__position.draws
        try:
            with self.__applying():
                self.__commands.apply(payloads, results)
        except IncompatibleSchema:
            self._replog_results_before_refusal = results
            raise
        finally:
            current.source = outer
        if self.changed is not None:
            self.changed()
        return results

    @contextmanager
    def __applying(self) -> Iterator[None]:
        executor, self.thread = self.__host.executor, get_ident()
        executor.begin()
        try:
            yield
        finally:
            self.thread = 0
            executor.end()
            if executor is not self.__host.transactions:  # only a transaction knows what it has changed
                self.__mark_changed()

    def __target_of(self, payload: bytes) -> Hosted | None:
        lineage = self.code.by_any_name.get(object_of(tag_of(payload) or ""))
        return lineage.active.hosted if lineage is not None else None

    def frees_space(self, command: bytes) -> bool:
        """See `StateMachine.frees_space`."""
        try:
            return self.__newest_methods.by_call[type(self.__newest_methods.decode_command(command))][1].frees_space
        except msgspec.DecodeError:
            return False

    def in_older_words(self, payload: bytes) -> bytes | None:
        """Re-encode a call for nodes that run an older application version.

        Returns None if no older signature can express it without loss.
        """
        try:
            meant = self.__newest_methods.decode_command(payload)
        except msgspec.DecodeError:
            return None  # the caller's class differs from this node's
        _, arguments = decode_call(payload)
        return self.code.older_call(self.versions, self.__newest_methods.by_call[type(meant)][1], arguments, meant)

    def _replog_query_for(self, node: NodeId, request: bytes) -> bytes:
        if request[:1] == MARKER:
            watch = decode_watch(request)
            return watch._replace(query=self._replog_query_for(node, watch.query)).encode()
        if (schema := self.versions.schemas.get(node)) is None:
            return request
        try:
            meant = self.__newest_methods.decode_query(request)
        except (msgspec.DecodeError, RecursionError):
            return request  # the caller's class differs from this node's
        method = self.__newest_methods.by_call[type(meant)][1]
        if method.takes_records and method.encode_call(meant) != request:
            return request  # the decoder has skipped fields that only the caller's class has
        return self.code.older_query(schema, method, decode_call(request)[1], meant) or request

    # -- versions ---------------------------------------------------------------------------------

    @property
    def description(self) -> str:
        classes = {name: type(each.newest.hosted.instance) for name, each in self.code.lineages.items()}
        return describe_objects({name: cls.__name__ for name, cls in classes.items() if name not in _BUILT_IN})

    def _replog_hosted_classes(self) -> Iterator[tuple[str, type]]:
        for name, lineage in self.code.lineages.items():
            for age, generation in enumerate(lineage.generations):
                for cls in (type(generation.hosted.instance), *generation.hosted.state.type_arguments):
                    yield f"{name}.{age}", cls

    def set_cluster_version(self, version: int) -> None:
        before, rules = self._replog_rules, rules_of(version)
        if rules.tags_values and not before.tags_values and self.versions.admitted:
            for each in self.hosted.values():
                each.normalize_numbers()
        self.cluster_version, self._replog_rules = version, rules
        self.__follow_rules()
        if rules.runs_transactions and not before.runs_transactions:
            self.__host.old_rules.checked = {}
            self.__host.transactions.end_aliases(self.__all_hosted())
        if rules.separates_shared_values and not (before.separates_shared_values or rules.runs_transactions):
            self.__host.old_rules.begin_separating_values()
        # No release that lacked `routes_calls` had references.
        has_references = any(each._replog_references for each in self.own_objects)
        self.__host.router.is_enabled = has_references or rules.routes_calls
        for each in self.__all_hosted():
            each.state.set_cluster_version(version)
        self._admit()

    def _replog_discard(self, paths: Sequence[str]) -> None:
        """Apply `NodeConfig.discard`, before the state is loaded."""
        self.code.discard = {path.strip(): member.strip() for path, _, member in (it.partition("=") for it in paths)}
        declare_discarded(self.code)

    def _replog_is_discarding(self) -> bool:
        return bool(self.code.discard) and not self.code.discard.keys().isdisjoint(discarded(self.code, self.versions))

    def known_commands(self) -> bytes:
        self.code.is_advertised = True
        return advertisement(self.commands, self.code.schema)

    def is_announced(self, node: NodeId) -> bool:
        """Whether the cluster knows that `node` runs this version of the application."""
        if self._replog_rules.records_schemas:
            return self.versions.schemas.get(node) == self.code.schema
        return self.commands.items() <= self.versions.announced.get(node, {}).items()

    def announcement(
        self,
        members: Sequence[NodeId],
        known: Mapping[NodeId, bytes],
        cluster_version: int = VERSION_2,
        *,
        follows_code: bool = False,
    ) -> bytes | None:
        version = max(cluster_version, self.cluster_version)
        news = self._announcements.next(self.versions, members, known, version, follows_code=follows_code)
        return encode(news) if news is not None else None

    def _replog_is_switch_due(self) -> bool:
        return self.__switches.due(self.versions) is not None

    def _replog_is_unmigrated(self) -> bool:
        lineages = self.code.lineages.values()
        if any(has_pending_start(self.versions, each) for each in lineages) or self.code.mistakes(self.versions):
            return True
        held = ((self.versions.stored(each.names), each.active) for each in lineages)
        return any(stored is not None and stored.version < active.schema.version for stored, active in held)

    def _replog_schema_switch(self, node: NodeId, members: Sequence[NodeId], last_command: Index) -> bytes:
        switch = self.__switches.due(self.versions) or SchemaSwitch()
        conditions = switch, last_command, self.cluster_version
        if self.__rehearsed != conditions:  # a slow rehearsal may have cost the leadership
            self.__rehearsal = self.__switches.rehearse(self.versions, switch, self.cluster_version)
            self.__rehearsed = conditions
        news = Announcement(list(members), {node: self.commands}, {node: self.code.schema}, switch=switch)
        if self._replog_rules.records_added_objects:
            news.cluster_version = self.cluster_version
            news.switch = msgspec.structs.replace(switch, migrated=self.__rehearsal.migrated)
        if self._replog_rules.records_removals:
            news.starts = self.__rehearsal.starts
            self.code.add_history(news, self.versions)
        return encode(news)

    def _replog_failed_migrations(self) -> Sequence[str]:
        return self._announcements.failures

    def announce(self, news: bytes, time: Time = 0) -> bool:
        """Raises `IncompatibleSchema` if this code cannot hold the state from here on."""
        announcement = msgspec.msgpack.decode(news, type=Announcement)
        self._announce(announcement, time)
        return announcement.switch is not None and bool(announcement.switch.states)

    def _announce(self, news: Announcement, time: Time) -> None:
        self.__follow_rules()
        before, after = self.versions, self.versions.copy()
        after.announce(news)
        if problems := self.code.refusals(after, before):
            raise IncompatibleSchema(problems)
        # Unlike a command, the default of a new field cannot be refused for want of a clock.
        clock = self.__position.clock or LoggedClock(0, b"")
        self.thread = get_ident()
        try:
            prepared = []
            for each in self.code.lineages.values():
                old, new = before.stored(each.names), after.stored(each.names)
                moment = clock.moment(time, f"migration {new.version} {new.name}" if new else "")
                start = news.starts.get(new.name) if new else None
                prepared.append((each, old, new, each.prepare(old, new, moment, before, start)))
            for each, old, _, install in prepared:
                if self._replog_on_reset is not None and install is not None and old and old.state is not None:
                    for name in each.active.written_additions(old.state):
                        self._replog_on_reset(f"{each.names[0]}.{name}")
            self.versions = after  # nothing has changed until here, and nothing fails from here on
            for each, old, new, install in prepared:
                if install is not None:
                    install()
                if after.rules.keeps_ints and (old != new or not before.rules.keeps_ints):
                    each.restore_ints(new)
            self._admit()
        finally:
            self.thread = 0
        with self.__applying():
            for each, _, _, install in prepared:
                if install is not None and time and each.active.hosted.advances:
                    with suppress(Exception):  # it is rolled back, and the next `advance` reports it
                        self.__timers.advance_one(each.active.hosted, time, "first advance")
        if self.announced is not None:
            self.announced()
        if self.changed is not None:
            self.changed()

    def preview(
        self, announcements: Sequence[tuple[Index, bytes]], commands: Callable[[Index, Index | None], Iterable[bytes]]
    ) -> None:
        self.code.preview(self.versions, announcements, commands)
        if problems := self.code.mistakes(last := versions_after(self.versions, announcements)):
            raise self.code.refusal(problems, last)
        for note in self.code.possible_revivals(last):
            logger.warning("%s", note)

    def _replog_has_timers(self) -> bool:
        own = (lineage for name, lineage in self.code.lineages.items() if name not in _BUILT_IN)
        return any(each.hosted.advances for lineage in own for each in lineage.generations)

    def _replog_has_skipped(self) -> bool:
        return self.__foreign.take_skipped()

    def __mark_changed(self) -> None:
        for each in self.hosted.values():
            each.changes += 1

    def _admit(self) -> None:
        """A snapshot or an announcement may have replaced the states, or the objects themselves."""
        self.__mark_changed()
        self.__stamp_salt = os.urandom(8)
        self._host_active()
        self.__effects.review(self.code.lineages.values(), self.versions)
        self.__commands.admit(self.__methods)
        self.__timers.select(self.hosted.values(), self.versions, self.cluster_version)

    def _replog_code_changed(self) -> None:
        """The refused commands may have been fixed, so their checks begin again."""
        self.__effects.window = None
        self.__switches.retry_failed()
        self.__host.old_rules.restart_checks()

    # -- effects ----------------------------------------------------------------------------------

    def _replog_begin_window(self) -> None:
        self.__effects.begin_window()

    def _replog_window_effects(self) -> Mapping[str, int]:
        return self.__effects.window or {}

    def _replog_before_advance(self, index: Index) -> None:
        self.__effects.timer_index = index

    def _replog_indirect_changes(self, since: Index, upto: Index) -> Iterable[tuple[Index, str, str]]:
        return self.__effects.indirect_changes(since, upto)

    def _replog_forget_changes(self, upto: Index) -> None:
        self.__effects.forget_upto(upto)

    # -- time -------------------------------------------------------------------------------------

    def advance(self, time: Time) -> None:
        """Advance all objects. If one raises, it is rolled back and the others still advance.

        The exception is re-raised at the end.
        """
        is_protected = self.__is_new and self.__host.executor is self.__host.transactions
        if is_protected and self._replog_has_timers():
            self.__select_executor(runs_transactions=False)
        with self.__applying():
            failure = self.__timers.advance(time)
        if is_protected:
            self.__select_executor(runs_transactions=True)
        self.__effects.timer_index = 0
        if self.changed is not None:
            self.changed()
        if failure is not None:
            raise failure

    def _replog_needs_clock(self) -> bool:
        return bool(self.own_objects)

    def _replog_set_clock(self, offset_ms: int, seed: bytes, time: Time) -> None:
        last = self.__position.clock
        self.__position.clock = (
            LoggedClock(offset_ms, seed) if last is None else last.followed_by(offset_ms, seed, time)
        )

    def after_recovery(self, floor: int) -> None:
        """Skip the fencing tokens and job numbers of lost entries, and void all holds."""

        def recover(instance: Locks | Queue[Any]) -> None:
            if isinstance(instance, Locks):
                instance.last_token = beyond_loss(instance.last_token, floor)
            else:
                instance.last_number = beyond_loss(instance.last_number, floor)
            if self._replog_rules.voids_holds_after_recovery:
                instance._replog_void_holds()

        self.__follow_rules()
        with self.__applying():
            for each in self.hosted.values():
                if isinstance(each.instance, Locks | Queue):
                    self.__host.executor.change(each, recover)

    def wakes_at(self) -> Time | None:
        return self.__timers.wakes_at()

    # -- queries ----------------------------------------------------------------------------------

    def query(self, request: bytes) -> bytes:
        if request == VERSIONS_QUERY:
            return encode(described_versions(self.code, self.versions, self.commands))
        if request[:1] == MARKER:
            watch = decode_watch(request)
            result, sources = self._replog_query_with_sources(watch.query)
            return watch.response(self._replog_stamp_of(sources), result)
        return self.__answer(self._query_call(request))

    def _replog_query_with_sources(self, request: bytes) -> tuple[bytes, Collection[Hosted]]:
        """Return the result of a query, and the objects on which it depends."""
        call, transactions = self._query_call(request), self.__host.transactions
        if self.__host.executor is not transactions:
            return self.__answer(call), list(self.hosted.values())
        result, sources = transactions.with_sources(partial(self.__answer, call))
        return result, dict.fromkeys([self.__methods.by_call[type(call)][0], *sources])

    def _replog_stamp_of(self, sources: Collection[Hosted]) -> bytes:
        """See `replog.objects.watch_protocol`."""
        return digest_of(self.__stamp_salt + encode([(each.name, each.changes) for each in sources]))

    def __answer(self, call: msgspec.Struct) -> bytes:
        hosted, method = self.__methods.by_call[type(call)]
        try:
            return hosted.query(method, _as_tuple(call), method.result_encoder(type(call), self.cluster_version))
        except Exception as error:  # noqa: BLE001 - it is raised again, in the form that the caller reads
            raised, is_exact = error, type(call) is method.exact_arguments
            if isinstance(error, UnfitResult):
                may_be_mistyped = is_exact and self._replog_rules.stores_mistyped
                if may_be_mistyped and (data := method.encode_mistyped_result(error.value)):
                    return data
                raised = error.as_error(method)
            if not is_exact or isinstance(error, ReplogError):
                raise raised from raised.__cause__
            raise QueryFailed(
                type(raised).__name__, with_details(raised, method.scope, self.cluster_version)
            ) from raised

    def read_query(self, request: bytes) -> tuple[Hosted, ObjectMethod, tuple[Any, ...]]:
        """Raises `UnknownCall`, or `UpgradePending` if the query needs a pending migration."""
        call = self._query_call(request)
        hosted, method = self.__methods.by_call[type(call)]
        return hosted, method, _as_tuple(call)

    def _query_call(self, request: bytes) -> msgspec.Struct:
        try:
            call = self.__methods.decode_query(request)
        except (msgspec.DecodeError, RecursionError) as error:
            return foreign_query(self.code, self.versions, request, error)
        method = self.__methods.by_call[type(call)][1]
        return with_all_fields(self.code, method, request, call) if method.takes_records else call

    # -- snapshots --------------------------------------------------------------------------------

    def snapshot(self) -> SnapshotWriter:
        """Raises `TypeError`, which names the attribute that cannot be encoded."""
        assert not self.__suspension.holds_view, "a view lacks part of the state"
        return Writer(
            self.code, self.versions, self.__host.old_rules.checked, self.__position.clock, self.__effects.records()
        )

    def _replog_digest(self, sweep: int) -> Generator[None, None, Digest]:  # noqa: ARG002 - it covers the whole state
        return self.__digests.steps(self.versions, {})

    def _replog_snapshot_digest(self, sweep: int, snapshot: object) -> Generator[None, None, Digest]:
        if isinstance(snapshot, Writer):  # a subclass may have wrapped it
            return self.__digests.steps(self.versions, snapshot.captures)
        return self._replog_digest(sweep)

    def _replog_whole_digest(self) -> Generator[None, None, Digest]:
        return whole_digest(self.code, self.versions)

    def _replog_would_lose_state(self) -> bool:
        return not self.versions.schemas or any(discarded(self.code, self.versions))

    def _replog_mistyped_attributes(self) -> tuple[str, ...]:
        return tuple(f"{each.name}.{name}" for each in self.own_hosted for name in each.state.mistyped)

    def check_snapshot(self, source: BinaryIO) -> None:
        check_format(source.read())

    def restore(self, source: BinaryIO) -> None:
        """Raises `SnapshotCorrupt`, `FormatUnknown` or `IncompatibleSchema`, changing nothing."""
        self.__follow_rules()
        found = decode_snapshot(source.read())
        for install in prepare_restore(self.code, found):
            install()
        self.versions, self.__position.clock = found.versions, found.clock
        self.__host.old_rules.checked = {self.code.command_name(name): count for name, count in found.checked.items()}
        self.__effects.restore(found.indirect)
        self.__suspension.end_view()
        self._admit()

    def _replog_changed_by_loading(self, source: BinaryIO) -> str:
        return next(changed_by_loading(self.code, decode_snapshot(source.read())), "")

    def _replog_restore_view(self, source: BinaryIO, node: NodeId, *, is_provisional: bool = False) -> bool | None:
        self.__follow_rules()
        found = decode_snapshot(source.read())
        if (
            view := self.__suspension.load_view(
                found.versions, dict(found.objects), node, is_provisional=is_provisional
            )
        ) is None:
            return None
        self.versions = view.versions
        self._admit()
        return view.is_readable

    def _replog_may_suspend(
        self, node: NodeId, announcements: Sequence[tuple[Index, bytes]], *, has_other_code: bool
    ) -> bool:
        return self.__suspension.is_allowed(self.versions, node, announcements, has_other_code=has_other_code)
