"""Ids, deletion, erasure and forgotten streams in the state machine, without a cluster."""

import errno
import io
import shutil
from dataclasses import replace
from hashlib import sha256
from random import Random

import pytest

from replog import StateMachine
from replog.errors import IdConflict, LeaseLost, RecordsRemoved, Unavailable, VersionConflict
from replog.events import EventLogService, eraser, ids, index, ledger, protocol, segments
from replog.events.protocol import AppendFull, DeleteStream, Erase, pack
from replog.events.reader import _SCANNED
from replog.testing import check_state_machine
from tests.unit.events.support import holders_of
from tests.unit.events.test_service import QUERIES, fill, random_command, segment_files, snapshot_of

SOURCE = protocol.Source("pool", None, "s1")


@pytest.fixture(autouse=True)
def small_windows(monkeypatch):
    monkeypatch.setattr(ids, "WINDOW", 20)
    monkeypatch.setattr(ledger, "STREAMS_PER_MARK", 2)
    monkeypatch.setattr(ledger, "_VERSIONS_CACHED_MAX", 3)
    monkeypatch.setattr(eraser, "FILES_AT_ONCE", 1)


@pytest.fixture
def driver(make_driver):
    return make_driver(version=14)


def settle(driver):
    driver.checkpoint()()
    while driver.service.needs_checkpoint():
        driver.checkpoint()()


def scan(driver, prefix="", *, backwards=False, limit=99):
    found, start, last = [], None, None
    while start is None or (start >= last if backwards else start <= last):
        page, start, last, _ = driver.ask(protocol.Scan(None, start, None, backwards, limit, None, prefix), _SCANNED)
        found += page
    return found


def restore_with_files(driver, scratch):
    flush, writer = driver.checkpoint(), driver.service.snapshot_without_files()
    flush()
    writer.write(sink := io.BytesIO())
    files = [replace(each, path=shutil.copy(each.path, scratch)) for each in driver.service.state_files()]
    driver.service.restore_with_files(io.BytesIO(sink.getvalue()), files)


def new_command(random):
    def stream():
        return f"s{random.randrange(random.choice([3, 60]))}"

    records = [
        (stream(), bytes([65 + (random.random() < 0.05)]) * 300, random.choice([None, "1", "2"]), {})
        for _ in range(random.choice([1, 1, 6]))
    ]
    others = [
        protocol.Append([each[:2] for each in records], {}, None),
        DeleteStream(stream(), None, None),
        DeleteStream(stream(), random.randrange(12), None),
        Erase(),
        protocol.Join("pool", 1, 300, None, None, "s1", True),
        protocol.Take(SOURCE, random.randrange(3), random.randrange(9), 300, None),
        protocol.Claim("one", 1, 300, "s40", None),
        protocol.DeleteConsumer("one"),
        protocol.LimitExpiredStreams(4),
        protocol.SetRetention(None, random.choice([9000, 20_000])),
    ]
    return random.choice(others) if random.random() < 0.5 else AppendFull(records, {}, None)


@pytest.mark.long
@pytest.mark.parametrize("seed", [1, *(pytest.param(each, marks=pytest.mark.long) for each in range(2, 16))])
def test_the_state_does_not_depend_on_batches_checkpoints_restarts_or_restores(
    make_driver, seed, tmp_path, monkeypatch
):
    monkeypatch.setattr(index, "BUSY_SECONDS", 0)
    random, driver, plain = Random(seed), make_driver(version=14), make_driver(version=14)
    flush = None
    for each in (driver, plain):
        each.service.wall_clock_set(0)
        each.append(*[(f"s{number}", b"before the extension") for number in range(9)])
    driver.checkpoint()()
    model = plain.read()
    for _ in range(60 if seed == 1 else 150):
        commands, pause, results = (
            [new_command(random) for _ in range(random.randrange(8))],
            random.choice([1, 400]),
            [],
        )
        for each in (driver, plain):
            each.advance(pause)
        for command in commands:
            last = plain.ask(protocol.GetInfo())[1]
            results += StateMachine.apply_batch(plain.service, 1, 1, plain.time, [pack(command)])
            model += plain.read(None, last + 1)
            if isinstance(command, DeleteStream) and results[-1] == protocol.encode(True):
                end = command.before_version or 10**9
                model = [each for each in model if each.stream != command.stream or each.version >= end]
        assert driver.service.apply_batch(1, 1, driver.time, [*map(pack, commands)]) == results

        if flush is not None and random.random() < 0.8:
            flush()
        flush, fate = None, random.random()
        if fate < 0.5:
            flush = driver.checkpoint()
        elif fate < 0.56:
            driver.checkpoint()()
            driver.restart()
        elif fate < 0.6:
            driver.service.restore(io.BytesIO(snapshot_of(driver)))
        elif fate < 0.64:
            restore_with_files(driver, tmp_path)

        first, stream = driver.ask(protocol.GetInfo())[0], f"s{random.randrange(6)}"
        model = [each for each in model if each.position >= first]
        assert snapshot_of(driver) == snapshot_of(plain)
        assert driver.read() == scan(driver, backwards=True)[::-1] == model
        assert scan(driver, "s1", limit=2) == [each for each in model if each.stream.startswith("s1")]
        assert (
            driver.read(stream) == driver.read(stream, backwards=True)[::-1] == [r for r in model if r.stream == stream]
        )
        assert driver.read(since_ms=max(0, driver.time - 500)) == [r for r in model if r.time_ms >= driver.time - 500]
    assert driver.service._head.extension.horizon > 0


