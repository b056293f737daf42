"""The formats of the event log: their commands, results, snapshot and files keep their meaning.

Never change a released fixture. `steps.jsonl` has the time and term of each request, with it and
its response in Latin-1. `snapshot` and `files` hold the state after all of them.
"""

import io
import json
import shutil
from contextlib import closing, nullcontext

import pytest

from replog.errors import RecordsRemoved
from replog.events import (
    EventLogService,
    Record,
    former_holders,
    head,
    ids,
    index,
    ledger,
    pool,
    pools,
    protocol,
    removals,
)
from replog.types import Entry, EntryKind
from tests import ROOT
from tests.unit.events.support import Checkpoint, Driver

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
@pytest.mark.parametrize(("number", "version"), [(1, 13), (2, 14), (3, 15), (4, 16)])
def test_a_format(number, version, source, tmp_path):
    fixture = ROOT / f"tests/data/compat/event-log-{number}"
    steps = [json.loads(line) for line in (fixture / "steps.jsonl").read_text(encoding="utf-8").splitlines()]
    if source == "files":
        shutil.copytree(fixture / "files", tmp_path, dirs_exist_ok=True)
    with closing(EventLogService()) as service:
        assert service.open(str(tmp_path)) == (b"record" if source == "files" else None)
        service.set_cluster_version(version)
        if source == "snapshot":
            service.restore(io.BytesIO((fixture / "snapshot").read_bytes()))

        for step in steps:
            if step["is_query"] or source == "commands":
                assert perform(service, step) == step["response"]
        service.snapshot().write(sink := io.BytesIO())
        assert sink.getvalue() == (fixture / "snapshot").read_bytes()


def test_files_of_format_1_are_migrated_by_their_first_deletion(tmp_path):
    shutil.copytree(ROOT / "tests/data/compat/event-log-1/files", tmp_path, dirs_exist_ok=True)
    with closing(EventLogService()) as service:
        service.open(str(tmp_path))
        service.checkpoint(Checkpoint(1))()
    driver = Driver(tmp_path, 14)
    before = driver.read()

    driver.apply(protocol.DeleteStream(before[0].stream, None, None))
    erasure = driver.apply(protocol.Erase())
    driver.checkpoint()()
    driver.restart()

    with closing(driver.service):
        assert driver.read() == [each for each in before if each.stream != before[0].stream] != []
        assert driver.ask(protocol.GetErasure(erasure)) == [driver.index, ""]


def test_a_cursor_keeps_its_text():
    assert Record(12, "a", 3, 0, 0xABC, b"").cursor == "12-3-00000abce8b7be43"


def test_the_numbers_that_shape_the_state_and_the_index_stay():
    assert (head.BLOCK_BYTES, head.BLOCK_MS, index.BUCKET_RECORDS) == (4096, 1000, 524_288)
    assert (ids.WINDOW, ledger.STREAMS_PER_MARK, pool.WAITING_MAX) == (1_000_000, 1000, 65_536)
    assert (pool.STOPS_MAX, pools.LETTERS_AT_ONCE, removals.EXACT_LOSSES_MAX) == (20, 4096, 10_000)
    assert (former_holders.HOLDERS_MAX, former_holders.LETTERS_MAX) == (64, 10_000)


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


@pytest.mark.parametrize(
    ("version", "ending"), [(14, b"\x90\x00\x80"), (15, b"\x90\x00\x80\x81\xa1c\x95\x01\x80\xc4\x00\x80\xc2\x80")]
)
def test_a_pool_passes_and_counts_an_expired_record_from_cluster_version_15_on(version, ending, tmp_path):
    driver, source = Driver(tmp_path, version), protocol.Source("c", None, "in")
    driver.apply(protocol.Append([("in1", b""), *[("other", bytes(5000))] * 9, ("in2", b"")], {}, None))
    driver.apply(protocol.Join("c", 1, 1000, None, None, "in", True))
    driver.apply(protocol.Take(source, 1, 1, 1000, driver.ask(protocol.GetOffer(source))))
    driver.apply(protocol.SetRetention(None, 11_000))

    with pytest.raises(RecordsRemoved) if version == 14 else nullcontext():
        assert driver.apply(protocol.Take(source, 1, 1, 1000, None))[:2] == [11, 1]
    driver.checkpoint()()
    driver.restart()

    with closing(driver.service) as service:
        assert service._head.encode().endswith(ending)
        assert driver.ask(protocol.ListConsumers())[0][7:] == [1, 0] * (version - 14)


@pytest.mark.parametrize(
    "command",
    [
        protocol.Assign(protocol.Source("c", None, ""), 1, 1, 1000, None),
        protocol.Extend("c", 1, 1000, [], []),
        protocol.Retry("c", 1, 1, 0),
        protocol.Stop("c", 1, 1, False),
        protocol.SettleLetters("c", 1, True),
        protocol.AcceptLoss("c"),
    ],
)
def test_cluster_version_14_refuses_the_later_commands_as_its_release_does(command, tmp_path):
    with closing((driver := Driver(tmp_path, 14)).service), pytest.raises(ValueError, match=protocol.UNKNOWN_REQUEST):
        driver.apply(command)


def test_cluster_version_15_refuses_the_later_command_as_its_release_does(tmp_path):
    with closing((driver := Driver(tmp_path, 15)).service), pytest.raises(ValueError, match=protocol.UNKNOWN_REQUEST):
        driver.apply(protocol.EndBackoffs("c"))
