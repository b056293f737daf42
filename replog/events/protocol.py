"""The commands, queries and responses of the event log. Format 1 is frozen.

A request is `PREFIX`, whose last byte is the format, and a MessagePack array that begins with the
tag of its class. A response is a MessagePack value, or `_REFUSED` and an array that describes an
error. A *number* is a version if the request names a stream, and otherwise a position.

A request never changes once it is released. `replog.events.rules` says which commands exist at each
cluster version.
"""

from __future__ import annotations

from hashlib import blake2b
from typing import Annotated, Any, Final, TypeVar

from msgspec import DecodeError, Meta, Struct
from msgspec.msgpack import Decoder, Encoder, decode

from replog.errors import (
    AlreadyCommitted,
    ConfigError,
    IdConflict,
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
UNKNOWN_REQUEST: Final = "this cluster hosts the event log, and the request is not valid in its format 1"
CONSUMER_HEADER: Final = "replog-consumer"
DEAD_LETTERS_HEADER: Final = "replog-dead-letter-stream"
"""A dead letter names who gave up, and its own stream, to tell it from a later copy."""
STREAM_HEADER: Final = "replog-stream"
_REFUSED: Final = b"\xc1"
"""No MessagePack value begins with this byte."""
_ERRORS: Final = {
    each.__name__: each
    for each in (AlreadyCommitted, ConfigError, IdConflict, LeaseLost, PositionUnknown, RecordsRemoved, VersionConflict)
}

_T = TypeVar("_T")
Name = Annotated[str, Meta(min_length=1, max_length=NAME_LENGTH_MAX)]
Number = Annotated[int, Meta(ge=0, le=NUMBER_MAX)]
PlainRecord = tuple[Name, bytes]
FullRecord = tuple[Name, bytes, Name | None, dict[str, str]]
"""The stream, the data, the id and the headers."""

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


class Source(Message, frozen=True):
    """A shared consumer, with the streams that its worker expects it to have."""

    consumer: Name
    stream: Name | None
    prefix: str


class Offer(Message, frozen=True):
    """The number and the stream's key of a pool's records from `start` to before `end`."""

    start: Number
    end: Number
    anchor: Anchor
    records: list[tuple[Number, bytes]]

    @property
    def only_passes(self) -> bool:
        """Whether an offer of positions reaches the end of the log without a record."""
        return not self.records and self.end > self.anchor.position


class Delivery(Message, frozen=True):
    """A record that a worker has taken. Results are cached in snapshots, so it has no data."""

    number: Number
    attempt: Number
    anchor: Anchor


class Assignment(Delivery, frozen=True):
    """A `Delivery` with the ways in which the earlier attempts have ended."""

    retries: Number = 0
    stops: Number = 0
    is_suspect: bool = False
    """The worker of the last attempt has failed with several records, so the cause is unknown."""
    has_more: bool = True
    """Another record is free, or will be after this one's commit."""
    letter: tuple[Number, Anchor] | None = None
    """For a redelivered record: the position of its dead letter, and its own anchor."""
    expired: Number = 0
    """The records that the consumer has skipped since its last reset, because they had expired."""


class Backoffs(Message, frozen=True):
    """A page of the records of a shared consumer that wait for their next attempt."""

    stream: Name | None
    """The consumer's stream, which says whether the numbers are versions or positions."""
    records: list[tuple[Assignment, int]]
    """The last attempt of each record, and the Unix time of the next one in milliseconds."""


class ErasureStatus(Message, frozen=True):
    completed_index: Number
    """The index of the node's first checkpoint without the erased data; 0 until there is one."""
    problem: str


# -- Commands --


class Append(Message, frozen=True, tag=1):
    """Store all `(stream, data)` and the commit, or nothing. Returns the first position."""

    records: Annotated[list[PlainRecord], Meta(max_length=BATCH_RECORDS_MAX)]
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


# -- Commands of cluster version 14 --


class AppendFull(Message, frozen=True, tag=8):
    """As `Append`, but skip the records whose id is known. Returns the position of each record."""

    records: Annotated[list[FullRecord], Meta(max_length=BATCH_RECORDS_MAX)]
    expected_versions: Annotated[dict[Name, Number], Meta(max_length=BATCH_RECORDS_MAX)]
    commit: Commit | None
    sent_ms: Number = 0


class Join(Claim, frozen=True, tag=9):
    """As `Claim`. A shared consumer is only created or converted, and is not held."""

    prefix: str
    is_shared: bool


class Take(Message, frozen=True, tag=10):
    """Returns a `Delivery`, or None if no record is free. A repeated ticket gets the same one."""

    source: Source
    holder: Number
    ticket: Number
    ttl_ms: Number
    offer: Offer | None


class Leave(Message, frozen=True, tag=11):
    """Give back a worker's records. No handler has seen the one of `unused_ticket`."""

    consumer: Name
    holder: Number
    unused_ticket: Number
    has_failed: bool


class DeleteStream(Message, frozen=True, tag=12):
    """Delete the records before a version, or all. Returns whether any were not deleted yet."""

    stream: Name
    before_version: Number | None
    expected_version: Number | None


class Erase(Message, frozen=True, tag=13):
    """Have each node overwrite the deleted records. Returns the number for `GetErasure`."""


class LimitExpiredStreams(Message, frozen=True, tag=14):
    count: Number | None


# -- Commands of cluster version 15 --


class Assign(Take, frozen=True, tag=32):
    """As `Take`, but returns an `Assignment`, or only its `expired` if no record is free."""


class Extend(Message, frozen=True, tag=33):
    """Renew the records of some tickets, and free others. Returns the kept ones that are lost."""

    consumer: Name
    holder: Number
    ttl_ms: Number
    kept: list[Number]
    overdue: list[Number]


class Retry(Message, frozen=True, tag=34):
    """End an attempt, unless it has ended already. The next one begins after the delay."""

    consumer: Name
    holder: Number
    ticket: Number
    delay_ms: Number


class Stop(Leave, frozen=True, tag=35):
    """As `Leave`, for a worker that was cancelled. `Assignment.stops` counts those attempts."""


class SettleLetters(Message, frozen=True, tag=36):
    """Redeliver some dead letters before a position, or discard all of those.

    Returns their number, or None if the consumer does not exist.
    """

    consumer: Name
    before: Number
    redelivers: bool


class AcceptLoss(Message, frozen=True, tag=37):
    """Move a consumer past the expired records, and never back. Returns whether it exists."""

    consumer: Name


# -- Commands of cluster version 16 --


class EndBackoffs(Message, frozen=True, tag=38):
    """Free the records in backoff. Returns their number, or None if there is no such consumer."""

    consumer: Name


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


class Scan(Read, frozen=True, tag=22):
    """As `Read`, for the streams that begin with `prefix`. A page may be empty before the end.

    The result has a fourth item: the anchor of the last record that was searched, or None.
    """

    prefix: str


class GetOffer(Message, frozen=True, tag=23):
    """Returns an `Offer`, or else whether a record is free. As a long poll, it waits for either."""

    source: Source


class GetDetails(Message, frozen=True, tag=24):
    """As `GetInfo`, with all fields of `LogInfo`. One of them differs by node."""


class GetErasure(Message, frozen=True, tag=25):
    """Returns the `ErasureStatus` of the node that answers."""

    erasure: Number


class GetClusterVersion(Message, frozen=True, tag=26):
    """A worker asks before it uses version 15, since every node would log a refused command."""


class Follow(Scan, frozen=True, tag=27):
    """As `Scan`, for a subscriber that has all records of its stream up to `searched`.

    It continues there even if the stream was forgotten since, and its versions began again. At the
    end of the stream, the result's anchor is the next value for `searched`.
    """

    searched: Anchor | None


class ListBackoffs(Message, frozen=True, tag=28):
    """Returns the next `Backoffs` after a number, or None if the consumer does not exist."""

    consumer: Name
    after: Number


_CommandBefore14 = Append | Claim | Renew | Release | DeleteConsumer | SetRetention | ResetConsumer
_CommandBefore15 = _CommandBefore14 | AppendFull | Join | Take | Leave | DeleteStream | Erase | LimitExpiredStreams
_CommandBefore16 = _CommandBefore15 | Assign | Extend | Retry | Stop | SettleLetters | AcceptLoss
Command = _CommandBefore16 | EndBackoffs
_LogQuery = Read | Scan | Follow | GetVersion | ListStreams | GetInfo | GetDetails | GetErasure | GetClusterVersion
Query = _LogQuery | ListConsumers | IsFree | GetOffer | ListBackoffs
COMMANDS_BEFORE_14: Final[Decoder[Command]] = Decoder(_CommandBefore14)
COMMANDS_BEFORE_15: Final[Decoder[Command]] = Decoder(_CommandBefore15)
COMMANDS_BEFORE_16: Final[Decoder[Command]] = Decoder(_CommandBefore16)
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
    raise ValueError(UNKNOWN_REQUEST)


def result_of(response: bytes, decoder: Decoder[_T] | None = None) -> Any:
    """Decode a response, or raise the error of a `Refusal`."""
    if response.startswith(_REFUSED):
        name, arguments = decode(response[1:])
        raise _ERRORS[name](*arguments)
    return decode(response) if decoder is None else decoder.decode(response)


def dead_letters_of(consumer: str, stream: str) -> str:
    """Return the default stream for the records of `stream` that `consumer` has given up."""
    name = f"dead/{consumer}/{stream}"
    digest = blake2b(name.encode(), digest_size=16).hexdigest()
    return name if len(name) <= NAME_LENGTH_MAX else name[: NAME_LENGTH_MAX - len(digest)] + digest


def describe_hold(commit: Commit) -> str:
    """Name a worker's hold on a record, for `LeaseLost`."""
    return f"the hold of consumer {commit.consumer!r} on position {commit.anchor.position}"
