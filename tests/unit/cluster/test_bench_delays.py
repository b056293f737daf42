"""The preloaded library delays syncs and connections, and changes no byte."""

import os
import subprocess
import sys

import pytest

from cluster.bench.delays import build_library, check_applied
from cluster.bench.rows import Comparison
from replog.errors import OperatorError

_PROGRAM = """
import os, random, socket, threading, timeit

def echo(server):
    peer, _ = server.accept()
    while data := peer.recv(1 << 16):
        peer.sendall(data)

server = socket.create_server(("127.0.0.1", 0))
threading.Thread(target=echo, args=[server], daemon=True).start()
client, file = socket.create_connection(server.getsockname()), os.open("file", os.O_CREAT | os.O_WRONLY)
for step in (lambda: client.send(b"x") and client.recv(1), lambda: os.fsync(file), lambda: os.fdatasync(file)):
    assert min(timeit.repeat(step, number=1, repeat=50)) >= 0.001
data = random.Random(1).randbytes(4 << 20)
threading.Thread(target=client.sendall, args=[data]).start()
assert client.makefile("rb").read(len(data)) == data
"""


@pytest.mark.long
def test_no_round_trip_or_sync_takes_less_than_a_millisecond(tmp_path):
    environment = os.environ | {"LD_PRELOAD": build_library(str(tmp_path))}

    done = subprocess.run(
        [sys.executable, "-c", _PROGRAM], cwd=tmp_path, env=environment, capture_output=True, timeout=120
    )

    assert done.returncode == 0, done.stderr


def test_a_system_that_commits_faster_than_the_delays_allow_is_named():
    found = Comparison()
    found.add({"system": "delayed", "in_flight": 1, "p50_ms": 2.1})
    found.add({"system": "static", "in_flight": 1, "p50_ms": 1.9})

    with pytest.raises(OperatorError, match="static bypassed the delays"):
        check_applied(found)
