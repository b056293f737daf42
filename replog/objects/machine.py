"""The state machine that hosts replicated objects.

Its state consists of all objects and the admitted commands (`replog.objects.evolution.versions`). A
snapshot encodes it synchronously, which takes about 50 ms for a million small items. For larger
states, write a `StateMachine`.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from threading import get_ident
from typing import Any, BinaryIO, Final

import msgspec

from replog.cluster_version import VERSION_2, VERSION_4, VERSION_10, VERSION_14, VERSION_15, VERSION_16
from replog.errors import (
    IncompatibleSchema,
    LocalFailure,
    QueryFailed,
    ReplogError,
    UnknownCall,
    UpgradePending,
    WrongClass,
)
from replog.errors.requests import no_object
from replog.objects.binding import check_object, name_in_cluster
from replog.objects.calls import EXACT, CallDecoder, ObjectMethod, encode, is_exact, is_of_result, tag_of
from replog.objects.declarations import Declaration
from replog.objects.digest import Digests
from replog.objects.encoding.values import describe
from replog.objects.evolution.announcements import Announcements, advertisement
from replog.objects.evolution.compatibility import Code, decode_call
from replog.objects.evolution.lineage import ObjectLineage
from replog.objects.evolution.older_view import install_view, versions_of_view
from replog.objects.evolution.rolling_back import declare_discarded
from replog.objects.evolution.switches import Rehearsal, SchemaSwitches, has_pending_start
from replog.objects.evolution.versions import (
    VERSIONS_QUERY,
    Announcement,
    SchemaSwitch,
    Versions,
    name_of,
    object_of,
    targets_of,
)
from replog.objects.exceptions import with_details, without_details
from replog.objects.global_aliases import report_global_aliases
from replog.objects.host import ObjectHost
from replog.objects.hosted import ADVICE, CHECKED_CALLS, SLOW_SECONDS, Hosted, NotRepeatable, Runner
from replog.objects.joint import SHARES
from replog.objects.moments import NEEDS_CLOCK, LoggedClock, NoClock, current
from replog.objects.position import Position
from replog.objects.recipes.barriers import BARRIERS_NAME, Barriers
from replog.objects.recipes.locks import LOCKS_NAME, Locks
from replog.objects.recipes.queue import Queue
from replog.objects.references import link
from replog.objects.replicated import Replicated
from replog.objects.snapshot import (
    Writer,
    changed_by_loading,
    check_format,
    decode_snapshot,
    discarded,
    prepare_restore,
)
from replog.objects.whole_digest import whole_digest
from replog.service import HasServices, Service, ServiceContext
from replog.statemachine import CommandError, SnapshotWriter, beyond_loss
from replog.statemachine.digests import Digest
from replog.statemachine.hooks import BuiltInStateMachine
from replog.statemachine.kinds import MachineKind, Traits, describe_objects
from replog.statemachine.object_hooks import ObjectHooks
from replog.system.interrupts import reraise_if_interrupt
from replog.text.escaping import readable
from replog.types import Declined, Entry, Index, NodeId, Term, Time
from replog.validation.arguments import WrongArgument

NOT_ANNOUNCED: Final = "NotAnnounced"
"""The error kind for calls made before the first announcement. The condition is transient."""
UPGRADE_PENDING: Final = "UpgradePending"
_STEPS_BYTES_MAX: Final = 256 * 1024
_STEPS_SECONDS_MAX: Final = 0.05
_PAUSE_MS: Final = 1_000
_STEP_BYTES: Final = 64
"""The minimum size charged per step. Shadow copies catch up after `_STEPS_BYTES_MAX` of steps."""
_REFUSED: Final = -1
"""In place of its number of checked calls: the command was found to be nondeterministic."""
_BUILT_IN: Final = (LOCKS_NAME, BARRIERS_NAME)
Objects = Replicated | Sequence[Replicated | Declaration] | Mapping[str, Replicated | Declaration]
BUGS: Final = (TypeError, AttributeError, NameError, AssertionError, RecursionError, MemoryError)
"""Exceptions that indicate a bug, and are logged with a traceback. Any other `Exception`, such as
`ValueError("sold out")`, is a regular outcome.
"""
_CLOCK_WITHOUT_CLUSTER: Final = LoggedClock(1_735_689_600_000, b"")
_as_tuple: Final = msgspec.structs.astuple


@HasServices.register  # as a base, it would conflict with a subclass that lists the mixin first
class ObjectMachine(BuiltInStateMachine, ObjectHooks):
    """Applies calls to its objects."""

    _replog_traits = Traits(kind=MachineKind.OBJECTS, compares_results=False, decodes_snapshots=True)

    def __init__(self, objects: Objects, *, announced: bool = False) -> None:
        """`objects` is one object, a list, or a mapping by name. Names default to the class name.

        `announced` admits all commands immediately, for use without a cluster.

        Raises `WrongClass`, naming what cannot be encoded.
        """
        self.thread = 0
        """The ID of the thread that is applying commands; 0 for none."""
        self.changed: Callable[[], None] = lambda: None
        """Called after commands were applied, or time has passed."""
        self.announced: Callable[[], None] = lambda: None
        """Called after an announcement has been applied."""
        self._replog_on_reset: Callable[[str], None] | None = None
        """Called with the path of each added attribute whose value a new schema resets."""
        self.cluster_version = VERSION_2
        """Selects the rules of replog's own objects (`replog.cluster_version`)."""
        self.versions = Versions()
        removed: list[str] = []
        everything = {**dict(_named(objects, removed)), LOCKS_NAME: Locks(), BARRIERS_NAME: Barriers()}
        link(everything.values())
        self.__host = host = ObjectHost(self, lambda: self._checked, self.__renew_runners)
        self.code = Code([ObjectLineage(name, instance, host) for name, instance in everything.items()], removed)
        self.own_objects = [instance for name, instance in everything.items() if name not in _BUILT_IN]
        """The application's objects, without the built-in ones."""
        self.hosted: dict[str, Hosted] = {}
        """The objects that hold the state. Before a migration, one may be of a previous class."""
        self._host_active()
        report_global_aliases([each.newest.hosted for each in self.code.lineages.values()])
        self.commands = {method.tag: method.command for _, method in self._methods.values() if method.kind == "command"}
        """The commands of this application version, by tag."""
        self._decode_newest, self._newest_methods = self._decode, self._methods
        self._announcements = Announcements(self.code)
        self.__switches = SchemaSwitches(self.code)
        self.__rehearsed: tuple[SchemaSwitch, Index, int] | None = None
        self.__rehearsal = Rehearsal({}, {})
        self._runners: dict[type[msgspec.Struct], Runner] = {}
        """The runners of the admitted commands."""
        self._checked: dict[str, int] = {}
        """How many calls of each command have been checked. Part of the replicated state."""
        self.__digests = Digests(self.code)
        self.__skipped = self.__holds_view = self.__awaits_exact_state = False
        self._steps_bytes = 0
        self.__call_began = 0.0
        """When the current command began, or earlier: the hot path times only whole batches."""
        self._time: Time = 0
        self.__position = Position(self.__target_of)
        self._admit()
        if announced:
            self.__position.clock = _CLOCK_WITHOUT_CLUSTER
            self._announce(Announcement([""], {"": self.commands}, targets=targets_of([self.code.schema])), 0)

    def node_services(self, context: ServiceContext) -> Sequence[Service]:
        """Create the service that has the objects' HTTP routes and waiting queries."""
        from replog.objects.service import ObjectService  # a client does not load the node

        return [ObjectService(context, self)]

    def _host_active(self) -> None:
        """Direct calls to the classes that hold the state now."""
        hosted = {name: each.active.hosted for name, each in self.code.lineages.items()}
        if hosted == self.hosted:
            return
        self.hosted = hosted
        self.own_hosted = [each for name, each in hosted.items() if name not in _BUILT_IN]
        self._replog_route()
        self._methods = {
            call_type: (each, method)
            for each in hosted.values()
            for method in each.methods.values()
            for call_type in method.call_types
        }
        self._decode = CallDecoder(method for _, method in self._methods.values() if method.kind == "command")
        self._decode_query = CallDecoder(method for _, method in self._methods.values() if method.kind == "query")

    def _replog_route(self) -> None:
        self.__host.set_objects(self.code.lineages[each.name] for each in self.own_hosted)

    def __renew_runners(self, hosted: Hosted) -> None:
        self._runners.update({each: self._runner(each) for each in self._runners if self._methods[each][0] is hosted})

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
        results: list[bytes | CommandError] = []
        self.__position.begin_batch(first_index, time, payloads, results)
        began = self.__call_began = self._step_clock()
        self.thread, outer, current.source = get_ident(), current.source, self.__position.draws
        try:
            self._apply(payloads, results)
        except IncompatibleSchema:
            self._replog_results_before_refusal = results
            raise
        finally:
            self.thread, current.source = 0, outer
            self.__host.release()
        seconds = self._step_clock() - began
        if seconds >= SLOW_SECONDS:
            for each in self.own_hosted:
                each.skip_replay(seconds)
        # Slow commands count as large ones, or replaying them all at once would block the node.
        as_bytes = int(seconds / _STEPS_SECONDS_MAX * _STEPS_BYTES_MAX)
        self._applied(max(as_bytes, sum(map(len, payloads)) + _STEP_BYTES * len(payloads)))
        return results

    def _apply(self, payloads: Sequence[bytes], results: list[bytes | CommandError]) -> list[bytes | CommandError]:
        append, decode, runners, host = results.append, self._decode.fast, self._runners, self.__host
        for payload in payloads:
            call = None
            try:
                try:
                    call = decode(payload)
                except msgspec.DecodeError:
                    call = self._decode(payload)
                instance, function, encode_result, note, hosted = runners[type(call)]
                if hosted is not host.focused:
                    host.focus(hosted)
                result = encode_result(function(instance, *_as_tuple(call)))
                if len(instance.__dict__) != hosted.attributes_count:
                    hosted.check_attributes()
                if host.touched:
                    seconds = self._step_clock() - self.__call_began
                    host.commit(hosted, self._methods[type(call)][1], payload, seconds, call)
                    self.__call_began = self._step_clock()
                elif note is not None:
                    note(payload)
                append(result)
            except BaseException as error:  # noqa: BLE001 - whatever a command raises is its result
                reraise_if_interrupt(error)
                append(self._failed(payload, call, error))
        return results

    def __target_of(self, payload: bytes) -> Hosted | None:
        lineage = self.code.by_any_name.get(object_of(tag_of(payload) or ""))
        return lineage.active.hosted if lineage is not None else None

    def _applied(self, steps_bytes: int) -> None:
        self._steps_bytes += steps_bytes
        if self._steps_bytes > _STEPS_BYTES_MAX:
            self._steps_bytes = 0
            try:
                for each in self.hosted.values():
                    self.__host.focus(each)  # or each replay would guard all objects anew
                    each.catch_up()
            finally:
                self.__host.release()
        self.changed()

    def _failed(self, payload: bytes, call: msgspec.Struct | None, error: BaseException) -> bytes | CommandError:
        """The result of a call that left the fast path: undecodable, not admitted, or raising."""
        if isinstance(error, LocalFailure):
            raise error
        if call is None or type(call) not in self._runners:
            exact = self.cluster_version >= VERSION_4 and is_exact(payload)
            return self._apply_foreign(payload, is_decoded=call is not None, exact=exact)
        hosted, method = self._methods[type(call)]
        if self._checked.get(method.name) != _REFUSED:  # otherwise the state is restored, or was not touched
            self.__host.undo(hosted, method, payload, self._step_clock() - self.__call_began, error, call)
            self.__call_began = self._step_clock()
        if not (method.undo or hosted.is_built_in) and hosted.watch.renew(_attribute_of(method)):
            self.__renew_runners(hosted)
        if isinstance(error, NoClock):
            return Declined(UPGRADE_PENDING, without_details(NEEDS_CLOCK))
        if is_of_result(error):
            error = TypeError(f"the result of {method.name} cannot be encoded: {describe(error)}")
        is_outcome = isinstance(error, Exception) and not isinstance(error, BUGS)
        message = (
            with_details(error, method.scope, self.cluster_version)
            if type(call) is method.exact_arguments
            else readable(error)
        )
        return (Declined if is_outcome else CommandError)(type(error).__name__, message, error)

    def _refusal(self, tag: str) -> CommandError:
        """The error for a command that is not admitted.

        It depends only on replicated state, so every node returns the same one at this index.
        """
        versions, name, owner = self.versions, name_of(tag), object_of(tag)
        schemas = versions.schemas.values()  # from cluster version 4 on
        if not versions.admitted:
            return Declined(NOT_ANNOUNCED, "no node has announced its commands yet; try again in a moment")
        if not schemas and versions.admits(tag):
            return Declined(UPGRADE_PENDING, f"{name} needs cluster version 4")
        if any(each.removes(tag) for each in schemas):
            return Declined(UnknownCall.__name__, f"{name} was removed from the application")
        if not (any(each.object_name(owner) for each in schemas) if schemas else owner in versions.objects()):
            return CommandError(UnknownCall.__name__, str(no_object(owner, versions.objects())))
        lacking = ", ".join(versions.without(tag))
        reason = f"still to be upgraded: {lacking or 'a member'}"
        if schemas and not lacking:
            reason = f"the members disagree on the state of {owner}, or the leader's log shows a failed migration"
        elif versions.admitted.get(name):
            reason += f" (or {'the caller' if schemas else 'this program'}: they have it with other parameters)"
        text = f"{name} can be used when every member runs a version of the application that has it; {reason}"
        return Declined(UPGRADE_PENDING, text)

    def _apply_foreign(self, payload: bytes, *, is_decoded: bool, exact: bool) -> bytes | CommandError:
        """Apply a call that has no runner: it is malformed, not admitted, or from another version.

        Raises `ApplicationOutdated` for a command that other nodes apply but this one cannot. A
        malformed call cannot trigger that, because all nodes validate against the same shapes.
        """
        if is_decoded and (exact or not is_exact(payload)):
            call: msgspec.Struct | CommandError = self._refusal((tag_of(payload) or "").removesuffix(EXACT))
        else:
            call = self._read_foreign(payload, exact=exact)
        if isinstance(call, CommandError):
            return type(call)(call.kind, without_details(call.message)) if exact else call
        _, method = self._methods[type(call)]
        # The old signature is admitted, so the new one may run even if it is not admitted itself.
        self._runners.setdefault(type(call), self._runner(type(call)))
        (result,) = self._apply([method.encode_call(call)], [])
        if not self.versions.admits(method.tag):
            del self._runners[type(call)]
        return result

    def _read_foreign(self, payload: bytes, *, exact: bool) -> msgspec.Struct | CommandError:
        tag, arguments = decode_call(payload, knows_exact=exact)
        if tag is None:
            return CommandError(UnknownCall.__name__, "not a call of a command")
        if not self.versions.admits(tag):
            return self._refusal(tag)
        name = name_of(tag)
        is_own = any(method.tag == tag for _, method in self._methods.values())
        given = None if is_own else self.versions.admitted[name][tag].read(arguments)
        if given is None:
            return CommandError(UnknownCall.__name__, f"the arguments are none of {name}")
        self.__position.is_converting = True
        try:
            call = self.code.read_command(self.versions, tag, given, exact=exact)
        except NoClock:
            return Declined(UPGRADE_PENDING, NEEDS_CLOCK)
        finally:
            self.__position.is_converting = False
        if call is None:
            self.__skipped = True
            return Declined(UnknownCall.__name__, f"the object {object_of(tag)} was removed")
        return call

    def frees_space(self, command: bytes) -> bool:
        """See `StateMachine.frees_space`."""
        try:
            return self._newest_methods[type(self._decode_newest(command))][1].frees_space
        except msgspec.DecodeError:
            return False

    def in_older_words(self, payload: bytes) -> bytes | None:
        """Re-encode a call for nodes that run an older application version.

        Returns None if no older signature can express it without loss.
        """
        try:
            meant = self._decode_newest(payload)
        except msgspec.DecodeError:
            return None  # the caller's class differs from this node's
        _, arguments = decode_call(payload)
        return self.code.older_call(self.versions, self._newest_methods[type(meant)][1], arguments, meant)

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
        if self.cluster_version < VERSION_4 <= version and self.versions.admitted:
            for each in self.hosted.values():
                each.normalize_numbers()
        before, self.cluster_version = self.cluster_version, version
        if before < VERSION_16 <= version:
            self.__host.begin_version_16(self.own_hosted)
        # A new cluster is at version 2 until all members are up. No earlier release had references.
        has_references = any(each._replog_references for each in self.own_objects)
        self.__host.router.is_enabled = has_references or not VERSION_2 < version < VERSION_15
        # Under version 4, a command that stored a msgpack extension failed its check.
        for lineage in self.code.lineages.values():
            for generation in lineage.generations:
                generation.hosted.state.allow_extensions(allowed=version != VERSION_4)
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
        if self.cluster_version >= VERSION_4:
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
        if self.cluster_version >= VERSION_15:
            news.cluster_version = self.cluster_version
            news.switch = msgspec.structs.replace(switch, migrated=self.__rehearsal.migrated)
        if self.cluster_version >= VERSION_16:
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
                if after.keeps_ints and (old != new or not before.keeps_ints):
                    each.restore_ints(new)
            self._admit()
            for each, _, _, install in prepared:
                if install is not None and time and each.active.hosted.advances:
                    with suppress(Exception):  # it is rolled back, and the next `advance` reports it
                        self.__advance(each.active.hosted, time, "first advance")
        finally:
            self.thread = 0
            self.__host.release()
        self.announced()
        self.changed()

    def _replog_may_suspend(
        self, node: NodeId, announcements: Sequence[tuple[Index, bytes]], *, has_other_code: bool
    ) -> bool:
        last = self.__versions_after(announcements)
        if not _allows_suspension(last):
            return False
        if self.__awaits_exact_state and not self.code.refusals(last):
            return True
        if self.__holds_view or self.code.refusals(last):
            return self.code.has_schema(last.schemas.get(node))
        try:
            self.code.preview(self.versions, announcements, lambda _first, _end: ())
        except IncompatibleSchema:
            return False
        if mistakes := self.code.mistakes(last):  # a member that still awaits its upgrade has what was removed
            return mistakes == self.code.revivals(last) and self.code.has_schema(last.schemas.get(node))
        return has_other_code

    def preview(
        self, announcements: Sequence[tuple[Index, bytes]], commands: Callable[[Index, Index | None], Iterable[bytes]]
    ) -> None:
        self.code.preview(self.versions, announcements, commands)
        if problems := self.code.mistakes(last := self.__versions_after(announcements)):
            raise self.code.refusal(problems, last)

    def __versions_after(self, announcements: Sequence[tuple[Index, bytes]]) -> Versions:
        last = self.versions.copy()
        for _, news in announcements:
            last.announce(msgspec.msgpack.decode(news, type=Announcement))
        return last

    def _replog_has_timers(self) -> bool:
        own = (lineage for name, lineage in self.code.lineages.items() if name not in _BUILT_IN)
        return any(each.hosted.advances for lineage in own for each in lineage.generations)

    def _replog_has_skipped(self) -> bool:
        skipped, self.__skipped = self.__skipped, False
        return skipped

    def _admit(self) -> None:
        self._host_active()
        self._runners.clear()  # `apply_batch` may hold this very dict
        for arguments, (_, method) in self._methods.items():
            needs_version_4 = method.needs_version_4 or arguments is method.exact_arguments
            if self.versions.admits(method.tag) and (self.cluster_version >= VERSION_4 or not needs_version_4):
                self._runners[arguments] = self._runner(arguments)
        self.__advancing = [each for each in self.hosted.values() if each.advances]
        if self.__host.router.is_enabled:
            # A timer may delay a job, so the queues need the new time first.
            self.__advancing.sort(key=lambda each: (not isinstance(each.instance, Queue), each.name))
        if self.cluster_version >= VERSION_15 and self.versions.recorded:
            # Only some nodes have an unrecorded object, so its timer must not change the others.
            lineages = self.code.lineages
            self.__advancing = [each for each in self.__advancing if self.versions.stored(lineages[each.name].names)]

    def _runner(self, arguments: type[msgspec.Struct]) -> Runner:
        hosted, method = self._methods[arguments]
        if self._checked.get(method.name) == _REFUSED:
            return hosted.runner(method, arguments)._replace(function=partial(_refuse, method.name))
        if method.undo and self._checked.get(method.name, 0) < CHECKED_CALLS:
            runner = hosted.runner(method, arguments, partial(self._check_call, hosted, method))
            return runner._replace(function=partial(self._replog_run_checked, hosted, method))
        if not method.undo and _attribute_of(method) in hosted.watch.calls_left:
            return hosted.runner(method, arguments)._replace(function=partial(self.__run_watched, hosted, method))
        return hosted.runner(method, arguments)

    def __run_watched(self, hosted: Hosted, method: ObjectMethod, *arguments: Any) -> Any:
        command = _attribute_of(method)
        try:
            return hosted.watch.run_without_undo(command, method.run, arguments)
        finally:
            if command not in hosted.watch.calls_left:
                self.__renew_runners(hosted)

    def _replog_run_checked(self, hosted: Hosted, method: ObjectMethod, *arguments: Any) -> Any:
        hosted.prepare_check(method, self._checked.get(method.name, 0) + 1)
        self.__call_began = self._step_clock()
        return method.run(*arguments)

    def _check_call(self, hosted: Hosted, method: ObjectMethod, payload: bytes) -> None:
        """Raise `TypeError` if a call has violated the rules for commands."""
        count = self._checked[method.name] = self._checked.get(method.name, 0) + 1
        if count == CHECKED_CALLS:
            for call_type in self._runners.keys() & method.call_types:
                self._runners[call_type] = hosted.runner(method, call_type)
        try:
            hosted.check_call(method, payload, count, self._step_clock() - self.__call_began)
        except NotRepeatable as error:
            if self.cluster_version >= VERSION_10:
                self._checked[method.name] = _REFUSED
                for call_type in self._runners.keys() & method.call_types:
                    self._runners[call_type] = self._runner(call_type)
            raise TypeError(*error.args) from None  # nodes compare the class, and callers catch it

    def _replog_code_changed(self) -> None:
        """The refused commands may have been fixed, so their checks begin again."""
        self.__switches.retry_failed()
        self._checked = {name: count for name, count in self._checked.items() if not name.endswith(SHARES)}
        if _REFUSED in self._checked.values():
            self._checked = {name: count for name, count in self._checked.items() if count != _REFUSED}
            self._admit()

    # -- time -------------------------------------------------------------------------------------

    def advance(self, time: Time) -> None:
        """Advance all objects. If one raises, it is rolled back and the others still advance.

        The exception is re-raised at the end.
        """
        self._time = time
        failure: BaseException | None = None
        self.thread = get_ident()
        try:
            for each in self.__advancing:
                try:
                    self.__advance(each, time, "advance")
                except BaseException as error:  # noqa: BLE001 - raised below
                    failure = failure if isinstance(failure, LocalFailure) else error
        finally:
            self.thread = 0
            self.__host.release()
        self._applied(_STEP_BYTES)
        if failure is not None:
            raise failure

    def __advance(self, hosted: Hosted, time: Time, kind: str) -> None:
        self.__position.begin_timer(kind, time, hosted)
        outer, current.source = current.source, self.__position.draws
        self.__host.focus(hosted)
        try:
            hosted.instance.advance(time)
            if len(vars(hosted.instance)) != hosted.attributes_count:
                hosted.check_attributes()
            if self.__host.touched:
                self.__host.commit(hosted, None, time, 0.0)
            else:
                hosted.note_advance(time)
        except BaseException as error:
            self.__host.undo(hosted, None, time, 0.0, error)
            raise
        finally:
            current.source = outer

    def _replog_needs_clock(self) -> bool:
        return bool(self.own_objects)

    def _replog_set_clock(self, offset_ms: int, seed: bytes, time: Time) -> None:
        last = self.__position.clock
        self.__position.clock = (
            LoggedClock(offset_ms, seed) if last is None else last.followed_by(offset_ms, seed, time)
        )

    def after_recovery(self, floor: int) -> None:
        """Skip the fencing tokens and job numbers of lost entries, and void all holds."""
        for each in self.hosted.values():
            each.catch_up()
            for instance in (each.instance, each.shadow and each.shadow.instance):
                if isinstance(instance, Locks):
                    instance.last_token = beyond_loss(instance.last_token, floor)
                elif isinstance(instance, Queue):
                    instance.last_number = beyond_loss(instance.last_number, floor)
                if isinstance(instance, Locks | Queue) and self.cluster_version >= VERSION_14:
                    instance._replog_void_holds()

    def wakes_at(self) -> Time | None:
        times = [time for each in self.__advancing if (time := each.wakes_at()) is not None]
        if not times:
            return None
        # A wake-up time in the past means that `advance` failed. Back off, or the leader would
        # retry in a busy loop.
        return min(times) if min(times) > self._time else self._time + _PAUSE_MS

    # -- queries ----------------------------------------------------------------------------------

    def query(self, request: bytes) -> bytes:
        if request == VERSIONS_QUERY:
            return encode(self._described())
        call = self._query_call(request)
        hosted, method = self._methods[type(call)]
        try:
            result = hosted.query(method, _as_tuple(call))
            return method.result_encoder(type(call), self.cluster_version)(result)
        except Exception as error:
            if type(call) is method.arguments or isinstance(error, ReplogError):
                raise
            raised = error
            if is_of_result(error):
                if self.cluster_version >= VERSION_14 and (data := method.encode_mistyped_result(result)):
                    return data
                raised = TypeError(f"the result of {method.name} cannot be encoded: {describe(error)}")
            raise QueryFailed(
                type(raised).__name__, with_details(raised, method.scope, self.cluster_version)
            ) from raised

    def _described(self) -> Versions:
        """`versions`, with this node's own schema if the cluster has not recorded any."""
        if self.versions.schemas:
            return self.versions
        found = self.versions.copy()
        found.announce(Announcement([""], {"": self.commands}, {"": self.code.schema}))
        return found

    def read_query(self, request: bytes) -> tuple[Hosted, ObjectMethod, tuple[Any, ...]]:
        """Raises `UnknownCall`, or `UpgradePending` if the query needs a pending migration."""
        call = self._query_call(request)
        hosted, method = self._methods[type(call)]
        return hosted, method, _as_tuple(call)

    def _query_call(self, request: bytes) -> msgspec.Struct:
        try:
            return self._decode_query(request)
        except (msgspec.DecodeError, RecursionError) as error:
            return self._foreign_query(request, error)

    def _foreign_query(self, request: bytes, error: Exception) -> msgspec.Struct:
        """Decode a query from another version of the application."""
        name = (tag_of(request) or "").removesuffix(EXACT)
        if not name:
            raise UnknownCall("not a call of a query") from None
        lineage = self.code.by_any_name.get(object_of(name))
        if lineage is None:
            raise no_object(object_of(name), self.hosted) from None
        call = self.code.read_query(self.versions, lineage.active, name, request)
        if call is not None:
            return call
        if lineage.active is not lineage.newest and lineage.newest.reader(name):
            raise UpgradePending(
                f"{name} is available once every member is upgraded and the migration has run"
            ) from None
        if lineage.active.reader(name):
            raise UnknownCall(f"{name:.100} has other parameters on the node that was queried: {error}") from None
        raise UnknownCall(f"the node has no query {name:.100}; upgrade the nodes before their clients") from None

    # -- snapshots --------------------------------------------------------------------------------

    def snapshot(self) -> SnapshotWriter:
        """Raises `TypeError`, which names the attribute that cannot be encoded."""
        assert not self.__holds_view, "a view lacks part of the state"
        return Writer(self.code, self.versions, self._checked, self.__position.clock)

    def _replog_digest(self, sweep: int) -> Generator[None, None, Digest]:  # noqa: ARG002 - it covers the whole state
        return self.__digests.steps(self.versions)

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
        found = decode_snapshot(source.read())
        for install in prepare_restore(self.code, found):
            install()
        self.versions, self.__position.clock = found.versions, found.clock
        self._checked = {self.code.command_name(name): count for name, count in found.checked.items()}
        self.__holds_view = False
        self._admit()

    def _replog_changed_by_loading(self, source: BinaryIO) -> str:
        return next(changed_by_loading(self.code, decode_snapshot(source.read())), "")

    def _replog_restore_view(self, source: BinaryIO, node: NodeId, *, is_provisional: bool = False) -> bool | None:
        found = decode_snapshot(source.read())
        versions = found.versions
        is_newer = bool(self.code.refusals(versions) or self.code.missing_members(versions))
        awaits_upgrade = is_newer and self.code.has_schema(versions.schemas.get(node))
        # What a canary has stored, such as a new enum member, need not fit the recorded schema.
        self.__awaits_exact_state = is_provisional and not is_newer
        if not (_allows_suspension(versions) and (awaits_upgrade or self.__awaits_exact_state)):
            return None
        self.__holds_view = True
        is_readable = awaits_upgrade and install_view(self.code, versions, dict(found.objects))
        self.versions = versions_of_view(self.code, found.versions)
        self._admit()
        return is_readable


