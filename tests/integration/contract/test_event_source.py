"""A temporary refusal reaches an `EventSource` as an event, and any other client as a status."""

import json

import pytest

from replog.errors import Busy, NodeStopped
from replog.service import HttpError, Route, Service
from replog.testing import cluster as simulated
from tests.integration.contract.test_own_services import Lines

BROWSER = {"Accept": "text/event-stream", "Last-Event-ID": "7"}
ERRORS = {"429": Busy("reads", 2, 1), "503": NodeStopped("stopping"), "410": HttpError(410, "HistoryLost", "gone")}


class Watched(Service):
    def routes(self):
        return {"watch": lambda _: Route(operation="watch", role="reader", run=self.watch, methods=("GET", "POST"))}

    async def watch(self, request):
        if request.segments:
            raise ERRORS[request.segments[0]]
        return self.events(await request.query(b""))

    async def events(self, count):
        yield int(count)


@pytest.fixture
def cluster():
    with simulated(lambda: Lines(Watched)) as cluster:
        cluster.propose(b"a")
        yield cluster


def refusal_in(response):
    status, body = response
    start, _, data = body.partition(b"data: ")
    assert (status, start, data[-3:]) == (200, b"retry: 1000\nid: 7\nevent: error\n", b"}\n\n")
    return json.loads(data)["error"]["type"]


@pytest.mark.long
def test_an_event_source_is_told_to_reconnect_while_its_node_has_no_leader(cluster):
    cluster.cut("n1")
    cluster.advance(10)
    assert cluster.http("GET", "/v1/watch?timeout=1", node="n1")[0] == 503
    assert refusal_in(cluster.http("GET", "/v1/watch?timeout=1", node="n1", headers=BROWSER))

    cluster.heal()
    cluster.advance(10)
    assert cluster.http("GET", "/v1/watch", node="n1", headers=BROWSER) == (200, b"data: 1\n\n")


def test_only_a_temporary_refusal_of_an_event_source_loses_its_status(cluster):
    for status in 429, 503:
        path = f"/v1/watch/{status}"
        assert refusal_in(cluster.http("GET", path, headers=BROWSER)) == type(ERRORS[str(status)]).__name__
        assert cluster.http("POST", path, headers=BROWSER)[0] == status
        for accepted in "*/*", "application/json, text/event-stream":
            assert cluster.http("GET", path, headers={"Accept": accepted})[0] == status
    assert cluster.http("GET", "/v1/watch/410", headers=BROWSER)[0] == 410
    assert cluster.http("GET", "/v1/watch?wrong=1", headers=BROWSER)[0] == 400
