"""The state machine that hosts replicated objects.

Its state consists of all objects and the admitted commands (`replog.objects.versions`). A snapshot
encodes it synchronously, which takes about 50 ms for a million small items. For larger states,
write a `StateMachine`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from threading import get_ident
from typing import Any, BinaryIO, Final

import msgspec

from replog.cluster_version import VERSION_2
from replog.errors import ApplicationOutdated, SnapshotDamaged, UnknownCall, WrongClass
from replog.objects.binding import check_object, name_in_cluster
from replog.objects.calls import Method, decoder, encode, is_of_result
from replog.objects.hosted import CHECKED_CALLS, Hosted, Runner
from replog.objects.recipes.barriers import BARRIERS_NAME, Barriers
from replog.objects.recipes.locks import LOCKS_NAME, Locks
from replog.objects.recipes.queue import Queue
from replog.objects.replicated import Replicated
from replog.objects.snapshot import FORMAT, Snapshot, Writer, check_format
from replog.objects.versions import Announcement, Commands, Versions, describe_objects, name_of, object_of
from replog.statemachine import CommandError, SnapshotWriter, VersionedStateMachine, beyond_loss
from replog.system.interrupts import pass_on_ctrl_c
from replog.types import Declined, Entry, Index, NodeId, Term, Time
from replog.validation.arguments import WrongArgument

NOT_ANNOUNCED: Final = "NotAnnounced"
"""The error kind for calls made before the first announcement. The condition is transient."""
UPGRADE_PENDING: Final = "UpgradePending"
_STEPS_BYTES_MAX: Final = 256 * 1024
_PAUSE_MS: Final = 1_000
_STEP_BYTES: Final = 64
"""The minimum size charged per step. Shadow copies catch up after `_STEPS_BYTES_MAX` of steps."""
_EVERYWHERE: Final = (LOCKS_NAME, BARRIERS_NAME)  # objects that every cluster has
Objects = Replicated | Sequence[Replicated] | Mapping[str, Replicated]
_MISTAKES: Final = (TypeError, AttributeError, NameError, AssertionError, RecursionError, MemoryError)
"""Exceptions that indicate a bug, and are logged with a traceback. Any other `Exception`, such as
`ValueError("sold out")`, is a regular outcome.
"""
_as_tuple: Final = msgspec.structs.astuple


class _AnyCall(msgspec.Struct, array_like=True):
    """The prefix that calls of all versions share."""

    name: str


def no_object(name: str, known: Collection[str]) -> UnknownCall:
    """The error for a call to an object that is not in `known`."""
    there = ", ".join(sorted(set(known) - set(_EVERYWHERE))) or "none"
    return UnknownCall(
        f"no object is called {name!r:.100}; there are: {there}. If one of these is meant, make yours with"
        " replog.named('its name', ...)"
    )


class ObjectMachine(VersionedStateMachine):
    """Applies calls to its objects."""

    def __init__(self, objects: Objects, *, announced: bool = False) -> None:
        """`objects` is one object, a list, or a mapping by name. Names default to the class name.

        `announced` admits all commands immediately, for use without a cluster.

        Raises `WrongClass`, naming what cannot be encoded.
        """
        self.thread = 0
        """The ID of the thread that is applying commands; 0 for none."""
        self.changed: Callable[[], None] = _nothing
        """Called after commands were applied, or time has passed."""
        self.announced: Callable[[], None] = _nothing
        """Called after an announcement has been applied."""
        self.cluster_version = VERSION_2
        """Selects the rules of replog's own objects (`replog.cluster_version`)."""
        self.versions = Versions()
        everything = {**dict(_named(objects)), LOCKS_NAME: Locks(), BARRIERS_NAME: Barriers()}
        self.hosted = {name: Hosted(name, instance, self) for name, instance in everything.items()}
        self.own_hosted = [each for name, each in self.hosted.items() if name not in _EVERYWHERE]
        self.own_objects = [each.instance for each in self.own_hosted]
        """The application's objects, without the built-in ones."""
        self._methods = {
            method.arguments: (each, method) for each in self.hosted.values() for method in each.methods.values()
        }
        commands = [method for _, method in self._methods.values() if method.kind == "command"]
        self.commands = {method.tag: method.command for method in commands}
        """The commands of this application version, by tag."""
        self._by_name = {method.name: method for method in commands}
        self._decode = decoder(commands)
        self._decode_query = decoder(method for _, method in self._methods.values() if method.kind == "query")
        self._runners: dict[type[msgspec.Struct], Runner] = {}
        """The runners of the admitted commands."""
        self._checked: dict[str, int] = {}
        """How many calls of each command have been checked. Part of the replicated state."""
        self._foreign: dict[str, dict[str, msgspec.Raw]] = {}
        """Objects and attributes that only other versions of the application have."""
        self._steps_bytes = 0
        self._time: Time = 0
        if announced:
            self._announce(Announcement([""], {"": self.commands}))

    # -- commands ---------------------------------------------------------------------------------

    def apply(self, entry: Entry) -> bytes:
        (result,) = self.apply_batch(entry.index, entry.term, entry.time, [entry.payload])
        if isinstance(result, CommandError):
            raise result.cause or UnknownCall(result.message)
        return result

    def apply_batch(
        self,
        first_index: Index,  # noqa: ARG002
        term: Term,  # noqa: ARG002
        time: Time,  # noqa: ARG002 - the objects know it from `advance`
        payloads: Sequence[bytes],
    ) -> list[bytes | CommandError]:
        """Raises only `ApplicationOutdated`; a command's exception becomes its result."""
        self.thread = get_ident()
        try:
            results = self._apply(payloads)
        finally:
            self.thread = 0
        self._applied(sum(map(len, payloads)) + _STEP_BYTES * len(payloads))
        return results

    def _apply(self, payloads: Sequence[bytes]) -> list[bytes | CommandError]:
        results: list[bytes | CommandError] = []
        append, decode, runners = results.append, self._decode, self._runners
        for payload in payloads:
            call = None
            try:
                call = decode(payload)
                instance, function, encode_result, note, hosted = runners[type(call)]
                result = encode_result(function(instance, *_as_tuple(call)))
                if len(instance.__dict__) != hosted.attributes_count:
                    hosted.check_attributes()
                if note is not None:
                    note(payload)
                append(result)
            except BaseException as error:  # noqa: BLE001 - whatever a command raises is its result
                pass_on_ctrl_c(error)
                append(self._failed(payload, call, error))
        return results

    def _applied(self, steps_bytes: int) -> None:
        self._steps_bytes += steps_bytes
        if self._steps_bytes > _STEPS_BYTES_MAX:
            self._steps_bytes = 0
            for each in self.hosted.values():
                each.catch_up()
        self.changed()

    def _failed(self, payload: bytes, call: msgspec.Struct | None, error: BaseException) -> bytes | CommandError:
        """The result of a call that left the fast path: undecodable, not admitted, or raising."""
        if call is None:
            return self._apply_foreign(payload)
        hosted, method = self._methods[type(call)]
        if type(call) not in self._runners:
            return self._refusal(method.tag)
        hosted.undo(method)
        if is_of_result(error):
            error = TypeError(f"the result of {method.name} cannot be encoded: {error}")
        is_answer = isinstance(error, Exception) and not isinstance(error, _MISTAKES)
        return Declined.of(error) if is_answer else CommandError.of(error)

    def _refusal(self, tag: str) -> CommandError:
        """The error for a command that is not admitted.

        It depends only on replicated state, so every node returns the same one at this index.
        """
        if not self.versions.admitted:
            return Declined(NOT_ANNOUNCED, "no node has announced its commands yet; try again in a moment")
        objects = self.versions.objects()
        if object_of(tag) not in objects:
            return CommandError(UnknownCall.__name__, str(no_object(object_of(tag), objects)))
        lacking = ", ".join(self.versions.without(tag)) or "a member"
        if self.versions.admitted.get(name_of(tag)):
            lacking += " (or this program: they have it with other parameters)"
        return Declined(
            UPGRADE_PENDING,
            f"{name_of(tag)} can be used when every member runs a version of the application that has it;"
            f" still to be upgraded: {lacking}",
        )

    def _apply_foreign(self, payload: bytes) -> bytes | CommandError:
        """Apply a call that the decoder rejected: it is malformed, or from another version.

        Raises `ApplicationOutdated` for a command that other nodes apply but this one cannot. A
        malformed call cannot trigger that, because all nodes validate against the same shapes.
        """
        try:
            tag, *arguments = msgspec.msgpack.decode(payload, type=list[Any])
        except (msgspec.DecodeError, ValueError, RecursionError):
            tag, arguments = None, []
        if type(tag) is not str:
            return CommandError(UnknownCall.__name__, "not a call of a command")
        if not self.versions.admits(tag):
            return self._refusal(tag)
        name = name_of(tag)
        theirs = self.versions.admitted[name][tag]
        given = theirs.read(arguments) if tag not in self.commands else None
        if given is None:
            return CommandError(UnknownCall.__name__, f"the arguments are none of {name}")
        own = self._by_name.get(name)
        if own is None:
            raise ApplicationOutdated(
                f"the cluster uses {name}, which this version of the application does not have. Start this node with"
                " the version that the others run"
            )
        call = own.read_foreign(given, list(theirs.named))
        if call is None:
            raise ApplicationOutdated(
                f"the log has a call of {name} with other parameters than in this version of the application. If the"
                " others run a newer version, start this node with it. Otherwise give the changed command a new name,"
                " and keep the old one"
            )
        today = encode(call)
        # The old signature is admitted, so the new one may run even if it is not admitted itself.
        self._runners.setdefault(type(call), self._runner(type(call)))
        (result,) = self._apply([today])
        self._admit()
        return result

    def in_older_words(self, payload: bytes) -> bytes | None:
        """Re-encode a call for nodes that run an older application version.

        Returns None if no older signature can express it without loss.
        """
        try:
            meant = self._decode(payload)
        except msgspec.DecodeError:
            return None  # the caller's class differs from this node's
        _, method = self._methods[type(meant)]
        _, *arguments = msgspec.msgpack.decode(payload, type=list[Any])
        for old_tag, old in reversed(self.versions.admitted.get(method.name, {}).items()):
            named = dict(zip(method.parameters, arguments, strict=True))
            if old.named.keys() <= named.keys():
                given = old.read([*arguments[: len(old.positional)], *(named[name] for name in old.named)])
                call = method.read_foreign(given, list(old.named)) if given is not None else None
                # Compare calls, not bytes: msgspec omits a default that was not passed.
                if given is not None and call == meant:
                    return encode([old_tag, *given])
        return None

    # -- versions ---------------------------------------------------------------------------------

    @property
    def description(self) -> str:
        return describe_objects({each.name: type(each.instance).__name__ for each in self.own_hosted})

    def set_cluster_version(self, version: int) -> None:
        self.cluster_version = version

    def known_commands(self) -> bytes:
        return encode(self.commands)

    def announcement(self, members: Sequence[NodeId], known: Mapping[NodeId, bytes]) -> bytes | None:
        commands: dict[NodeId, Commands] = {}
        for node, encoded in known.items():
            with suppress(msgspec.DecodeError):  # no replicated objects, or those of another replog
                commands[node] = msgspec.msgpack.decode(encoded, type=Commands)
        if self.versions.members == list(members) and commands.items() <= self.versions.announced.items():
            return None
        return encode(Announcement(list(members), commands))

    def announce(self, news: bytes) -> None:
        self._announce(msgspec.msgpack.decode(news, type=Announcement))

    def _announce(self, news: Announcement) -> None:
        self.versions.announce(news)
        self._admit()
        self.announced()

    def _admit(self) -> None:
        self._runners.clear()  # `apply_batch` may hold this very dict
        for arguments, (_, method) in self._methods.items():
            if self.versions.admits(method.tag):
                self._runners[arguments] = self._runner(arguments)

    def _runner(self, arguments: type[msgspec.Struct]) -> Runner:
        hosted, method = self._methods[arguments]
        if method.undo and self._checked.get(method.name, 0) < CHECKED_CALLS:
            return hosted.runner(method, partial(self._check_call, hosted, method))
        return hosted.runner(method)

    def _check_call(self, hosted: Hosted, method: Method, payload: bytes) -> None:
        """Raise `TypeError` if a call has violated the rules for commands."""
        count = self._checked[method.name] = self._checked.get(method.name, 0) + 1
        if count == CHECKED_CALLS:
            self._runners[method.arguments] = hosted.runner(method)
        hosted.check_call(method, payload, count)

    # -- time -------------------------------------------------------------------------------------

    def advance(self, time: Time) -> None:
        """Advance all objects. If one raises, it is rolled back and the others still advance.

        The exception is re-raised at the end.
        """
        self._time = time
        failure: BaseException | None = None
        self.thread = get_ident()
        try:
            for each in self.hosted.values():
                if each.advances:
                    try:
                        each.advance(time)
                    except BaseException as error:  # noqa: BLE001 - raised below
                        failure = error
        finally:
            self.thread = 0
        self._applied(_STEP_BYTES)
        if failure is not None:
            raise failure

    def after_recovery(self, floor: int) -> None:
        """Skip the fencing tokens and job numbers that lost entries may have issued."""
        for each in self.hosted.values():
            each.catch_up()
            for instance in (each.instance, each.twin and each.twin.instance):
                if isinstance(instance, Locks):
                    instance.last_token = beyond_loss(instance.last_token, floor)
                elif isinstance(instance, Queue):
                    instance.last_number = beyond_loss(instance.last_number, floor)

    def wakes_at(self) -> Time | None:
        times = [time for each in self.hosted.values() if each.advances and (time := each.wakes_at()) is not None]
        if not times:
            return None
        # A wake-up time in the past means that `advance` failed. Back off, or the leader would
        # retry in a busy loop.
        return min(times) if min(times) > self._time else self._time + _PAUSE_MS

    # -- queries ----------------------------------------------------------------------------------

    def query(self, request: bytes) -> bytes:
        hosted, method, arguments = self.read_query(request)
        return method.encode_result(hosted.query(method, arguments))

    def read_query(self, request: bytes) -> tuple[Hosted, Method, tuple[Any, ...]]:
        """Raises `UnknownCall`."""
        try:
            call = self._decode_query(request)
        except (msgspec.DecodeError, RecursionError) as error:
            raise self._unknown_query(request, error) from None
        hosted, method = self._methods[type(call)]
        return hosted, method, _as_tuple(call)

    def _unknown_query(self, request: bytes, error: Exception) -> UnknownCall:
        try:
            name = msgspec.msgpack.decode(request, type=_AnyCall).name
        except (msgspec.DecodeError, RecursionError):
            return UnknownCall("not a call of a query")
        if object_of(name) not in self.hosted:
            return no_object(object_of(name), self.hosted)
        if any(method.name == name for _, method in self._methods.values()):
            return UnknownCall(f"{name:.100} has other parameters on the node that was asked: {error}")
        return UnknownCall(f"the node that was asked has no query {name:.100}; upgrade it, and then this program")

    # -- snapshots --------------------------------------------------------------------------------

    def snapshot(self) -> SnapshotWriter:
        """Raises `TypeError`, which names the attribute that cannot be encoded."""
        surveys = {name: each.state.survey(each.instance) for name, each in self.hosted.items()}
        objects = {name: dict(attributes) for name, attributes in self._foreign.items()}
        for name, each in self.hosted.items():
            objects[name] = {**objects.get(name, {}), **each.state.encode(each.instance)}
        return Writer(self.hosted, surveys, objects, encode(Snapshot(FORMAT, self.versions, objects, self._checked)))

    def check_snapshot(self, source: BinaryIO) -> None:
        check_format(source.read())

    def restore(self, source: BinaryIO) -> None:
        """Raises `SnapshotDamaged` or `FormatUnknown`, leaving the state unchanged."""
        body = source.read()
        check_format(body)
        try:
            found = msgspec.msgpack.decode(body, type=Snapshot)
        except msgspec.DecodeError as error:
            raise SnapshotDamaged(f"this is no snapshot of replicated objects: {error}") from error
        if found.format != FORMAT:
            raise SnapshotDamaged(f"the snapshot of the objects has format {found.format}, this replog reads {FORMAT}")
        puts = [each.replace(found.objects.get(name, {})) for name, each in self.hosted.items()]
        self._foreign = {}
        for name, attributes in found.objects.items():
            known = self.hosted.get(name)
            foreign = known.state.foreign(attributes) if known is not None else attributes
            if foreign:
                self._foreign[name] = {attribute: msgspec.Raw(bytes(raw)) for attribute, raw in foreign.items()}
        for put in puts:
            put()
        self.versions = found.versions
        self._checked = found.checked
        self._admit()


def _named(objects: Any) -> Iterator[tuple[str, Replicated]]:
    """Each object with its name. Raises `WrongClass`, `WrongArgument`."""
    if isinstance(objects, Replicated):
        objects = [objects]
    elif isinstance(objects, type):
        check_object("state_machine", objects)
    elif isinstance(objects, str) or not isinstance(objects, Sequence | Mapping):
        raise WrongArgument("state_machine", objects, "a StateMachine, a Replicated, or a list or dict of these")
    by_name = isinstance(objects, Mapping)
    pairs = list(objects.items()) if by_name else [(name_in_cluster(each), each) for each in objects]
    seen = set()
    for name, instance in pairs:
        check_object(name, instance)
        if type(name) is not str or not name.isidentifier() or name.startswith("replog"):
            raise WrongClass(f"{name!r:.80} is no name for an object; use another word, as for a variable")
        if name in seen:
            raise WrongClass(
                f"there are two objects {name}; give them names: {{'first': {name}(), 'second': {name}()}}"
            )
        seen.add(name)
        yield name, instance


def _nothing() -> None:
    pass
