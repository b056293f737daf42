"""`Changes`: the feed of applied commands, with calls decoded."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from types import MappingProxyType
from typing import Any, Final, NamedTuple, Self, TypeVar

import msgspec

from replog.cluster_version import NEWEST_VERSION
from replog.errors import ClientClosed, HistoryCompacted, IndexUnknown, QueryFailed, TryLater
from replog.objects.binding import name_in_cluster
from replog.objects.calls import CallDecoder, ObjectMethod, methods_of
from replog.objects.encoding import tags
from replog.objects.encoding.schema import names_in, split
from replog.objects.encoding.values import ValueCodec
from replog.objects.evolution.compatibility import decode_call
from replog.objects.evolution.lineage import CallReader, former_names
from replog.objects.evolution.versions import VERSIONS_QUERY, Tag, Versions, name_of, object_of
from replog.objects.replicated import Replicated
from replog.objects.stubs import make_stub
from replog.text.loggers import named_logger
from replog.types import INDEX_MAX, Applied, Index, LogIndex, Page, PageOfEpoch, Time, after_timer
from replog.validation.arguments import WrongArgument, check_number

logger = named_logger("replog")

_T = TypeVar("_T")
_POSITION: Final = re.compile(r"([0-9a-f]{32})?:([0-9]{1,19})(?::(.+))?")
"""The history, the index and, inside an entry, the last object whose `advance` was delivered."""
_RETRY_SECONDS: Final = 0.2


@dataclass(frozen=True, slots=True)
class Change:
    """A command that was applied."""

    index: Index
    """The command's log index. The runs of `advance` before a command have its index too."""
    time: Time
    """The cluster time, in milliseconds since the first entry."""
    command: bytes
    """The payload as stored in the log."""
    name: str
    """The name of a replicated object's command, such as `Flags.put`; otherwise empty."""
    arguments: Mapping[str, Any]
    """All arguments of the call by name, including defaults.

    If this application does not know the command, they are named `1`, `2` and so on. For the
    command of an object that is not followed, a record arrives as a dict.
    """
    history_id: str = field(default="", compare=False, repr=False)
    """The id of the cluster's history, as in `NodeStatus`; empty if the node does not report it."""

    @property
    def position(self) -> str:
        """What to save, so that `changes(since=position)` resumes after this change.

        A cluster that was recreated, recovered or restored since then refuses it.
        """
        return self.index.position if isinstance(self.index, LogIndex) else f"{self.history_id}:{self.index}"

    def __str__(self) -> str:
        given = ", ".join(f"{name}={value!r}" for name, value in self.arguments.items())
        return f"{self.name}({given})" if self.name else repr(self.command)


