"""Container health check: exits with 0 if the node's /readyz returns 200, else 1.

It runs every few seconds, so containers execute it as a script, and its cost is that of its
imports. `http.client` alone would take several times as long as the start of Python, and `socket`
or `re` would double that start.
"""

import _socket
import os
import sys

_ALL_ADDRESSES = ("", "0.0.0.0", "::")  # noqa: S104 - nothing is bound here
_TIMEOUT_SECONDS = 2
_RESPONSE_BYTES_MAX = 4096


def _bind_address() -> tuple[str, int]:
    """Return the address of ``REPLOG_BIND_ADDRESS``, or the loopback if that stands for all."""
    text = os.environ.get("REPLOG_BIND_ADDRESS", "")
    host, _, port = text.rpartition(":")
    if not (text.isascii() and port.isdigit() and host and all(each.isalnum() or each in "_.:[]-" for each in host)):
        from replog.validation import parsing  # only for other spellings, as it imports all of replog

        text = parsing.address("REPLOG_BIND_ADDRESS", parsing.trim(text) or ":7000", parsing.ALL_INTERFACES)
        host, _, port = text.rpartition(":")
    host = host.strip("[]")
    return "127.0.0.1" if host in _ALL_ADDRESSES else host, int(port)


def _ask(host: str, port: int) -> bytes:
    """Return the response from the first address of `host` that gives one. Raises `OSError`."""
    failure = OSError(f"{host} has no address")
    # A host in bytes does not load the IDNA codec.
    name = host.encode() if host.isascii() else host
    for family, kind, protocol, _, address in _socket.getaddrinfo(name, port, 0, _socket.SOCK_STREAM):
        connection = _socket.socket(family, kind, protocol)
        try:
            connection.settimeout(_TIMEOUT_SECONDS)
            connection.connect(address)
            connection.sendall(b"GET /readyz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
            response = b""
            while len(response) < _RESPONSE_BYTES_MAX and (part := connection.recv(_RESPONSE_BYTES_MAX)):
                response += part
        except OSError as error:
            failure = error
        else:
            return response
        finally:
            connection.close()
    raise failure


def main() -> int:
    """Exit code 0: /readyz returns 200."""
    host, port = _bind_address()
    try:
        head, _, body = _ask(host, port).partition(b"\r\n\r\n")
    except OSError as error:
        print(f"/readyz on port {port}: {error}", file=sys.stderr)
        return 1
    status = head[9:12].decode() if head.startswith(b"HTTP/1.") and head[9:12].isdigit() else "no HTTP response"
    text = body[:500].decode(errors="replace").strip()
    print(status, text if text.isprintable() else ascii(text))
    return 0 if status == "200" else 1


if __name__ == "__main__":
    sys.exit(main())
