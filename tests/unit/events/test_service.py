"""The event log's state machine and its files, without a cluster."""

import errno
import io
import sqlite3
from collections import Counter
from contextlib import closing
from random import Random

import pytest
from msgspec.msgpack import Decoder

from replog import StateMachine, wal
from replog.errors import DiskFull, FormatUnknown, LocalFailure, RecordsRemoved, StateCorrupt
from replog.events import EventLogService, LogInfo, ledger, protocol, segments
from replog.events.protocol import pack
from replog.testing import check_state_machine
from replog.testing.machines import crashes, storage

STREAMS = ["a", "b", "rare", "ü\0😀"]


def snapshot_of(driver):
    sink = io.BytesIO()
    driver.service.snapshot().write(sink)
    return sink.getvalue()


def fill(driver, count=200):
    for number in range(count):
        driver.append(("ab"[number % 2], b"%100d" % number))
        if number % 50 == 49:
            driver.checkpoint()()


def segment_files(driver):
    return sorted(driver.directory.glob("events-*/records/*.wal"))


@pytest.mark.long
@pytest.mark.parametrize("seed", [1, *(pytest.param(each, marks=pytest.mark.long) for each in range(2, 12))])
def test_reads_match_a_list_wherever_checkpoints_restarts_and_restores_fall(make_driver, monkeypatch, seed):
    monkeypatch.setattr(ledger, "_VERSIONS_CACHED_MAX", 2)
    random, driver, unflushed = Random(seed), make_driver(), make_driver()
    model, versions, flush = [], Counter(), None
    for _ in range(150):
        streams = random.choices(STREAMS, [30, 10, 1, 3], k=random.choice([1, 1, 3, 40]))
        records = [(each, random.randbytes(random.choice([0, 20, 100, 100, 100, 100, 5000]))) for each in streams]
        limits = protocol.SetRetention(random.choice([None, 0, 9000]), random.choice([None, 1, 150_000]))
        pause, sets_limits = random.choice([0, 0, 1, 300, 1500]), random.random() < 0.04
        for each in (driver, unflushed):
            each.advance(pause)
            assert each.append(*records) == len(model) + 1
            if sets_limits:
                each.apply(limits)
        for stream, data in records:
            versions[stream] += 1
            model.append((len(model) + 1, stream, versions[stream], driver.time, data))

        if flush is not None and random.random() < 0.8:  # otherwise the node never calls it
            flush()
        flush, fate = None, random.random()
        if fate < 0.3:
            flush = driver.checkpoint()
        elif fate < 0.35:
            driver.checkpoint()()
            driver.restart()
        elif fate < 0.38:
            saved = snapshot_of(driver)
            assert saved == snapshot_of(unflushed)
            driver.service.restore(io.BytesIO(saved))

        assert driver.service.state_digest() == unflushed.service.state_digest()
        stream, backwards = random.choice([None, *STREAMS]), random.random() < 0.5
        first_position = driver.ask(protocol.GetInfo())[0]
        every = [each for each in model if stream in (None, each[1])]
        start = random.choice([None, random.randint(1, len(every) or 1)])
        since_ms = random.choice([None, random.choice(model)[3]]) if start is None else None
        wanted = every if start is None else every[:start] if backwards else every[start - 1 :]
        if start is not None and every and every[start - 1][0] < first_position:
            with pytest.raises(RecordsRemoved, match=f"position {first_position}"):
                driver.read(stream, start, backwards=backwards)
            continue
        wanted = [each for each in wanted if each[0] >= first_position and each[3] >= (since_ms or 0)]
        found = driver.read(stream, start, since_ms=since_ms, backwards=backwards)
        assert [(r.position, r.stream, r.version, r.time_ms, r.data) for r in found] == wanted[
            :: -1 if backwards else 1
        ]
    assert driver.ask(protocol.ListStreams("", "")) == sorted(map(list, versions.items()))


def random_command(random):
    name, holder, stream = random.choice("xy"), random.randrange(2), random.choice(STREAMS)
    records = [(random.choice(STREAMS), random.randbytes(random.choice([5, 1500]))) for _ in range(random.randrange(4))]
    others = [
        protocol.Append(records, {stream: random.randrange(4)}, None),
        protocol.Claim(name, holder, 300, {"x": None, "y": "a"}[name], None),
        protocol.Renew(name, holder),
        protocol.Release(name, holder),
        protocol.DeleteConsumer(name),
        protocol.SetRetention(random.choice([None, 200]), random.choice([None, 9000])),
    ]
    return pack(random.choice(others) if random.random() < 0.4 else protocol.Append(records, {}, None))


