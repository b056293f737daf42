"""What the client's classes share: the checks of arguments, and the sending of requests."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Any, Final, Protocol, TypeVar

from msgspec.msgpack import Decoder

from replog.errors import (
    ClientClosed,
    ConfigError,
    OutcomeUnknown,
    QueryFailed,
    SessionExpired,
    TryElsewhere,
    TryLater,
    Unavailable,
)
from replog.events.protocol import (
    BATCH_RECORDS_MAX,
    NAME_LENGTH_MAX,
    NUMBER_MAX,
    Append,
    AppendFull,
    Commit,
    FullRecord,
    result_of,
)
from replog.events.values import NewRecord
from replog.system.wall_clock import unix_ms
from replog.text.loggers import named_logger
from replog.types import Consistency
from replog.validation.arguments import WrongArgument, check_bytes, check_number, check_type

logger = named_logger("replog")

_T = TypeVar("_T")
PAUSE_SECONDS_MIN: Final = 0.05
_PAUSE_SECONDS_MAX: Final = 1.0
_FAILURES_OF_A_NODE: Final = ("StateCorrupt", "LocalFailure", "Unavailable")


class Access(Protocol):
    """A `ReplogClient`, a `Node`, a `ThreadedNode`, or an application's wrapper around one."""

    async def propose(self, command: bytes, *, timeout: float | None = None) -> bytes: ...

    async def query(self, request: bytes, consistency: Consistency = "linearizable") -> bytes: ...

    async def long_poll(self, request: bytes) -> bytes: ...


def check_name(what: str, name: object) -> None:
    if not isinstance(name, str):
        raise WrongArgument(what, name, "str")
    if not 0 < len(name) <= NAME_LENGTH_MAX:
        raise ConfigError(what, name, f"a name of 1 to {NAME_LENGTH_MAX} characters")
    if not _is_unicode(name):
        raise ConfigError(what, name, "a name that is valid Unicode")


def _is_unicode(text: str) -> bool:
    return text.isascii() or not any("\ud800" <= each <= "\udfff" for each in text)


def check_optional(what: str, number: int | None, least: int = 0) -> None:
    if number is not None:
        check_number(what, number, least, NUMBER_MAX)


def checked_record(stream: str, data: bytes, record_id: str | None, headers: Mapping[str, str] | None) -> FullRecord:
    check_name("stream", stream)
    check_bytes("data", data)
    if record_id is not None:
        check_name("id", record_id)
    if headers is None:
        return stream, data, record_id, {}
    check_type("headers", headers, Mapping)
    for name, value in headers.items():
        check_name("the name of a header", name)
        check_type(f"the header {name!r}", value, str)
        if not _is_unicode(value):
            raise WrongArgument(f"the header {name!r}", value, "valid Unicode")
    return stream, data, record_id, dict(headers)


def checked_append(
    records: Iterable[tuple[str, bytes] | NewRecord],
    expected_versions: Mapping[str, int] | None,
    commit: Commit | None = None,
) -> Append | AppendFull:
    """Return an `Append`, which is more compact, unless a record has an id or headers."""
    pairs: list[Any] = list(records)
    is_full = False
    for number, pair in enumerate(pairs):
        if isinstance(pair, (tuple, list)) and len(pair) == 2:
            check_name("stream", pair[0])
            check_bytes("data", pair[1])
        elif isinstance(pair, NewRecord):
            full = checked_record(pair.stream, pair.data, pair.id, pair.headers)
            is_full |= any(full[2:])
            pairs[number] = full if is_full else full[:2]
        else:
            raise WrongArgument("a record", pair, "a pair of stream and data, or a NewRecord")
    if expected_versions is not None:
        check_type("expected_versions", expected_versions, Mapping)
    expected = dict(expected_versions or {})
    for stream, version in expected.items():
        check_name("stream", stream)
        check_number("expected version", version, 0, NUMBER_MAX)
    if (count := max(len(pairs), len(expected))) > BATCH_RECORDS_MAX:
        raise ConfigError("the size of an atomic batch", count, f"at most {BATCH_RECORDS_MAX} records")
    if is_full:
        return AppendFull(
            [each if len(each) > 2 else (each[0], each[1], None, {}) for each in pairs], expected, commit, unix_ms()
        )
    return Append(pairs, expected, commit, unix_ms())


async def answer_of(query: Awaitable[bytes], decoder: Decoder[Any] | None = None) -> Any:
    """The decoded response. A node whose disk has failed stops, so another can answer later."""
    try:
        return result_of(await query, decoder)
    except QueryFailed as failure:
        if failure.kind in _FAILURES_OF_A_NODE:
            raise Unavailable(f"a node could not read its files ({failure.detail}); try again") from failure
        raise


async def outcome_of(proposal: Awaitable[bytes], decoder: Decoder[Any] | None = None) -> Any:
    """The decoded result of a command."""
    return result_of(await proposal, decoder)


def unknown_consumer(name: str) -> ConfigError:
    return ConfigError("name", name, "the name of an existing consumer")


async def through_outages(attempt: Callable[[], Awaitable[_T]]) -> _T:
    """Repeat an idempotent request with exponential backoff, until the cluster answers."""
    pause = PAUSE_SECONDS_MIN
    while True:
        try:
            return await attempt()
        except ClientClosed:
            raise
        except (TryLater, TryElsewhere, OutcomeUnknown, SessionExpired) as error:
            # After a close, the next attempt raises `ClientClosed`.
            if pause == PAUSE_SECONDS_MIN and "this client was closed" not in str(error):
                logger.warning("the event log is waiting for its cluster: %s", error)
            await asyncio.sleep(pause)
            pause = min(2 * pause, _PAUSE_SECONDS_MAX)
