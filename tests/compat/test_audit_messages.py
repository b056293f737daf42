"""The frozen encodings of what cluster version 6 adds for audits."""

from __future__ import annotations

import os
import subprocess
import sys

import msgspec
import pytest

from replog.config import ClusterConfig
from replog.replica.messages import AuditReport, Doubt, Point, SnapshotChunk, StateReport
from replog.storage.entry_frames import EntryFrameCodec
from replog.transport.limits import WireLimits
from replog.transport.messages import Gateway, encode_envelope
from replog.types import Member, Membership, SnapshotMeta
from tests import ROOT
from tests.compat.releases import extract

FIXTURE = ROOT / "tests/data/compat/audit-messages-6.bin"
HEAD = {"source": "a", "target": "b", "term": 3}
MEMBERSHIP = Membership(voters=("a",), members={"a": Member(address="h:1")})
META = SnapshotMeta(index=9, term=2, membership=MEMBERSHIP, size_bytes=4)
REPORT = StateReport(
    points=(Point(9, {"part": 1}, late_from=5, is_digest=True, doubt=Doubt.COPY, has_served=True),),
    verified_index=9,
    late_from=5,
    doubt=Doubt.OUTVOTED,
    needs_digest=True,
    replaying_index=6,
    refuted_index=7,
    wanted_index=8,
    is_disputed=True,
)
MESSAGES = [
    SnapshotChunk(**HEAD, meta=META, offset=0, data=b"body", checksum=1, body_checksum=2, done=True, late_from=5),
    AuditReport(**HEAD, report=REPORT),
]

RECEIVER = """
import os, sys
from replog.config import ClusterConfig
from replog.transport import decode
from replog.transport.limits import WireLimits

assert decode.__file__.startswith(os.environ["PYTHONPATH"])
chunk, digest = decode.Gateway("a", "b", WireLimits.of(ClusterConfig()), None).decode(sys.stdin.buffer.read())
assert (chunk.meta.index, chunk.data, chunk.done) == (9, b"body", True)
assert digest.index == 0  # which they do not compare
"""


def test_the_bytes_do_not_change():
    cluster = ClusterConfig()
    gateway = Gateway("a", "b", WireLimits.of(cluster), EntryFrameCodec.of(cluster).decode)

    assert encode_envelope(MESSAGES) == FIXTURE.read_bytes()
    assert gateway.decode(FIXTURE.read_bytes()) == MESSAGES


@pytest.mark.long
@pytest.mark.parametrize("commit", ["ef75da4a", "25d8c4bc"])
def test_an_earlier_release_accepts_them(commit, tmp_path):
    environment = {**os.environ, "PYTHONPATH": str(extract(commit, tmp_path))}
    command = [sys.executable, "-P", "-c", RECEIVER]

    done = subprocess.run(command, input=FIXTURE.read_bytes(), env=environment, capture_output=True, check=False)

    assert done.returncode == 0, done.stderr.decode()


def test_the_report_of_a_witnessed_copy_is_frozen():
    assert msgspec.msgpack.encode(StateReport(is_witnessed=True)) == b"\x81\xacis_witnessed\xc3"