@pytest.mark.parametrize("offset_ms", [None, 5000])
def test_a_batch_has_the_effect_of_its_commands_one_by_one(make_driver, offset_ms):
    random, together, singly = Random(1), make_driver(), make_driver()
    for number in range(120):
        commands = [b"junk" if random.random() < 0.05 else random_command(random) for _ in range(random.randrange(20))]
        version = singly.ask(protocol.GetVersion("a"))
        chained = [pack(protocol.Append([("a", b"")], {"a": version + each}, None)) for each in (0, 0, 1, 3)]
        commands, pause, results = chained + commands, random.choice([0, 1, 150, 1200]), []
        for driver, apply_batch in ((together, EventLogService.apply_batch), (singly, StateMachine.apply_batch)):
            if offset_ms is not None:
                driver.service.wall_clock_set(offset_ms)
            driver.advance(pause)
            found = apply_batch(driver.service, 1, 1 + number // 30, driver.time, commands)
            results.append([each if isinstance(each, bytes) else (each.kind, each.message) for each in found])

        assert results[0] == results[1]
        assert snapshot_of(together) == snapshot_of(singly)


def test_a_subclass_that_overrides_apply_sees_every_command(tmp_path):
    class Refusing(EventLogService):
        def apply(self, entry):
            return super().apply(entry) if entry.index == 1 else b"refused"

    with closing(Refusing()) as machine:
        machine.open(str(tmp_path))
        machine.wall_clock_set(0)
        append = pack(protocol.Append([("a", b"")], {}, None))

        assert [machine.apply_batch(index, 1, 0, [append]) for index in (1, 2)] == [[b"\x01"], [b"refused"]]


QUERIES = [
    *(
        pack(protocol.Read(stream, None, None, backwards, 99, None))
        for stream in (None, "a")
        for backwards in (False, True)
    ),
    *map(pack, (protocol.GetInfo(), protocol.ListConsumers(), protocol.ListStreams("", ""))),
]


@pytest.mark.long
def test_it_passes_check_state_machine():
    report = check_state_machine(EventLogService, random_command, queries=QUERIES, seeds=2)

    assert (report.seeds, report.notes) == (2, [])


@pytest.mark.long
def test_a_crash_before_any_line_of_a_flush_leaves_one_of_the_two_checkpoints(monkeypatch):
    monkeypatch.setattr(storage, "_UNTRACED", storage._UNTRACED - {"replog"})  # the checker skips replog's own code
    monkeypatch.setattr(crashes, "LINES_MAX", 1000)
    monkeypatch.setattr(storage, "POINTS", 1)
    monkeypatch.setattr(storage, "_VISITS_MAX", 1000)
    monkeypatch.setattr(segments, "SEGMENT_BYTES", 1)
    append = pack(protocol.Append([("a", bytes(5000))], {}, None))
    commands = [append, pack(protocol.SetRetention(None, 1)), append, append]

    report = check_state_machine(EventLogService, commands, queries=QUERIES, seeds=0, processes=False, malformed=False)

    assert 200 < report.crashes < 1000


def test_the_files_are_segments_that_the_wal_can_read(driver):
    fill(driver)

    with wal.Reader(segment_files(driver)[0].parent) as reader:
        assert [sequence for sequence, _ in reader] == list(range(1, 201))
    assert len(segment_files(driver)) == 5


def test_opening_reads_no_records(driver, monkeypatch):
    fill(driver)
    monkeypatch.setattr(segments.Segments, "read", None)

    driver.restart()

    assert driver.append(("a", b"next")) == 201


def test_retention_asks_for_a_checkpoint_which_removes_files_unless_a_snapshot_needs_them(driver):
    fill(driver)
    before, needed, writer = snapshot_of(driver), driver.service.checkpoint_space_needed(), driver.service.snapshot()
    driver.apply(protocol.SetRetention(None, 5000))
    driver.checkpoint()()
    assert (len(segment_files(driver)), driver.service.needs_checkpoint()) == (5, False)

    writer.write(sink := io.BytesIO())

    assert sink.getvalue() == before
    assert driver.service.needs_checkpoint()
    driver.checkpoint()()
    assert (len(segment_files(driver)), driver.service.needs_checkpoint()) == (2, False)
    assert driver.service.checkpoint_space_needed() < needed / 4


def test_a_snapshot_outlasts_a_restore(make_driver):
    driver, other = make_driver(), make_driver()
    fill(driver)
    before, writer = snapshot_of(driver), driver.service.snapshot()

    driver.service.restore(io.BytesIO(snapshot_of(other)))
    writer.write(sink := io.BytesIO())
    driver.checkpoint()()

    assert sink.getvalue() == before
    assert len(list(driver.directory.iterdir())) == 1


@pytest.mark.parametrize(("code", "error"), [(errno.ENOSPC, DiskFull), (errno.EIO, LocalFailure)])
def test_a_failed_flush_is_reported_as_what_it_is_and_the_next_one_has_its_records(driver, monkeypatch, code, error):
    def write_half(file, data, offset):
        file.pwrite(bytes(data)[: len(data) // 2], offset)
        raise OSError(code, "injected")

    driver.append(("a", b"one"))
    with monkeypatch.context() as patch:
        patch.setattr(segments, "write_all", write_half)
        with pytest.raises(error):
            driver.checkpoint()()
    driver.append(("a", b"two"))
    driver.checkpoint()()
    driver.restart()

    assert [each.data for each in driver.read("a")] == [b"one", b"two"]


def flip_a_byte(driver):
    data = bytearray((path := segment_files(driver)[1]).read_bytes())
    data[500] ^= 1
    path.write_bytes(data)


def swap_the_streams_in_the_index(driver):
    with closing(sqlite3.connect(next(driver.directory.glob("*/index.sqlite3")))) as db, db:
        db.execute("UPDATE runs SET positions = (SELECT positions FROM runs WHERE stream = 'b' LIMIT 1)")


@pytest.mark.parametrize("damage", [flip_a_byte, swap_the_streams_in_the_index])
def test_corruption_is_never_returned_and_stops_the_node(driver, damage):
    fill(driver)
    driver.restart()
    damage(driver)

    with pytest.raises(StateCorrupt):
        driver.read("a")
    with pytest.raises(StateCorrupt):
        driver.service.needs_checkpoint()


@pytest.mark.parametrize("contents", [None, b"", b"something else" * 20])
@pytest.mark.parametrize("pattern", ["*/records/*1.wal", "*/index.sqlite3"])
def test_a_lost_file_is_found_at_the_start_and_the_others_are_kept(driver, pattern, contents):
    fill(driver)
    driver.service.close()
    path = min(driver.directory.glob(pattern))
    path.unlink() if contents is None else path.write_bytes(contents)

    with pytest.raises(StateCorrupt):
        driver.open()
    assert len(segment_files(driver)) >= 3


def test_newer_formats_are_refused(driver):
    fill(driver)
    with pytest.raises(FormatUnknown):
        driver.service.restore(io.BytesIO(b"REVL\x03"))
    with pytest.raises(ValueError, match="format 1"):
        driver.service.query(b"EV\x02\x91\x13")
    driver.service.close()
    with closing(sqlite3.connect(next(driver.directory.glob("*/index.sqlite3")))) as db:
        db.execute("PRAGMA user_version = 3")

    with pytest.raises(FormatUnknown):
        driver.open()
    assert len(segment_files(driver)) == 5


def test_only_appends_are_refused_on_a_full_disk(driver):
    commit = protocol.Commit("c", 1, 1, protocol.Anchor(1, 1))
    accepted = [protocol.SetRetention(None, 1), protocol.Renew("c", 1), protocol.Append([], {}, commit)]

    assert all(driver.service.frees_space(pack(each)) for each in accepted)
    assert not driver.service.frees_space(pack(protocol.Append([("a", b"")], {}, commit)))
    assert not driver.service.frees_space(b"nonsense")


def test_a_page_is_bounded_but_has_at_least_one_record(driver):
    driver.append(*[("a", bytes(200_000))] * 5, ("a", bytes(2_000_000)))
    driver.checkpoint()()
    driver.restart()

    for stream in (None, "a"):
        for backwards in (False, True):
            assert len(driver.ask(protocol.Read(stream, None, None, backwards, 99, None))[0]) <= 2
            assert len(driver.read(stream, backwards=backwards)) == 6


def test_a_wall_clock_that_jumps_neither_reorders_nor_removes_records(driver):
    driver.apply(protocol.SetRetention(60_000, None))
    for offset_ms in (5_000_000, 1_000_000, 10**12):
        driver.service.wall_clock_set(offset_ms)
        driver.advance(2000)
        driver.append(("a", b""))

    assert [each.time_ms for each in driver.read()] == [5_002_000, 5_002_000, 10**12 + 6000]


def test_the_size_on_disk_counts_all_files_of_the_index(driver):
    for batch in range(20):
        driver.append(*((f"stream-{batch}-{number}", b"x") for number in range(100)))
        driver.checkpoint()
    index_bytes = sum(
        each.stat().st_size for each in driver.directory.glob("*/index.sqlite3*") if "shm" not in each.name
    )

    assert driver.ask(protocol.GetDetails(), Decoder(LogInfo)).disk_bytes >= index_bytes > 0
