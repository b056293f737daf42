"""Shows the status page of a Compose cluster to a browser that has no client certificate.

The service `status-page` runs this file with a monitor's certificate. Other containers can connect
to its port, so every URL begins with a random token, which only the service's output reveals.
"""

from __future__ import annotations

import os
import secrets
import ssl
import sys
from collections.abc import Sequence
from contextlib import closing, suppress
from http import HTTPStatus
from http.client import HTTPException, HTTPResponse, HTTPSConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Final

from replog.config import CertificateFiles

PAGES: Final = ("", "events", "status", "metrics", "livez", "readyz")
"""The status page and what it links to."""
_HOP_HEADERS: Final = ("connection", "transfer-encoding", "date", "server")
_SILENCE_SECONDS_MAX: Final = 5.0
"""An open page gets a sample every second."""


class PageProxy(ThreadingHTTPServer):
    """Forwards each request for a page to the first of `nodes` that responds."""

    def __init__(self, address: tuple[str, int], nodes: Sequence[str], certificates: str) -> None:
        super().__init__(address, _Handler)
        self.nodes = nodes
        self.files = CertificateFiles.in_directory(certificates)
        self.token = secrets.token_hex(16)

    def tls_context(self) -> ssl.SSLContext:
        """Read the certificate for each request, because it may have been renewed."""
        context = ssl.create_default_context(cafile=self.files.authority)
        context.load_cert_chain(self.files.certificate, self.files.key)
        return context


class _Handler(BaseHTTPRequestHandler):
    server: PageProxy
    timeout = _SILENCE_SECONDS_MAX

    def do_GET(self) -> None:
        token, slash, page = self.path.partition("?")[0][1:].partition("/")
        if not (secrets.compare_digest(token.encode(), self.server.token.encode()) and slash):
            self.send_error(HTTPStatus.FORBIDDEN, explain="Open the URL that the command `page` has printed")
        elif page not in PAGES:
            self.send_error(HTTPStatus.NOT_FOUND)
        else:
            self._forward(page)

    def _forward(self, page: str) -> None:
        context, failures = self.server.tls_context(), []
        for node in self.server.nodes:
            with closing(HTTPSConnection(node, timeout=_SILENCE_SECONDS_MAX, context=context)) as connection:
                try:
                    connection.request("GET", f"/{page}")
                    response = connection.getresponse()
                except (OSError, HTTPException) as error:
                    failures.append(f"{node}: {error}")
                    continue
                with response, suppress(OSError, HTTPException):  # the page reconnects by itself
                    self._relay(response)
                return
        self.send_error(HTTPStatus.BAD_GATEWAY, explain=f"No node responds ({'; '.join(failures)})")

    def _relay(self, response: HTTPResponse) -> None:
        self.send_response(response.status)
        for name, value in response.getheaders():
            if name.lower() not in _HOP_HEADERS:
                self.send_header(name, value)
        self.end_headers()
        while data := response.read1():
            self.wfile.write(data)

    def log_message(self, *_: object) -> None:
        """Log no requests, because their paths contain the token."""


def main(published_port: str) -> None:
    nodes, certificates = os.environ["REPLOG_ENDPOINTS"].split(","), os.environ["REPLOG_CERTIFICATES"]
    with PageProxy(("", 7080), nodes, certificates) as proxy, suppress(KeyboardInterrupt):
        print(f"Open http://127.0.0.1:{published_port}/{proxy.token}/ on this machine. Ctrl-C closes it.", flush=True)
        proxy.serve_forever()


if __name__ == "__main__":
    main(sys.argv[1])
