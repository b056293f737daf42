"""Format 1 of the event log: its commands, results, snapshot and files keep their meaning.

Never change the fixture. `steps.jsonl` has the time and term of each request, with it and its
response in Latin-1. `snapshot` and `files` hold the state after all of them.
"""

import io
import json
import shutil
from contextlib import closing

import pytest

from replog.events import EventLogService, Record, head, index, protocol
from replog.types import Entry, EntryKind
from tests import ROOT
from tests.unit.events.support import Driver

FIXTURE = ROOT / "tests/data/compat/event-log-1"
STEPS = [json.loads(line) for line in (FIXTURE / "steps.jsonl").read_text(encoding="utf-8").splitlines()]
OFFSET_MS = 1_800_000_000_000


def perform(service, step):
    request = step["request"].encode("latin-1")
    if step["is_query"]:
        return service.query(request).decode("latin-1")
    if step["time"]:
        service.wall_clock_set(OFFSET_MS)
    service.advance(step["time"])
    return service.apply(Entry(1, step["term"], EntryKind.COMMAND, request, step["time"])).decode("latin-1")


@pytest.mark.parametrize("source", ["commands", "snapshot", "files"])
def test_format_1(source, tmp_path):
    if source == "files":
        shutil.copytree(FIXTURE / "files", tmp_path, dirs_exist_ok=True)
    with closing(EventLogService()) as service:
        assert service.open(str(tmp_path)) == (b"record" if source == "files" else None)
        if source == "snapshot":
            service.restore(io.BytesIO((FIXTURE / "snapshot").read_bytes()))

        for step in STEPS:
            if step["is_query"] or source == "commands":
                assert perform(service, step) == step["response"]
        service.snapshot().write(sink := io.BytesIO())
        assert sink.getvalue() == (FIXTURE / "snapshot").read_bytes()


def test_a_cursor_keeps_its_text():
    assert Record(12, "a", 3, 0, 0xABC, b"").cursor == "12-3-00000abce8b7be43"


def test_the_numbers_that_shape_the_state_and_the_index_stay():
    assert (head.BLOCK_BYTES, head.BLOCK_MS, index.BUCKET_RECORDS) == (4096, 1000, 524_288)


def test_the_commands_that_the_fixture_lacks_keep_their_bytes():
    assert protocol.pack(protocol.ResetConsumer("c", 2)) == b"EV\x01\x93\x07\xa1c\x02"
    assert protocol.pack(protocol.SetRetention(protocol.UNCHANGED, None)) == b"EV\x01\x93\x06\x00\xc0"


@pytest.mark.parametrize(("version", "holder"), [(13, 7), (14, 2**62)])
def test_a_recovery_voids_a_hold_from_cluster_version_14_on(version, holder, tmp_path):
    with closing((driver := Driver(tmp_path)).service) as service:
        service.set_cluster_version(version)
        driver.apply(protocol.Claim("c", 7, 1000, "a", None))

        service.after_recovery(1)

        assert protocol.encode(service._head.consumers) == protocol.encode({"c": ["a", 0, holder, 1000, 1000]})


@pytest.mark.parametrize(("version", "progress"), [(13, 0), (14, -1)])
def test_a_reset_follows_the_oldest_record_from_cluster_version_14_on(version, progress, tmp_path):
    with closing((driver := Driver(tmp_path)).service) as service:
        service.set_cluster_version(version)
        driver.apply(protocol.Claim("c", 7, 1000, "a", None))

        driver.apply(protocol.ResetConsumer("c", None))

        assert protocol.encode(service._head.consumers["c"]) == protocol.encode(["a", progress, 2**62, 1000, 1000])
