"""A key-value node that proposes one put for each line on standard input, and prints a line."""

from __future__ import annotations

import os
import sys

from replog.kv.commands import encode_put
from replog.node.node import Node
from replog.server.config_file import load
from replog.server.process import run


async def _write(node: Node, _line: str) -> None:
    await node.propose(encode_put(b"embedded", b"v"))
    print(flush=True)


if __name__ == "__main__":
    raise SystemExit(run(load(sys.argv[-1], os.environ), control=_write))
