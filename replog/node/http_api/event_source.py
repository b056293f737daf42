"""Keeps a browser's `EventSource` reconnecting through an outage.

By the HTML standard, it reconnects when a stream ends, but gives up for good at any status other
than 200. So a refusal that will pass is sent to it as a stream with one `error` event, just like a
failure in the middle of a stream. Any other refusal keeps its status, which stops the browser.
"""

from __future__ import annotations

from typing import Final

from replog.net.http1 import HttpRequest, Response

EVENT_STREAM: Final = "text/event-stream"
_TEMPORARY: Final = (429, 502, 503, 504)


def error_event(failure: Response) -> bytes:
    """The body of `failure` is one line of JSON."""
    return b"event: error\ndata: %s\n" % failure.body


def for_event_source(request: HttpRequest, failure: Response) -> Response:
    """Return `failure`, or its form as a stream if the client accepts nothing else."""
    is_event_source = request.method == "GET" and request.headers.get("accept", "").lower() == EVENT_STREAM
    if not is_event_source or failure.status not in _TEMPORARY:
        return failure
    last_id = request.headers.get("last-event-id", "").encode("latin-1")
    kept = b"id: %s\n" % last_id if last_id else b""  # an event without an id may clear the client's
    return Response(200, b"retry: 1000\n" + kept + error_event(failure), EVENT_STREAM, failure.headers)
