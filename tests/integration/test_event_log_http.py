"""The event log's HTTP API, against a node in this process."""

import json
import random
import socket
import ssl
from contextlib import closing, contextmanager
from http.client import HTTPConnection, HTTPResponse, HTTPSConnection
from pathlib import Path

import h2.connection
import h2.events
import pytest

from replog import blocking
from replog.security.identity import ClientRole
from tests.support.certificates import Authority
from tests.unit.events.support import embedded_node


@pytest.fixture
def node(tmp_path):
    with embedded_node(tmp_path) as node:
        blocking.EventLog(node).info()
        yield node


@contextmanager
def request(node, path, body=None, context=None, **headers):
    address = node.bound_address
    with closing(HTTPSConnection(address, context=context) if context else HTTPConnection(address)) as connection:
        content = body if body is None or isinstance(body, bytes) else json.dumps(body)
        named = {name.replace("_", "-"): value for name, value in headers.items()}
        connection.request("GET" if body is None else "POST", f"/v1/events/{path}", content, named)
        with connection.getresponse() as response:
            yield response


def call(*arguments, **options):
    with request(*arguments, **options) as response:
        return response.status, json.load(response)


def events(response):
    fields = {}
    for line in response:
        if line.strip():
            name, _, value = line.decode().strip().partition(": ")
            fields[name] = value
        elif "data" in fields:
            yield fields["id"], json.loads(fields.pop("data"))


def test_records_go_in_and_come_out_in_pages(node):
    first = {"stream": "a/ü", "data": "one\n", "id": 1, "headers": {"h": "v"}, "expected_version": 0}
    batch = {"stream": "a2", "records": [{"data": {"n": 1.50}}, {"stream": "b", "data": ""}, {"data_base64": "/w=="}]}
    for _ in range(2):
        assert call(node, "append", first) == (200, {"positions": [1]})
        assert call(node, "append", batch, idempotency_key="k") == (200, {"positions": [2, 3, 4]})

    for backwards in (False, True):
        found, page = [], {"has_more": True, "cursor": ""}
        while page["has_more"]:
            _, page = call(
                node,
                f"read?prefix=a&limit=2&backwards={backwards}&since=2020-01-01T00:00:00+01:00&after={page['cursor']}",
            )
            found += [each.get("data") or each["data_base64"] for each in page["records"]]
        assert found[:: -1 if backwards else 1] == ["one\n", '{"n": 1.5}', "/w=="]
    (record,) = call(node, "read", {"stream": "a/ü"})[1]["records"]
    assert (record["id"], record["headers"]) == ("1", {"h": "v"})


def test_a_refusal_names_its_cause_and_stores_nothing(node):
    call(node, "append", {"stream": "a", "data": "x", "id": "1"})
    for path, body, status, words in [
        ("append", {"stream": "a"}, 400, "data"),
        ("append", {"records": [{"stream": "a", "data": ""}, {"stream": 5}]}, 400, "records[1].stream"),
        ("append", {"stream": "a", "data": "", "expected": 1}, 400, "expected"),
        ("append", b'{"stream": "a", "data": "\xff"}', 400, "invalid JSON"),
        ("append", b"", 400, "invalid JSON"),
        ("append", {"stream": "a", "data": "", "expected_version": 0}, 409, "at version 1"),
        ("append", {"stream": "a", "data": "y", "id": "1"}, 422, "other data"),
        ("append", b'{"stream": "a", "data": "x", "data": "y"}', 400, "data: the body has it twice"),
        ("append", rb'{"records": [{"stream": "a", "stream": "\u003a", "data": 1}]}', 400, "records[0].stream"),
        ("append", b'{"stream": "b", "data": 1, "headers": {"data": "1", "data": "2"}}', 400, "headers.data"),
        ("append", {"stream": "a", "data": "", "expected_version": 1, "expected_versions": {"a": 0}}, 400, "another"),
        ("read", b'{"stream": "a", "stream": "b"}', 400, "twice"),
        ("append", None, 405, "POST"),
        ("read?start=x", None, 400, "start"),
        ("read?after=5", None, 400, "after"),
        ("subscribe?stream=a&prefix=a", None, 400, "only one"),
        ("subscribe?after=1-1-0000000000000000", None, 409, "not in this log"),
        ("tail", None, 404, "subscribe"),
    ]:
        found, content = call(node, path, body)
        assert (found, words in content["error"]["message"]) == (status, True), content
    assert blocking.EventLog(node).info().last_position == 1


def test_a_subscription_resumes_from_the_last_event_id(node):
    log = blocking.EventLog(node)
    log.append_batch([("a", b"1\n\ndata: 2"), ("b", b""), ("a", b"2")])
    with request(node, "subscribe?prefix=a&start=1") as response:
        assert response.headers["content-type"] == "text/event-stream"
        last_id, record = next(events(response))
        assert record["data"] == "1\n\ndata: 2"

    with request(node, "subscribe?prefix=a&start=1", last_event_id=last_id) as response:
        received = events(response)
        assert next(received)[1]["data"] == "2"
        log.append("a", b"live")
        assert next(received)[1]["data"] == "live"


