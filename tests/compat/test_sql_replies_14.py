"""The bytes of the requests and replies that cluster version 14 adds to the SQL service."""

from contextlib import closing

import pytest

from replog.cluster_version import VERSION_14
from replog.sqlite import SQLService, protocol
from replog.sqlite.service.commands import HELLO_RESULT

STEP = protocol.SQLStep(protocol.StepKind.READ, digested_rows=9)
KILL = b"\x01kill\0\0\0\0\0\0\x01\x23\x45\x67\x89\xab\x91\x00"
COLUMNS = b"\x97\xa2id\xa5state\xa7seconds\xaaholds_lock\xaablocked_by\xa6client\xa3sql"


@pytest.mark.parametrize(
    ("message", "encoded"),
    [
        (
            protocol.Read(7, [STEP], streams=True, client="c"),
            b"\x96\0\x07\x91\x96\0\xc0\0\xc4\0\xa0\x09\xc4\0\xc3\xa1c",
        ),
        (protocol.Share(7, "s", "c"), b"\x94\x02\x07\xa1s\xa1c"),
        (protocol.Fetch(7, b"", protocol.KEEPALIVE), b"\x94\x05\x07\xc4\0\xff"),
        (protocol.Fetch(7, b"", protocol.RUN_TO_END), b"\x94\x05\x07\xc4\0\xfe"),
        (protocol.ListActivity(7), b"\x92\x06\x07"),
        (protocol.SQLReply(protocol.Status.PARTIAL, rowcount=9), b"\x99\x06\xa0\x90\x90\x09\xc0\xc4\0\xa0\xc0"),
    ],
)
def test_the_messages_keep_their_bytes(message, encoded):
    assert protocol.encode(message) == encoded


def test_the_activity_keeps_its_bytes_and_a_kill_is_a_hello(tmp_path):
    with closing(SQLService()) as service:
        service.open(str(tmp_path))
        service.set_cluster_version(VERSION_14)
        assert protocol.kill_command("0123456789ab") == KILL
        assert service.apply_batch(1, 1, 0, [KILL]) == [HELLO_RESULT]
        reply = service._dispatcher.respond(protocol.pack(bytes(16), protocol.ListActivity(7)))
        assert reply.startswith(b"\x99\0\xa0" + COLUMNS)
        job = service._dispatcher.reads.start(b"", protocol.Read(8, [], streams=True))
        assert job.may_stream


@pytest.mark.parametrize(
    ("query", "released", "added"),
    [
        (protocol.Speculate(7, [], None, resumes=True, client="c"), b"\x96\x01\x07\x90\xc0\xc3\xa1c", b"\0"),
        (protocol.Unlock(7), b"\x92\x03\x07", b"\xc2"),
    ],
)
def test_a_query_has_only_gained_an_optional_field_at_its_end(query, released, added):
    assert protocol.QUERIES.decode(released) == query
    assert protocol.encode(query) == bytes([released[0] + 1]) + released[1:] + added