@pytest.mark.long
def test_the_new_commands_pass_check_state_machine():
    def command(random):
        return pack(new_command(random)) if random.random() < 0.7 else random_command(random)

    assert check_state_machine(EventLogService, command, queries=QUERIES, seeds=2, processes=False).seeds == 2


def test_before_version_14_a_new_command_fails_as_on_an_older_node(make_driver):
    driver = make_driver(version=13)
    driver.apply(protocol.SetRetention(None, 9000))

    with pytest.raises(ValueError, match="not valid in its format 1"):
        driver.apply(AppendFull([("a", b"", "1", {})], {}, None))
    assert snapshot_of(driver).startswith(b"REVL\x01")


def test_an_id_is_remembered_for_its_window_even_if_its_record_is_erased(driver):
    def append(*names, data=b"x", expected=None):
        return driver.apply(AppendFull([("a", data, str(each), {}) for each in names], expected or {}, None))

    assert append(0, 1, 0, expected={"a": 0}) == append(0, 1, 0, expected={"a": 0}) == [1, 2, 1]
    with pytest.raises(VersionConflict):
        append(0, 2, expected={"a": 0})
    with pytest.raises(IdConflict, match=r"record 1 .* position 2"):
        append(2, 1, data=b"y")
    driver.apply(DeleteStream("a", None, None))
    driver.apply(Erase())
    settle(driver)
    driver.restart()

    assert append(*range(21)) == list(range(1, 22))
    assert append(1, 0) == [2, 22]


def test_nodes_that_erase_at_different_times_end_with_equal_files(make_driver):
    early, late = drivers = make_driver(version=14), make_driver(version=14)
    for each in drivers:
        fill(each)
        each.append(("name-secret", b"data-secret"))
        each.checkpoint()()
        each.apply(DeleteStream("name-secret", None, None))
        each.apply(DeleteStream("a", 30, None))
        each.apply(Erase())
    settle(early)
    for each in drivers:
        each.apply(DeleteStream("a", 60, None))
        settle(each)

    assert [each.read_bytes() for each in segment_files(early)] == [each.read_bytes() for each in segment_files(late)]
    assert holders_of("secret", early.directory, late.directory) == []
    assert early.ask(protocol.GetVersion("name-secret")) == 1


def test_a_snapshot_from_before_a_deletion_keeps_its_records(driver):
    fill(driver)
    before, writer = snapshot_of(driver), driver.service.snapshot()
    driver.apply(DeleteStream("a", None, None))
    driver.apply(Erase())
    settle(driver)

    writer.write(sink := io.BytesIO())

    assert sink.getvalue() == before
    assert driver.service.needs_checkpoint()


def test_a_full_disk_pauses_an_erasure_but_no_checkpoint(driver, monkeypatch):
    def full(*_):
        raise OSError(errno.ENOSPC, "injected")

    fill(driver)
    driver.apply(DeleteStream("a", None, None))
    status = protocol.GetErasure(driver.apply(Erase()))
    with monkeypatch.context() as patch:
        patch.setattr(segments, "write_all", full)
        settle(driver)

    assert "no space" in driver.ask(status)[1]
    assert not list(driver.directory.glob("*/records/*.new"))
    settle(driver)
    assert driver.ask(status) == [driver.index, ""]


