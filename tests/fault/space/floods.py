"""Many connections that send the same requests to a real node, beside one modest client."""

import asyncio
import base64
import json
import struct
from pathlib import Path

import h2.connection

from replog import BytesSnapshot, LongPolling, StateMachine
from replog.errors import ReplogError
from replog.rpc import client_pb2 as pb
from replog.rpc.etcd import api_pb2 as etcd
from replog.rpc.methods import CLIENT_PROTOCOL, PROTOCOL_VERSION
from replog.service import HasPort, Route, Service


class Sizes(StateMachine, LongPolling):
    """Answers each command and query with as many bytes as it names."""

    def node_services(self, context):
        return [SizesApi(context)]

    def apply(self, entry):
        return self.query(entry.payload)

    def query(self, request):
        return b"x" * int(request)

    def query_batch(self, requests):
        return [self.query(each) for each in requests]

    def long_poll_condition(self, request):
        return lambda: False

    def snapshot(self):
        return BytesSnapshot(b"")

    def restore(self, source):
        pass


class SizesApi(Service, HasPort):
    default_port = 21001

    def routes(self):
        return {"sizes": lambda _: Route(operation="get", role="reader", run=self.get, methods=("GET",))}

    async def get(self, request):
        return await request.query(request.segments[0].encode())

    async def serve(self, connection):
        while True:
            await connection.send(self.answer(connection, *(await connection.read_until(b"\n")).split()))

    async def answer(self, connection, verb, size):
        try:
            return (b"x" * int(size) if verb == b"make" else await getattr(connection, verb.decode())(size)) + b"\n"
        except ReplogError as error:
            return type(error).__name__.encode() + b"\n"


def port_requests(size, depth, verb=b"query"):
    return b"%s %d\n" % (verb, size) * depth


def http_requests(size, depth):
    return b"GET /v1/sizes/%d HTTP/1.1\r\nhost: n1\r\n\r\n" % size * depth


def gateway_requests(size, depth):
    body = json.dumps({"key": base64.b64encode(b"%d" % size).decode()}).encode()
    return b"POST /v3/kv/range HTTP/1.1\r\nhost: n1\r\ncontent-length: %d\r\n\r\n%s" % (len(body), body) * depth


def native_requests(size, depth, queries=1):
    return native_session(depth, query=pb.Query(requests=[b"%d" % size] * queries, consistency=pb.LINEARIZABLE))


def native_small_then_large(size):
    requests = [b"1"] * 129 + [b"%d" % size] * 512
    return native_session(1, query=pb.Query(requests=requests, consistency=pb.LINEARIZABLE))


def native_session(depth, **content):
    requests = [pb.Request(hello=pb.Hello(version=PROTOCOL_VERSION))]
    requests += [pb.Request(id=each + 1, **content) for each in range(depth)]
    data = pb.Requests(requests=requests).SerializeToString()
    head = f"GET / HTTP/1.1\r\nhost: n1\r\nconnection: upgrade\r\nupgrade: {CLIENT_PROTOCOL}\r\n\r\n"
    return head.encode() + struct.pack("<I", len(data)) + data


def grpc_requests(size, depth):
    connection = h2.connection.H2Connection()
    connection.initiate_connection()
    connection.update_settings({4: 2**30})  # the window of each stream
    connection.increment_flow_control_window(2**30)
    head = {":method": "POST", ":scheme": "http", ":authority": "n1", ":path": "/etcdserverpb.KV/Range"}
    message = etcd.RangeRequest(key=b"%d" % size).SerializeToString()
    for number in range(1, 2 * depth, 2):
        connection.send_headers(number, [*head.items(), ("content-type", "application/grpc"), ("te", "trailers")])
        connection.send_data(number, struct.pack(">BI", 0, len(message)) + message, end_stream=True)
    return connection.data_to_send()


class Flooder(asyncio.Protocol):
    def __init__(self, requests, *, reads):
        self.requests, self.reads = requests, reads

    def connection_made(self, transport):
        self.transport = transport

    def begin(self):
        self.transport.write(self.requests)
        if not self.reads:
            self.transport.pause_reading()


def peak_bytes(pid):
    """The peak of the resident memory, less the mapped files, which the limit does not count."""
    fields = dict(line.split(":") for line in Path(f"/proc/{pid}/status").read_text().splitlines())
    return (int(fields["VmHWM"].split()[0]) - int(fields["RssFile"].split()[0])) * 1024


async def flood(port, requests, connections, modest, *, reads):
    """Call `modest` during three seconds of the flood. Returns how many readers were closed."""
    loop, flooders = asyncio.get_running_loop(), []
    await modest()
    try:
        for _ in range(connections):
            _, flooder = await loop.create_connection(lambda: Flooder(requests, reads=reads), "127.0.0.1", port)
            flooders.append(flooder)
        for each in flooders:
            each.begin()
        ends = loop.time() + 3
        while loop.time() < ends:
            await asyncio.wait_for(modest(), 10)
            await asyncio.sleep(0.05)
        return sum(each.transport.is_closing() for each in flooders)
    finally:
        for each in flooders:
            each.transport.abort()
