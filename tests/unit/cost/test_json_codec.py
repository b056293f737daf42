"""The stepwise JSON codec agrees with protobuf's own."""

from __future__ import annotations

import json
import random

import pytest
from google.protobuf import json_format
from google.protobuf.descriptor import FieldDescriptor as Field

from replog.kv.etcd import json_codec
from replog.kv.etcd.methods import Encoded
from replog.kv.etcd.plain_json import plain_request, plain_response
from replog.rpc.etcd import api_pb2 as pb

KINDS = [getattr(pb, name) for name in sorted(pb.DESCRIPTOR.message_types_by_name)]
SCALARS = {
    Field.TYPE_INT64: [0, 1, -(2**63), 2**63 - 1],
    Field.TYPE_UINT64: [0, 2**64 - 1],
    Field.TYPE_INT32: [0, -5],
    Field.TYPE_UINT32: [0, 2**32 - 1],
    Field.TYPE_BOOL: [False, True],
    Field.TYPE_BYTES: [b"", b"\xff\xfe>", b"k"],
    Field.TYPE_STRING: ["", 'a"\\\n', "é\U0001f600"],
    Field.TYPE_ENUM: [0, 1, 99],
}


def fill(message, generator, depth=0):
    for field in message.DESCRIPTOR.fields:
        if generator.random() < 0.3 or (field.message_type and depth > 4):
            continue
        value = getattr(message, field.name)
        if field.message_type and hasattr(value, "add"):
            for _ in range(generator.randrange(3)):
                fill(value.add(), generator, depth + 1)
        elif field.message_type:
            value.SetInParent()
            fill(value, generator, depth + 1)
        elif hasattr(value, "extend"):
            value.extend(SCALARS[field.type])
        else:
            setattr(message, field.name, generator.choice(SCALARS[field.type]))
    return message


def decoded(body, kind):
    steps, count = json_codec.decode(body, kind, many=False), 0
    try:
        while True:
            next(steps)
            count += 1
    except StopIteration as done:
        return done.value[0], count


def test_every_message_is_written_and_read_as_protobuf_does():
    generator = random.Random(1)
    for kind in KINDS * 5:
        message = fill(kind(), generator)
        expected = json_format.MessageToDict(message, preserving_proto_field_name=True)

        assert b"".join(json_codec.encode(message)) == json.dumps(expected, separators=(",", ":")).encode()
        if kind.__name__.endswith("Request"):
            assert decoded(json.dumps(expected).encode(), kind)[0] == message
            assert decoded(json_format.MessageToJson(message).encode(), kind)[0] == message


def test_a_plain_request_means_the_same_as_to_the_general_codec():
    generator, plain_count = random.Random(1), 0
    for _ in range(3000):
        texts = ["".join(generator.choices("aw+/aw=-_ \n", k=generator.choice([0, 1, 2, 3, 4, 4, 8]))) for _ in "kv"]
        values = [json.dumps(each) for each in (*texts, "aw==", "aw==", "aw==", "ax==", None, 1)]
        names = generator.choices(["key", "key", "value", "lease"], k=generator.randrange(3))
        body = ("{" + ",".join(f'"{name}":{generator.choice(values)}' for name in names) + "}").encode()
        for path, kind in (("KV/Put", pb.PutRequest), ("KV/Range", pb.RangeRequest)):
            if (plain := plain_request(path, body)) is not None:
                plain_count += 1
                assert plain == decoded(body, kind)[0].SerializeToString(), body

    assert plain_count > 500


@pytest.mark.parametrize("found", [None, {}, {"value": b"\xff"}, {"lease": -1}, {"value": b"v", "lease": 7}])
def test_a_plain_response_is_written_as_by_the_general_codec(found):
    header = pb.ResponseHeader(cluster_id=2**64 - 1, member_id=2, revision=3, raft_term=4)
    kvs = [] if found is None else [pb.KeyValue(key=b"k", create_revision=1, mod_revision=3, version=2, **found)]
    read = pb.RangeResponse(header=header, kvs=kvs, count=len(kvs))

    for path, message in (("KV/Put", pb.PutResponse(header=header)), ("KV/Range", read)):
        assert plain_response(path, message.SerializeToString()) == b"".join(json_codec.encode(message))


def test_a_large_transaction_is_decoded_one_operation_at_a_time():
    inner = {"request_txn": {"success": [{"request_put": {"key": "aw=="}}] * 100}}

    message, steps = decoded(json.dumps({"success": [inner] * 5}).encode(), pb.TxnRequest)

    assert [len(each.request_txn.success) for each in message.success] == [100] * 5
    assert steps > 500


def test_a_large_response_is_encoded_in_small_parts():
    part = pb.RangeResponse(kvs=[pb.KeyValue(key=b"k")] * 1000).SerializeToString()

    parts = [
        *json_codec.encode(Encoded(pb.RangeResponse, [part] * 5 + [pb.RangeResponse(count=7).SerializeToString()]))
    ]

    assert json.loads(b"".join(parts)) == {"kvs": [{"key": "aw=="}] * 5000, "count": "7"}
    assert max(part.count(b"key") for part in parts) <= 1024


@pytest.mark.parametrize(
    "body",
    [
        {"success": {"request_put": {}}},
        {"success": [None]},
        {"success": [[]]},
        {"success": 1},
        {"success": [{"request_put": []}]},
        {"success": [{"request_put": "x"}]},
        {"success": [{"request_put": {}, "request_range": {}}]},
        json.loads('{"success": [{"request_txn": ' * 60 + "{}" + "}]}" * 60),
    ],
)
def test_a_wrong_shape_is_refused(body):
    with pytest.raises(json_codec.UNREADABLE):
        decoded(json.dumps(body).encode(), pb.TxnRequest)
