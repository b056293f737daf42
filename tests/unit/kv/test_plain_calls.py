"""The calls that are written and read by hand are the same bytes that protobuf makes of them."""

from __future__ import annotations

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from replog.kv.commands import encode_put
from replog.kv.etcd.convert import key_value
from replog.kv.etcd.plain import Headers, command_of, commands_of, event, found_one, key_of, watch_id
from replog.kv.versions.version import Version
from replog.rpc.etcd import api_pb2 as pb

NUMBERS = st.integers(1, 2**63 - 1) | st.integers(1, 300)
KEYS = st.binary(min_size=1, max_size=127)


@given(KEYS, st.binary(max_size=300) | st.integers(0, 16_383).map(bytes))
def test_a_put_of_a_value_is_the_command_that_protobuf_would_give(key: bytes, value: bytes) -> None:
    assert command_of(pb.PutRequest(key=key, value=value).SerializeToString()) == encode_put(key, value)


@given(
    st.builds(
        pb.PutRequest,
        key=st.binary(max_size=200),
        value=st.binary(max_size=20) | st.just(bytes(16_384)),
        lease=st.integers(-(2**63), 2**63 - 1),
        prev_kv=st.booleans(),
        ignore_value=st.booleans(),
        ignore_lease=st.booleans(),
    )
)
def test_a_put_with_anything_else_is_left_to_protobuf(request: pb.PutRequest) -> None:
    command = command_of(request.SerializeToString())

    if command is not None:
        assert request == pb.PutRequest(key=request.key, value=request.value)
        assert command == encode_put(request.key, request.value)


@given(st.binary(max_size=40) | st.binary(max_size=40).map(b"\x0a".__add__))
def test_garbage_is_no_plain_call_unless_protobuf_reads_the_same(data: bytes) -> None:
    command, key = command_of(data), key_of(data)

    if command is not None:
        request = pb.PutRequest.FromString(data)
        assert command == encode_put(request.key, request.value)
    if key:
        assert pb.RangeRequest.FromString(data) == pb.RangeRequest(key=key)


@pytest.mark.long
@given(st.lists(st.tuples(NUMBERS, NUMBERS), min_size=1, max_size=5), NUMBERS)
@example([(127, 1), (128, 1), (255, 1), (256, 1), (256, 2)], 1)
def test_headers_say_revision_and_term(asked: list[tuple[int, int]], member: int) -> None:
    headers = Headers(lambda: pb.ResponseHeader(cluster_id=7, member_id=member).SerializeToString())

    for revision, term in asked:
        response = pb.PutResponse.FromString(headers.answer(revision, term))
        header = pb.ResponseHeader(cluster_id=7, member_id=member, revision=revision, raft_term=term)
        assert response == pb.PutResponse(header=header)


@given(KEYS, st.binary(max_size=300), NUMBERS, NUMBERS, st.just(0) | st.integers(-(2**63), 2**63 - 1))
def test_a_key_that_was_found_is_what_protobuf_would_write(
    key: bytes, value: bytes, revision: int, version: int, lease: int
) -> None:
    found = Version(key, encode_put(key, value), revision, max(1, revision - 1), version, None, lease)
    header = Headers(lambda: b"\x08\x07").answer(revision, 3)

    response = pb.RangeResponse.FromString(found_one(header, found))

    (item,) = response.kvs
    assert response.count == 1
    assert response.header == pb.ResponseHeader(cluster_id=7, revision=revision, raft_term=3)
    assert item == pb.KeyValue(
        key=key,
        value=value,
        mod_revision=revision,
        create_revision=max(1, revision - 1),
        version=version,
        lease=lease,
    )


@given(st.binary(min_size=1, max_size=4), st.sampled_from([0, 1, 5, 127, 128]), st.integers(1, 255))
def test_a_request_that_is_nearly_like_the_one_before_is_read_as_if_alone(key: bytes, size: int, flip: int) -> None:
    good = pb.PutRequest(key=key, value=bytes(size)).SerializeToString()
    others = [good[:at] + bytes([good[at] ^ flip]) + good[at + 1 :] for at in range(min(12, len(good)))]
    requests = [each for other in (good, good[:-1], good + b"\x20\x01", b"", *others) for each in (good, other)]

    assert commands_of(requests) == [command_of(request) or b"" for request in requests]


@given(st.integers(1, 20_000) | st.integers(2**21 - 300, 2**21), st.integers(1, 400))
def test_the_headers_of_a_run_of_revisions_are_those_of_each(first: int, count: int) -> None:
    answers = Headers(lambda: b"\x08\x07").answers(first, count, 3)

    assert [pb.PutResponse.FromString(each).header.revision for each in answers] == [*range(first, first + count)]


@given(st.binary(min_size=1, max_size=400), st.binary(max_size=300), st.integers(-(2**63), 2**63 - 1), st.booleans())
def test_events_are_what_protobuf_would_write(key: bytes, value: bytes, number: int, with_previous: bool) -> None:
    put = Version(key, encode_put(key, value), 20_000, 5, 2, None, number)
    deletion = put.deletion(20_001)
    again = Version(key, put.put, 20_002, 20_002, 1, deletion)

    data = watch_id(number) + b"".join(event(each, with_previous=with_previous) for each in (put, deletion, again))

    events = [
        pb.Event(kv=key_value(put)),
        pb.Event(type=pb.Event.DELETE, kv=key_value(deletion), prev_kv=key_value(put) if with_previous else None),
        pb.Event(kv=key_value(again)),
    ]
    assert data == pb.WatchResponse(watch_id=number, events=events).SerializeToString()