def _allows_suspension(versions: Versions) -> bool:
    return versions.cluster_version >= VERSION_14 and len(versions.members) > 1


def _attribute_of(method: ObjectMethod) -> str:
    return method.name.rpartition(".")[2]


def _refuse(name: str, *_: object) -> None:
    raise TypeError(f"{name} does not do the same on every node, and is refused until the code changes. {ADVICE}")


def _named(objects: Any, removed: list[str]) -> Iterator[tuple[str, Replicated]]:
    """Each object with its name; those declared as removed are added to `removed`.

    Raises `WrongClass` or `WrongArgument`.
    """
    if isinstance(objects, Replicated):
        objects = [objects]
    elif isinstance(objects, type):
        check_object("state_machine", objects)
    elif isinstance(objects, str) or not isinstance(objects, Sequence | Mapping):
        raise WrongArgument("state_machine", objects, "a StateMachine, a Replicated, or a list or dict of these")
    by_name = isinstance(objects, Mapping)
    seen = set()
    for key, instance in objects.items() if by_name else (("", each) for each in objects):
        if isinstance(instance, Declaration) and not (instance.former or instance.renamed):
            removed += [*instance.removed, key] if by_name else instance.removed
            continue
        name = key if by_name else name_in_cluster(instance)
        check_object(name, instance)
        if type(name) is not str or not name.isidentifier() or name.startswith("replog"):
            raise WrongClass(f"invalid object name {name!r:.80}: use an identifier that does not start with 'replog'")
        if name in seen:
            raise WrongClass(
                f"there are two objects {name}; give them names: {{'first': {name}(), 'second': {name}()}}"
            )
        seen.add(name)
        yield name, instance
