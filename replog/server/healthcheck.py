"""Container health check: exits with 0 if the node's /readyz returns 200, else 1.

It runs every few seconds, so containers execute it as a script and it keeps imports minimal.
"""

from __future__ import annotations

import http.client
import os
import re
import sys

_ALL_ADDRESSES = ("", "0.0.0.0", "::")  # noqa: S104 - nothing is bound here


def _bind_address() -> str:
    text = os.environ.get("REPLOG_BIND_ADDRESS", "")
    if re.fullmatch(r"[\w.:\[\]-]+:[0-9]+", text):
        return text
    from replog.validation import parsing  # only for other spellings, as it imports all of replog

    return parsing.address("REPLOG_BIND_ADDRESS", parsing.trim(text) or ":7000", parsing.ALL_INTERFACES)


def main() -> int:
    """Exit code 0: /readyz returns 200.

    The address is that of ``REPLOG_BIND_ADDRESS``, or the loopback if that stands for all.
    """
    host, _, port = _bind_address().rpartition(":")
    host = host.strip("[]")
    connection = http.client.HTTPConnection("127.0.0.1" if host in _ALL_ADDRESSES else host, int(port), timeout=2)
    try:
        connection.request("GET", "/readyz")
        response = connection.getresponse()
        text = response.read(500).decode(errors="replace").strip()
    except OSError as error:
        print(f"/readyz on port {port}: {error}", file=sys.stderr)
        return 1
    finally:
        connection.close()
    print(response.status, text if text.isprintable() else ascii(text))
    return 0 if response.status == 200 else 1


if __name__ == "__main__":
    sys.exit(main())