class Changes:
    """An async iterator over the commands applied after `index`.

    Iteration waits for the next change and ends only with an error. After a `break`, iterating
    again resumes at the same position.
    """

    def __init__(
        self,
        follow: Callable[[Index, Sequence[str]], Awaitable[Page]],
        since: Index | str | asyncio.Future[Index],
        objects: Sequence[Replicated] | None,
        query: Callable[[bytes], Awaitable[bytes]] | None = None,
        *,
        reconnect: bool = True,
        read_barrier: Callable[[], Awaitable[Index]] | None = None,
    ) -> None:
        """The functions are those of `ObjectAccess`. `since` may have to be fetched first.

        `objects` selects whose calls to report; None reports every command as bytes.
        """
        self._index: Index | None = None
        self._begin: asyncio.Future[Index] | None = None
        self._timer = ""
        """The last object whose `advance` in the entry after `_index` has been delivered."""
        self._history_id = ""
        self._reconnects = reconnect
        if isinstance(since, asyncio.Future):
            self._begin = since
        else:
            self._history_id, self._index, self._timer = _start_of(since)
        self._follow = follow
        self._read_barrier = read_barrier
        self._calls = _Calls(objects, query) if objects is not None else None
        self._names = tuple(self._calls.names) if self._calls is not None else ()
        self._page: Iterator[_Item] = iter(())
        self._upto = self._index or 0
        self._is_waiting = False
        self._epoch: int | None = None

    @property
    def index(self) -> LogIndex | None:
        """All changes up to this index have been delivered. May be None before the first step."""
        if self._index is None:
            return None
        index = LogIndex(self._index, self._history_id)
        return after_timer(index, index + 1, self._timer) if self._timer else index

    def _check_epoch(self, page: Page) -> None:
        """After a recovery the indexes that were followed may belong to other commands."""
        if isinstance(page, PageOfEpoch):
            if self._epoch not in (None, page.epoch):
                raise IndexUnknown(self._upto, page.upto, is_recovered=True)
            if page.history_id and self._history_id not in ("", page.history_id):
                raise IndexUnknown(self._upto, page.upto, is_foreign=True)
            self._epoch, self._history_id = page.epoch, page.history_id or self._history_id

    async def _patiently(self, ask: Callable[[], Awaitable[_T]]) -> _T:
        """The result of `ask`, which is repeated through an outage if the caller wants that."""
        failures = 0
        while True:
            try:
                return await ask()
            except TryLater as error:
                if not self._reconnects or isinstance(error, ClientClosed):
                    raise
                if (failures := failures + 1) == 2:  # the first may only be the closing of the client
                    logger.warning("the cluster is unavailable, so a stream of changes waits: %s", error)
            await asyncio.sleep(_RETRY_SECONDS)

    async def _first_index(self, fetching: asyncio.Future[Index]) -> Index:
        """A stream that was opened in an outage begins when that has ended."""
        try:
            return await asyncio.shield(fetching)
        except TryLater:
            if not self._reconnects or self._read_barrier is None:
                raise
        return await self._patiently(self._read_barrier)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Change:
        if self._is_waiting:
            raise RuntimeError("another task is iterating over these changes; call `changes` once per task")
        self._is_waiting = True
        try:
            if self._begin is not None:
                self._upto = await self._first_index(self._begin)
                self._begin = None
            while True:
                for item in self._page:
                    try:
                        change = _undecoded(item.command) if self._calls is None else self._calls.read(item)
                    except _UnknownSignature as unknown:
                        assert self._calls is not None
                        self._page = iter([item, *self._page])  # the wait may be cancelled
                        await self._patiently(partial(self._calls.learn, unknown.args[0]))
                        break
                    index = LogIndex(item.command.index, self._history_id)
                    self._index, self._timer = index - bool(item.timer), item.timer
                    if change is not None:
                        object.__setattr__(change, "history_id", self._history_id)  # no one has seen it yet
                        object.__setattr__(
                            change, "index", after_timer(index, index, item.timer) if item.timer else index
                        )
                        return change
                else:
                    if self._index != self._upto:
                        self._index, self._timer = self._upto, ""
                    try:
                        page = await self._patiently(partial(self._follow, self._upto, self._names))
                    except HistoryCompacted as error:
                        error.oldest = LogIndex(error.oldest, self._history_id)
                        raise
                    self._check_epoch(page)
                    items = _items_of(page, self._calls, delivered=(self._upto + 1, self._timer))
                    self._page, self._upto = iter(items), page.upto
        finally:
            self._is_waiting = False


class _Item(NamedTuple):
    """A command, or a run of `advance` that has changed another object."""

    command: Applied
    is_indirect: bool = False
    """It has changed a followed object, although it may belong to another."""
    timer: str = ""


def _items_of(page: Page, calls: _Calls | None, delivered: tuple[Index, str]) -> list[_Item]:
    """`delivered` is the index and the object of the last `advance` that the reader has had."""
    indirect = [each for each in PageOfEpoch.indirect_of(page) if calls is not None and calls.follows(each.changed)]
    indexes = {each.index for each in indirect if not each.timer}
    items = [_Item(each, each.index in indexes) for each in page.commands]
    if timers := {(each.index, each.timer): each.time for each in indirect if each.timer}:
        due = ((index, name, time) for (index, name), time in timers.items() if (index, name) > delivered)
        items += (_Item(Applied(index, time, b""), True, name) for index, name, time in due)
        items.sort(key=lambda each: (each.command.index, not each.timer, each.timer))  # timers run first
    return items


def _start_of(since: Index | str) -> tuple[str, Index, str]:
    """Return the history, the last complete index, and the last timer delivered of the next entry.

    A plain index is refused, since in a recreated cluster it would skip that many changes.
    """
    timer = ""
    if isinstance(since, str) and (found := _POSITION.fullmatch(since.strip())) is not None:
        timer = found[3] or ""
        since = LogIndex(int(found[2]) - bool(timer), found[1] or "")
    elif isinstance(since, LogIndex) and since.position.count(":") > 1:
        return _start_of(since.position)
    if not (isinstance(since, LogIndex) or (type(since) is int and since == 0)):
        raise WrongArgument(
            "since",
            since,
            "the `position` of a change, the index from `read_with_index`, or 0; save `position`, since a plain index"
            " does not say which cluster it is from",
        )
    check_number("since", int(since), 0, INDEX_MAX)
    return since.history_id if isinstance(since, LogIndex) else "", int(since), timer