def test_a_repeated_name_is_accepted_where_nothing_is_lost(node):
    body = b'{"stream": "a:", "stream": "a:", "id": null, "data": {"n": 1, "n": 2}}'
    assert call(node, "append", body)[0] == 200
    assert call(node, "read")[1]["records"][0]["data"] == '{"n": 1, "n": 2}'


def first_ids(response):
    """Return the client's id after each of the first two blocks, as the HTML standard has it."""
    ids, last_id = [], ""
    while len(ids) < 2:
        if (line := response.readline().decode().strip()).startswith("id:"):
            last_id = line.removeprefix("id: ")
        elif not line:
            ids.append(last_id)
    return ids


def test_an_idle_subscription_keeps_the_id_of_its_client(node):
    call(node, "append", {"stream": "a", "data": "x"})
    cursor = call(node, "read")[1]["cursor"]
    with request(node, "subscribe?stream=a", last_event_id=cursor) as response:
        assert first_ids(response) == [cursor, cursor]


@pytest.mark.parametrize("beginning", ["start=9", "since=2200-01-01T00:00:00Z"])
def test_a_subscription_sends_no_id_from_before_its_beginning(node, beginning):
    blocking.EventLog(node).append_batch([("a", b""), ("b", b"")])
    with request(node, f"subscribe?prefix=a&{beginning}") as response:
        assert first_ids(response) == ["", ""]


def test_a_page_of_another_site_can_neither_write_nor_read(node):
    assert call(node, "append", {"stream": "a", "data": ""}, origin="http://site.example")[0] == 403
    for path in ("read", "subscribe"):
        assert call(node, path, origin="http://site.example")[0] == call(node, path, host="site.example:7000")[0] == 403
    assert call(node, "read", {}, host="replog.example")[0] == call(node, "read", host="n1:7000")[0] == 200


def test_a_reader_cannot_append(tmp_path):
    authority = Authority(tmp_path)
    with embedded_node(tmp_path / "data", certificates=str(Path(authority.node("n1").certificate).parent)) as node:
        blocking.EventLog(node).info()
        files = authority.client("ann", ClientRole.READER)
        context = ssl.create_default_context(cafile=files.authority)
        context.check_hostname = False
        assert call(node, "read", context=context)[0] == 403
        context.load_cert_chain(files.certificate, files.key)

        assert call(node, "read", context=context, host="replog.example")[0] == 200
        assert call(node, "append", {"stream": "a", "data": ""}, context)[0] == 403


def over_http1(link, target):
    link.sendall(b"GET %b HTTP/1.1\r\nhost: localhost\r\n\r\n" % target)
    with HTTPResponse(link) as response:
        response.begin()
        return response.read()


def over_http2(link, target):
    client, body = h2.connection.H2Connection(), b""
    client.initiate_connection()
    fields = {":method": "GET", ":scheme": "http", ":authority": "localhost", ":path": target}
    client.send_headers(1, [*fields.items()], end_stream=True)
    link.sendall(client.data_to_send())
    while data := link.recv(65536):
        for event in client.receive_data(data):
            body += event.data if isinstance(event, h2.events.DataReceived) else b""
            if isinstance(event, h2.events.StreamEnded):
                return body
    raise ConnectionError


@pytest.fixture(params=[over_http1, over_http2])
def read_url(request, node):
    def read(query):
        with socket.create_connection(node.bound_address.rsplit(":", 1)) as link:
            return json.loads(request.param(link, b"/v1/events/read?" + query))

    return read


def test_a_url_may_escape_any_of_its_characters(node, read_url):
    rng = random.Random(1)
    for number in range(25):
        name = "".join(rng.choices("aüß€𝄞Ã/=;?&+%# ", k=6)) + str(number)
        call(node, "append", {"stream": name, "data": "x"})
        written = ("%" + each.encode().hex("%") if each in "&+%# " or rng.random() < 0.3 else each for each in name)
        assert [each["stream"] for each in read_url(f"stream={''.join(written)}".encode())["records"]] == [name]


def test_the_last_value_of_a_repeated_option_counts(node):
    call(node, "append", {"records": [{"stream": "repeated", "data": each} for each in "xyz"]})

    status, page = call(node, "read?stream=repeated&limit=1&timeout=1&limit=2&timeout=30")

    assert (status, [each["data"] for each in page["records"]]) == (200, ["x", "y"])


def test_no_part_of_a_url_is_dropped_or_replaced(node, read_url):
    call(node, "append", {"stream": "ü", "data": "x"})
    assert len(read_url("stream=ü&stream=%C3%BC".encode())["records"]) == 1
    for query in (b"stream=a&stream=b", b"stream=a&%73tream=", b"stream=%FC", b"stream=\xfc"):
        assert read_url(query)["error"]["argument"] == "stream"
    assert call(node, "read?stream=a", {"stream": "b"})[0] == 400
