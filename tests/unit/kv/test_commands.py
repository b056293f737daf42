"""The bytes of the key-value store's commands, queries and answers."""

import contextlib
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from replog.kv import commands
from replog.kv.commands import InvalidCommand, Put, Range, Transaction, encode_command, end_of, is_within
from replog.kv.store import KeyValueStore
from replog.kv.transactions import check_operation

from .operations import any_command

_OTHER = bytes((commands.OTHER,))


@given(any_command)
def test_a_command_survives_its_bytes(command: commands.Command) -> None:
    assert commands.decode_command(encode_command(command)) == command


@given(st.integers(1, 600), st.binary(max_size=20))
def test_a_put_survives_its_bytes_whatever_the_length_of_its_key(key_bytes: int, value: bytes) -> None:
    assert commands.decode_command(commands.encode_put(b"k" * key_bytes, value)) == Put(b"k" * key_bytes, value)


@given(st.one_of(st.binary(max_size=60), st.binary(max_size=60).map(_OTHER.__add__)))
def test_random_bytes_raise_no_other_error_than_the_named_one(payload: bytes) -> None:
    """Some of them are valid: any eight bytes are a revision."""
    for decode in (
        commands.decode_command,
        commands.decode_query,
        commands.decode_answer,
        commands.decode_revision,
        commands.decode_found,
    ):
        with contextlib.suppress(InvalidCommand):
            decode(payload)


_UNKNOWN_KIND = st.binary(max_size=60).filter(lambda data: data[:1] not in (b"\1", b"\2", b"\3"))
_NOT_MSGPACK = st.binary(max_size=60).map(b"\xc1".__add__)
_ENCODED = any_command.map(encode_command).filter(lambda data: data.startswith(_OTHER))
_INVALID_REQUEST = st.one_of(
    _UNKNOWN_KIND,
    _NOT_MSGPACK.map(_OTHER.__add__),
    _ENCODED.map(lambda data: data[:-1]),
    _ENCODED.map(lambda data: data + b"\0"),
)
_GARBAGE = {
    commands.decode_command: _INVALID_REQUEST,
    commands.decode_query: _INVALID_REQUEST,
    commands.decode_answer: _NOT_MSGPACK | st.text().map(msgspec.msgpack.encode),
    commands.decode_revision: st.binary(max_size=7) | st.binary(min_size=9),
    commands.decode_found: st.binary(max_size=7),
}


@pytest.mark.parametrize("decode", _GARBAGE)
@given(data=st.data())
def test_garbage_is_refused_with_the_named_error(decode: Any, data: st.DataObject) -> None:
    payload = data.draw(_GARBAGE[decode])
    with pytest.raises(InvalidCommand):
        decode(payload)


@pytest.mark.parametrize(
    ("payload", "says"),
    [
        (b"", r"no command of the key-value store, which this cluster runs \(kind 0\)"),
        (b"\x09\x01k", r"no command of the key-value store, .* \(kind 9\)"),
        (b"\x01", "put of 1 bytes; at least 2"),
        (b"\x01\x00value", "key of 0 bytes; allowed are 1 to 65535"),
        (b"\x01\x05k", "key of 5 bytes in a command of 3 bytes"),
        (b"\x03\x05\x01k", "key of 261 bytes in a command of 4 bytes"),
        (_OTHER + msgspec.msgpack.encode([99, b"k"]), "Invalid value 99"),
        (_OTHER + msgspec.msgpack.encode([2, "text", b"v"]), "got `str`"),
    ],
)
def test_a_malformed_command_is_refused_by_what_is_wrong(payload: bytes, says: str) -> None:
    with pytest.raises(InvalidCommand, match=says):
        commands.decode_command(payload)


@pytest.mark.parametrize("revision", [2**70, "3", True])
def test_a_command_that_no_node_would_take_is_refused_before_it_is_sent(revision: Any) -> None:
    with pytest.raises(InvalidCommand, match=r"Compact.revision: a number has more than 64 bits|Expected `int`"):
        commands.encode_checked(commands.Compact(revision))


def test_transactions_that_are_too_deep_are_refused_alike_however_deep_they_are() -> None:
    """Python's own limit depends on who calls. So no node may notice it before another one."""
    said = set()
    for depth in (17, 100, 100_000):
        payload = _OTHER + b"\x94\x04\x90\x91" * depth + b"\x94\x04\x90\x90\x90" + b"\x90" * depth
        (result,) = KeyValueStore().apply_batch(1, 1, 0, [payload])
        said.add(repr(result))

    assert said == {repr(result)}
    assert "transactions within transactions; allowed are 16" in repr(result)


def test_sixteen_levels_of_transactions_are_allowed() -> None:
    transaction = Transaction([], [Put(b"k", b"v")])
    for _ in range(15):
        transaction = Transaction([], [transaction])

    check_operation(transaction)
    with pytest.raises(InvalidCommand, match="within transactions"):
        check_operation(Transaction([], [transaction]))


@given(st.binary(max_size=3), st.binary(min_size=1, max_size=4))
def test_the_range_of_a_prefix_has_the_keys_that_begin_with_it(prefix: bytes, key: bytes) -> None:
    assert is_within(key, prefix or b"\0", end_of(prefix)) == key.startswith(prefix)


def test_a_range_survives_its_bytes() -> None:
    wanted = Range(key=b"a", end=b"b", limit=7, revision=5, order=commands.Order.DESCENDING, keys_only=True)

    assert commands.decode_query(commands.encode_query(wanted)) == wanted
    assert commands.decode_query(commands.encode_get(b"key")) == b"key"
