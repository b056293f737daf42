"""A program that tests the network of a host. It runs there in a container, with only Python.

listen PORT OWN_ADDRESS TOKEN     sends the token to each client, until its input ends
connect PORT ADDRESS=TOKEN...     prints a line for each address that does not send its token
"""

import socket
import sys
import threading
from contextlib import suppress

_SECONDS_MAX = 8.0


def _listen(port: int, address: str, token: str) -> None:
    try:
        server = socket.create_server(("", port), family=socket.AF_INET6 if ":" in address else socket.AF_INET)
    except OSError as error:
        print(
            f"port {port} is not free: {error.strerror.partition(' (while')[0] if error.strerror else error}",
            flush=True,
        )
        return

    def serve() -> None:
        while True:
            with suppress(OSError), server.accept()[0] as connection:
                connection.sendall(token.encode())

    threading.Thread(target=serve, daemon=True).start()
    print("listening", flush=True)
    sys.stdin.read()


def _connect(port: int, address: str, token: str) -> None:
    """Without a token, the address is that of a running node, which only has to accept."""
    try:
        with socket.create_connection((address, port), timeout=_SECONDS_MAX) as connection:
            if token and connection.recv(100) != token.encode():
                print(f"{address} leads to the wrong machine from there: {connection.getpeername()[0]}")
    except OSError as error:
        print(f"cannot connect to {address} on port {port}: {error.strerror or error}")


if __name__ == "__main__":
    action, number, *arguments = sys.argv[1:]
    if action == "listen":
        _listen(int(number), *arguments)
    else:
        for each in arguments:
            _connect(int(number), *each.split("="))