_ANY: Final = ValueCodec("an argument", Any)
_NO_ARGUMENTS: Final[Mapping[str, Any]] = MappingProxyType({})


class _Calls:
    """Decodes calls to the commands of some objects."""

    def __init__(self, objects: Sequence[Replicated], query: Callable[[bytes], Awaitable[bytes]] | None) -> None:
        for each in objects:
            if not isinstance(each, Replicated):
                raise WrongArgument("objects", each, "replicated objects, as in `node.changes(flags)`")
            make_stub(each)
        self.names = {name_in_cluster(each) for each in objects}
        self._objects = {name: each for each in objects for name in _all_names(each)}
        self._methods = {
            call_type: method for each in objects for method in _commands_of(each) for call_type in method.call_types
        }
        self._decode = CallDecoder(self._methods.values(), lambda: NEWEST_VERSION)
        self._query = query
        self._foreign: dict[Tag, tuple[CallReader | None, list[str] | None]] = {}
        """For each tag of another version: the method that reads it, and its parameter names."""

    def follows(self, name: str) -> bool:
        return name in self._objects

    def read(self, item: _Item) -> Change | None:
        """Returns None for a call that changed only other objects. Raises `_UnknownSignature`."""
        command = item.command
        if item.timer:
            return Change(command.index, command.time, b"", f"{item.timer}.advance", {"time": command.time})
        try:
            call = self._decode(command.payload)
        except msgspec.DecodeError:
            return self._read_foreign(command, is_indirect=item.is_indirect)
        return _change(command, self._methods[type(call)], call)

    def _read_foreign(self, command: Applied, *, is_indirect: bool) -> Change | None:
        """A call of another object, or of another version of the application."""
        tag, arguments = decode_call(command.payload)
        if tag is None or not (is_indirect or object_of(tag) in self._objects):
            return None
        if tag not in self._foreign:
            raise _UnknownSignature(tag)
        reader, names = self._foreign[tag]
        if reader is not None:
            call = None
            if names is not None and len(names) == len(arguments):
                call = reader.read(dict(zip(names, arguments, strict=True)))
            elif len(arguments) <= len(reader.method.command.positional):
                call = reader.method.read_foreign(dict(zip(reader.method.parameters, arguments, strict=False)))
            if call is not None:
                return _change(command, reader.method, call)
        if object_of(tag) in self._objects or names is None or len(names) != len(arguments):
            names = [str(number) for number in range(1, len(arguments) + 1)]
        values = {name: _ANY.decode(tags.write(value)) for name, value in zip(names, arguments, strict=True)}
        return Change(command.index, command.time, command.payload, name_of(tag), values)

    async def learn(self, tag: Tag) -> None:
        """Find the method for `tag`, and fetch its recorded parameter names."""
        instance, name = self._objects.get(object_of(tag)), split(tag)[1]
        readers = [] if instance is None else [CallReader(instance.__class__, it) for it in _commands_of(instance)]
        reader = next((each for each in readers if name in (split(each.method.tag)[1], *each.schema.former)), None)
        parameters = None
        if (reader is not None or instance is None) and self._query is not None:
            with suppress(QueryFailed):  # an earlier release records none
                versions = msgspec.msgpack.decode(await self._query(VERSIONS_QUERY), type=Versions)
                parameters = versions.parameters.get(tag)
        self._foreign[tag] = (reader, names_in(parameters) if parameters is not None else None)


class _UnknownSignature(Exception):
    """`_Calls.learn` must be called with the argument, a tag."""


def _all_names(instance: Replicated) -> list[str]:
    name = name_in_cluster(instance)
    return [name, *former_names(name, instance)]


def _commands_of(instance: Replicated) -> list[ObjectMethod]:
    return [method for method in methods_of(name_in_cluster(instance), instance).values() if method.kind == "command"]


def _change(command: Applied, method: ObjectMethod, call: msgspec.Struct) -> Change:
    arguments = dict(zip(method.parameters, msgspec.structs.astuple(call), strict=True))
    return Change(command.index, command.time, command.payload, method.name, arguments)


def _undecoded(command: Applied) -> Change:
    return Change(command.index, command.time, command.payload, "", _NO_ARGUMENTS)
