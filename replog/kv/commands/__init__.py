"""The commands, queries and results of the key-value store, and their encoding.

A plain put and a get are the most frequent requests, so they have a compact encoding. Everything
else is a kind byte followed by one of this package's classes in msgpack::

    command    | 1 u8 | key length u8 | key | value ...        a put
               | 3 u8 | key length u16 | key | value ...       a put of a longer key
               | 2 u8 | msgpack ...                            any other
    result     | revision u64 |                                of a put
               | msgpack of an `Answer` ...                    of any other
    query      | 1 u8 | key ...                                a get
               | 2 u8 | msgpack ...                            `Range`, `Changes`, or a
                                                               `Transaction` that only reads
    answer     | revision u64 | value ...                      to a get; revision 0: absent
               | msgpack of an `Answer` ...                    to any other

Integers are little-endian.

The *revision* is a store-wide counter that orders all writes. It starts at 1 and increases by one
with each command that changes a key. All writes of a transaction share one revision.

A key range includes `key` and excludes `end`. An empty `end` selects only `key`, and `TO_THE_END`
(a single zero byte) selects all keys from `key` on. These are etcd's terms and rules, so that one
store can serve both kinds of client.
"""

from replog.kv.commands.encoding import (
    GET,
    LONG_PUT,
    OTHER,
    PUT,
    PUT_HEAD_BYTES,
    decode_answer,
    decode_command,
    decode_found,
    decode_query,
    decode_revision,
    encode_answer,
    encode_checked,
    encode_command,
    encode_get,
    encode_put,
    encode_query,
    for_admins,
    value_at,
)
from replog.kv.commands.requests import (
    ANSWER_BYTES_MAX,
    HISTORY_BYTES_MAX,
    KEY_BYTES_MAX,
    KEYS_SCANNED_MAX,
    OPERATIONS_MAX,
    PAGE_BYTES_MAX,
    PAGE_ITEMS_MAX,
    TO_THE_END,
    TOO_DEEP,
    TTL_SECONDS_MAX,
    Adopt,
    Alarm,
    Changes,
    Command,
    Compact,
    Compare,
    Delete,
    Field,
    Grant,
    InvalidCommand,
    Item,
    Keep,
    Operation,
    Order,
    Put,
    Range,
    Relation,
    Renew,
    Revoke,
    Transaction,
    check_key,
    end_of,
    is_too_deep,
    is_within,
    new_lease_id,
    only_reads,
)
from replog.kv.commands.results import (
    Answer,
    CasResult,
    Changed,
    Decided,
    Deleted,
    Done,
    Found,
    Leased,
    Result,
    Written,
)

__all__ = [
    "ANSWER_BYTES_MAX",
    "GET",
    "HISTORY_BYTES_MAX",
    "KEYS_SCANNED_MAX",
    "KEY_BYTES_MAX",
    "LONG_PUT",
    "OPERATIONS_MAX",
    "OTHER",
    "PAGE_BYTES_MAX",
    "PAGE_ITEMS_MAX",
    "PUT",
    "PUT_HEAD_BYTES",
    "TOO_DEEP",
    "TO_THE_END",
    "TTL_SECONDS_MAX",
    "Adopt",
    "Alarm",
    "Answer",
    "CasResult",
    "Changed",
    "Changes",
    "Command",
    "Compact",
    "Compare",
    "Decided",
    "Delete",
    "Deleted",
    "Done",
    "Field",
    "Found",
    "Grant",
    "InvalidCommand",
    "Item",
    "Keep",
    "Leased",
    "Operation",
    "Order",
    "Put",
    "Range",
    "Relation",
    "Renew",
    "Result",
    "Revoke",
    "Transaction",
    "Written",
    "check_key",
    "decode_answer",
    "decode_command",
    "decode_found",
    "decode_query",
    "decode_revision",
    "encode_answer",
    "encode_checked",
    "encode_command",
    "encode_get",
    "encode_put",
    "encode_query",
    "end_of",
    "for_admins",
    "is_too_deep",
    "is_within",
    "new_lease_id",
    "only_reads",
    "value_at",
]
