"""The HTTP/1.1 server. Start with `connection`."""

from replog.net.http1.connection import ANSWER_SECONDS_MAX, BODY_BYTES_MAX, Http1
from replog.net.http1.messages import Handle, HttpRequest, Response, Upgrade

__all__ = ["ANSWER_SECONDS_MAX", "BODY_BYTES_MAX", "Handle", "Http1", "HttpRequest", "Response", "Upgrade"]
