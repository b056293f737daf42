"""`KV/RangeStream`, and the version that etcd's newest client asks for."""

import grpc
import pytest

from replog.rpc.etcd import api_pb2 as pb


def stream_of(etcd, request):
    return etcd.channel.unary_stream("/etcdserverpb.KV/RangeStream")(request.SerializeToString(), timeout=60)


async def fill(etcd, count):
    for number in range(count):
        await etcd.put(b"k%02d" % number, bytes([number]) * 200_000)


async def test_the_chunks_merge_to_the_response_of_range(etcd):
    await fill(etcd, 7)
    for options in (
        {},
        {"limit": 5},
        {"count_only": True},
        {"keys_only": True, "revision": 4},
        {"sort_order": pb.RangeRequest.DESCEND, "min_mod_revision": 4},
        {"key": b"z"},
    ):
        request = pb.RangeRequest(**{"key": b"k", "range_end": b"\0", **options})
        chunks = [pb.RangeStreamResponse.FromString(each).range_response async for each in stream_of(etcd, request)]
        merged = pb.RangeResponse.FromString(b"".join(each.SerializeToString() for each in chunks))

        assert merged == await etcd.call("KV/Range", request, pb.RangeResponse)
        assert all(each == pb.RangeResponse(kvs=each.kvs) for each in chunks[:-1])
        assert max(each.ByteSize() for each in chunks) < 600_000


@pytest.mark.long
async def test_a_stream_keeps_its_revision_through_writes_and_a_compaction(etcd):
    await fill(etcd, 60)
    call = stream_of(etcd, pb.RangeRequest(key=b"k", range_end=b"l"))
    data = [await call.read()]

    await etcd.compact((await etcd.delete(b"k", b"l")).header.revision)
    while (more := await call.read()) is not grpc.aio.EOF:
        data.append(more)

    merged = pb.RangeStreamResponse.FromString(b"".join(data)).range_response
    assert (len(merged.kvs), merged.count, merged.header.revision) == (60, 60, 61)
    with pytest.raises(grpc.aio.AioRpcError, match="has been compacted"):
        await stream_of(etcd, pb.RangeRequest(key=b"k", revision=2)).read()


async def test_the_version_is_one_that_a_client_of_3_7_accepts(etcd):
    status = await etcd.call("Maintenance/Status", pb.StatusRequest(), pb.StatusResponse)

    assert tuple(map(int, status.version.split("."))) >= (3, 6, 0)
