"""The commands, queries and responses of the event log. Format 1 is frozen.

A request is `PREFIX`, whose last byte is the format, and a MessagePack array that begins with the
tag of its class. A response is a MessagePack value, or `_REFUSED` and an array that describes an
error. A *number* is a version if the request names a stream, and otherwise a position.
"""

from __future__ import annotations

from typing import Annotated, Any, Final, TypeVar

from msgspec import DecodeError, Meta, Struct
from msgspec.msgpack import Decoder, Encoder, decode

from replog.errors import (
    AlreadyCommitted,
    ConfigError,
    LeaseLost,
    PositionUnknown,
    RecordsRemoved,
    ReplogError,
    VersionConflict,
)

PREFIX: Final = b"EV\x01"
NAME_LENGTH_MAX: Final = 512
NUMBER_MAX: Final = 2**62
UNCHANGED: Final = 0
BATCH_RECORDS_MAX: Final = 32_768
"""An atomic batch is applied in one call, which must not delay heartbeats."""
_REFUSED: Final = b"\xc1"
"""No MessagePack value begins with this byte."""
_ERRORS: Final = {
    each.__name__: each
    for each in (AlreadyCommitted, ConfigError, LeaseLost, PositionUnknown, RecordsRemoved, VersionConflict)
}

_T = TypeVar("_T")
Name = Annotated[str, Meta(min_length=1, max_length=NAME_LENGTH_MAX)]
Number = Annotated[int, Meta(ge=0, le=NUMBER_MAX)]

encode: Final = Encoder().encode


class Message(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """A field of a later format is refused, because ignoring it would change the meaning."""


class Anchor(Message, frozen=True):
    """A record that the client has seen. A request with an anchor fails in another history."""

    position: Number
    history: Number


class Commit(Message, frozen=True):
    """The consumer has processed everything up to `number`, which is the record at `anchor`."""

    consumer: Name
    holder: Number
    number: Number
    anchor: Anchor


# -- Commands --


class Append(Message, frozen=True, tag=1):
    """Store all `(stream, data)` and the commit, or nothing. Returns the first position."""

    records: Annotated[list[tuple[Name, bytes]], Meta(max_length=BATCH_RECORDS_MAX)]
    expected_versions: Annotated[dict[Name, Number], Meta(max_length=BATCH_RECORDS_MAX)]
    commit: Commit | None
    sent_ms: Number = 0
    """The client's Unix time, for a new cluster whose leader does not log its own clock yet."""


class Claim(Message, frozen=True, tag=2):
    """Hold a consumer, and create it if needed. Returns its next number; None if it is held."""

    consumer: Name
    holder: Number
    ttl_ms: Number
    stream: Name | None
    start: Number | None


class Renew(Message, frozen=True, tag=3):
    """Returns True if the consumer starts at whichever record is the oldest; otherwise None."""

    consumer: Name
    holder: Number


class Release(Message, frozen=True, tag=4):
    consumer: Name
    holder: Number


class DeleteConsumer(Message, frozen=True, tag=5):
    """Returns whether the consumer existed."""

    consumer: Name


class SetRetention(Message, frozen=True, tag=6):
    """None removes a limit, and `UNCHANGED` leaves it as it is."""

    max_age_ms: Number | None
    max_bytes: Number | None


class ResetConsumer(Message, frozen=True, tag=7):
    """Continue at the number `start`, or else the oldest. Returns whether the consumer exists."""

    consumer: Name
    start: Number | None


# -- Queries --


class Read(Message, frozen=True, tag=16):
    """Returns a page: its records, the number to read next, and the last one in that direction.

    As a long poll, it waits until there is a record.
    """

    stream: Name | None
    start: Number | None
    since_ms: Number | None
    backwards: bool
    limit: Number
    anchor: Anchor | None


class GetVersion(Message, frozen=True, tag=17):
    stream: Name


class ListStreams(Message, frozen=True, tag=18):
    """Returns the next `(name, version)` pairs after the name `after`; none at the end."""

    prefix: str
    after: str


class GetInfo(Message, frozen=True, tag=19):
    pass


class ListConsumers(Message, frozen=True, tag=20):
    pass


class IsFree(Message, frozen=True, tag=21):
    """Returns whether a consumer has no holder. As a long poll, it waits for that."""

    consumer: Name


Command = Append | Claim | Renew | Release | DeleteConsumer | SetRetention | ResetConsumer
Query = Read | GetVersion | ListStreams | GetInfo | ListConsumers | IsFree
COMMANDS: Final[Decoder[Command]] = Decoder(Command)
QUERIES: Final[Decoder[Query]] = Decoder(Query)


class Refusal(Exception):
    """An expected outcome, such as a version conflict, for which the client raises `error`.

    A refusal is returned as a response. An exception from `apply` would reach the client only as
    text, and would be logged as a failure on every node.
    """

    def __init__(self, error: type[ReplogError], *arguments: object) -> None:
        self.response = _REFUSED + encode((error.__name__, arguments))


def pack(request: Command | Query) -> bytes:
    return PREFIX + encode(request)


def unpack(decoder: Decoder[_T], request: bytes) -> _T:
    """Raises `ValueError`, with a text that does not depend on the version of msgspec."""
    if request.startswith(PREFIX):
        try:
            return decoder.decode(request[len(PREFIX) :])
        except (DecodeError, ValueError):
            pass
    raise ValueError("this cluster hosts the event log, and the request is not valid in its format 1")


def result_of(response: bytes, decoder: Decoder[_T] | None = None) -> Any:
    """Decode a response, or raise the error of a `Refusal`."""
    if response.startswith(_REFUSED):
        name, arguments = decode(response[1:])
        raise _ERRORS[name](*arguments)
    return decode(response) if decoder is None else decoder.decode(response)