@pytest.mark.parametrize(
    ("owner", "step"), [(index.Index, "set_erasure_progress"), (segments.Segments, "install_replacements")]
)
def test_after_a_crash_beside_the_commit_of_a_replacement_the_files_match_their_hashes(
    driver, monkeypatch, owner, step
):
    fill(driver)
    driver.apply(DeleteStream("a", None, None))
    driver.apply(Erase())
    with monkeypatch.context() as patch:
        patch.setattr(owner, step, lambda *_: 1 / 0)
        with pytest.raises(ZeroDivisionError):
            driver.checkpoint()()

    driver.restart()

    found = [sha256(each.read_bytes()).digest() for each in sorted(driver.directory.glob("*/records/*"))]
    assert found == [each.sha256 for each in driver.service.state_files()]


def pass_through(driver, names):
    for name in names:
        driver.append((name, bytes(2000)))
        driver.advance(1)


def test_only_newer_streams_make_the_log_forget_an_expired_one(driver):
    driver.apply(protocol.SetRetention(None, 5000))
    driver.apply(protocol.LimitExpiredStreams(10))
    driver.apply(protocol.Claim("c", 1, 1, "consumed", None))
    driver.append(("quiet", b""), ("consumed", b""))
    anchor = protocol.Anchor(1, driver.read()[0].history)
    pass_through(driver, ["busy"] * 100)
    assert driver.ask(protocol.GetVersion("quiet")) == 1

    pass_through(driver, map(str, range(100)))
    settle(driver)

    assert [driver.ask(protocol.GetVersion(each)) for each in ("quiet", "consumed", "88")] == [0, 1, 1]
    assert len(driver.service._store.view.index.streams("", 0)) < 20
    driver.append(("quiet", b"again"), ("quiet", b"and again"))
    with pytest.raises(RecordsRemoved):  # the subscriber would otherwise skip the new version 1
        driver.ask(protocol.Read("quiet", 2, None, False, 9, anchor))


@pytest.mark.parametrize("version", [13, 14])
def test_retention_alone_sets_no_limit_on_expired_streams(make_driver, version):
    driver = make_driver(version=version)
    driver.apply(protocol.SetRetention(None, 5000))
    pass_through(driver, "abcdefgh")

    driver.service.set_cluster_version(14)
    driver.apply(protocol.SetRetention(None, 5000))

    assert driver.ask(protocol.GetDetails())[5] is None


def test_a_later_limit_also_forgets_the_streams_that_had_expired_before(driver):
    driver.apply(protocol.SetRetention(None, 5000))
    pass_through(driver, map(str, range(50)))
    assert driver.ask(protocol.GetVersion("0")) == 1

    driver.apply(protocol.LimitExpiredStreams(10))
    pass_through(driver, map(str, range(50, 100)))
    settle(driver)

    assert len(driver.service._store.view.index.streams("", 0)) < 20


def test_a_recovery_voids_the_holds_of_workers(driver):
    driver.append(("s1", b""))
    driver.apply(protocol.Join("pool", 1, 300, None, None, "s1", True))
    _, _, anchor = driver.apply(protocol.Take(SOURCE, 1, 1, 300, driver.ask(protocol.GetOffer(SOURCE))))

    driver.service.after_recovery(1)

    with pytest.raises(LeaseLost):
        driver.apply(protocol.Append([], {}, protocol.Commit("pool", 1, 1, anchor)))


def test_an_earlier_client_crosses_a_long_gap_in_several_requests(driver):
    driver.append(*[("a", b"")] * 1200, ("b", b"kept"))
    driver.apply(DeleteStream("a", None, None))

    with pytest.raises(Unavailable, match="deleted records"):
        driver.read()
    assert [each.data for each in driver.read()] == [b"kept"]


def test_an_offer_passes_several_pages_of_other_streams(driver):
    driver.append(*[("other", b"")] * 300, ("s1", b""))
    driver.apply(protocol.Join("pool", 1, 300, None, None, "s1", True))

    assert [number for number, _ in driver.ask(protocol.GetOffer(SOURCE))[3]] == [301]
