"""A continuous backup stores each file of an event log once, for all its snapshots."""

import asyncio
import copy
import gzip
import hashlib
import io
import itertools
import os
import shutil
import zlib
from functools import cache

import pytest

from replog import ClusterConfig, Node, NodeConfig
from replog.backup import Catalog, claims, folder, layout, retention, shared_files
from replog.backup.worker import Worker
from replog.errors import BackupCorrupt, BackupKeyMismatch, BackupStoreFailed, ReplogError, Unavailable
from replog.events import EventLog, EventLogService, segments
from replog.node.backup import shipper
from replog.node.backup.file_uploader import FileUploader
from replog.replica.application.file_list import read_contents, read_file_list
from replog.replica.sessions.format import read_table
from replog.server.local_files import free_ports
from tests.integration.backup.support import PRIVATE, PUBLIC, shipped
from tests.integration.backup.test_merging import (  # noqa: F401 - fixtures
    DAY,
    KEYS,
    Interrupted,
    renew,
    settings,
    small_merges_on_request,
    wait,
)
from tests.integration.cluster_of_nodes import until
from tests.integration.test_event_log_copies import restored_records

SEGMENT = 16_384


@pytest.fixture(autouse=True)
def small_segments(monkeypatch):
    monkeypatch.setattr(segments, "SEGMENT_BYTES", SEGMENT)


@cache
def address_of(_path):
    return f"127.0.0.1:{free_ports(1)[0]}"


def node_in(path, key=(), *, backs_up=True):
    backup = settings(path / "store", key) if backs_up else {}
    config = NodeConfig(
        node_id="n1",
        data_dir=path / "node",
        bind_address=address_of(path),
        preallocate=False,
        disk_reserve_bytes=0,
        insecure=True,
        **backup,
    )
    return Node(ClusterConfig(initial_members={"n1": address_of(path)}, tick_ms=10), config, EventLogService())


async def append(node, count):
    if node.config.backup_to:
        await shipped(node)  # the first snapshot precedes the records
    records = [os.urandom(1000) for _ in range(count)]
    await EventLog(node).append_batch([("a", each) for each in records])
    return records


async def back_up(node, count):
    """Append records, and upload a snapshot that has them."""
    records = await append(node, count)
    await shipped(node)
    await renew(node)
    return records


def copies(path):
    return set(path.glob("store/*/files/*.gz"))


def contents(path, key=(), **point):
    """The bytes of the files in the snapshot of a point."""
    found = Catalog(path / "store", identities=key).select(**point)
    body = io.BytesIO(found.open_snapshot().read())
    assert len(body.getvalue()) == found.snapshot.size_bytes
    read_table(body)
    return [b"".join(read_contents(body, file)) for file in read_file_list(body).files]


def has(files, records):
    data = b"".join(files)
    return all(each in data for each in records)


def flip(path):
    data = bytearray(path.read_bytes())
    data[len(data) // 2] ^= 1
    path.write_bytes(data)


@KEYS
async def test_a_snapshot_uploads_only_the_files_that_have_changed(key, tmp_path):
    async with node_in(tmp_path, key) as node:
        records = await back_up(node, 200)
        first, index, before = copies(tmp_path), node.applied_index, node.status().backup.uploaded_bytes
        await node.take_snapshot()  # a whole one, which the backup must not use
        later = await back_up(node, 3)

        assert len(first) > 10
        assert 1 <= len(copies(tmp_path) - first) <= 2
        assert before > 400_000 > 2 * SEGMENT > node.status().backup.uploaded_bytes - before

    catalog = Catalog(tmp_path / "store", identities=key)
    point = catalog.select()
    assert not catalog.verify().defects
    assert catalog.newest().size_bytes > 400_000 > point.size_bytes > 200_000
    assert point.snapshot_checksum == zlib.crc32(point.open_snapshot().read())
    with pytest.raises(BackupCorrupt, match="name the whole folder"):
        Catalog(max(tmp_path.glob("store/*/snapshots/*.rbk")), identities=key).select()
    assert has(contents(tmp_path, key, index=index), records)
    assert has(files := contents(tmp_path, key), records + later)
    if key:
        public = b"".join(bytes(each) + each.read_bytes() for each in tmp_path.glob("store/*/*/*"))
        assert not any(hashlib.sha256(each).hexdigest()[:16].encode() in public for each in files)
        assert records[0][:50] not in public
    else:
        assert await restored_records(tmp_path / "store", tmp_path / "new") == records + later


@KEYS
@pytest.mark.parametrize("damage", [flip, os.remove, lambda path: os.truncate(path, 900)], ids=["bit", "gone", "cut"])
async def test_verification_finds_bad_files_and_their_upload_repairs_every_snapshot(key, damage, tmp_path):
    async with node_in(tmp_path, key) as node:
        records = await back_up(node, 100)
        index, tenure = node.applied_index, node._shipper._tenure
        largest = sorted(copies(tmp_path), key=os.path.getsize)[-3:]
        await back_up(node, 1)
        await tenure._verify()
        before = copies(tmp_path)
        for path in largest:
            damage(path)

        assert len(Catalog(tmp_path / "store", identities=key).verify().defects) == 3
        with pytest.raises(BackupCorrupt, match="|".join(path.name[:32] for path in largest)):
            contents(tmp_path, key)
        await tenure._verify()

        assert len(copies(tmp_path) - before) == 3
        assert node.status().backup.gaps == 1
        assert not Catalog(tmp_path / "store", identities=key).verify().defects
        assert has(contents(tmp_path, key, index=index), records)


async def test_an_encrypted_file_cannot_be_replaced(tmp_path):
    async with node_in(tmp_path, PRIVATE) as node:
        await back_up(node, 50)
    one, other = sorted(copies(tmp_path))[:2]

    shutil.copy(other, one)
    with pytest.raises(BackupCorrupt, match="does not match its snapshot's hash"):
        contents(tmp_path, PRIVATE)
    one.write_bytes(gzip.compress(b"forged"))
    with pytest.raises(BackupKeyMismatch, match="is not encrypted"):
        contents(tmp_path, PRIVATE)


async def test_after_a_change_of_keys_a_snapshot_needs_no_earlier_file(tmp_path):
    async with node_in(tmp_path) as node:
        records = await back_up(node, 50)
    plain = copies(tmp_path)
    async with node_in(tmp_path, [PUBLIC]) as node:
        await back_up(node, 1)
    for path in plain:
        path.unlink()

    assert has(contents(tmp_path, PRIVATE), records)


async def test_a_corrupt_local_file_is_not_uploaded(tmp_path):
    async with node_in(tmp_path) as node:
        await append(node, 50)
        await shipped(node)
        await node._group.take_snapshot(may_list_files=True)
        before = copies(tmp_path)
        with min(tmp_path.glob("node/state_machine/*/records/*.wal")).open("r+b") as file:
            file.seek(500)
            file.write(b"corrupt")

        with pytest.raises(Unavailable, match="'1-0' is corrupt"):
            await renew(node)
        assert copies(tmp_path) == before


@pytest.mark.parametrize("is_first", [True, False], ids=["first snapshot", "later snapshot"])
async def test_the_next_leader_resumes_an_interrupted_upload(is_first, tmp_path, monkeypatch):
    async with node_in(tmp_path, PRIVATE, backs_up=not is_first) as node:
        records = await append(node, 200)
    upload = FileUploader._upload_copy

    async def failing(*arguments):
        if len(copies(tmp_path)) >= 6:
            raise BackupStoreFailed("interrupted")
        await upload(*arguments)

    with monkeypatch.context() as patch:
        patch.setattr(FileUploader, "_upload_copy", failing)
        async with node_in(tmp_path, PRIVATE) as node:
            if is_first:
                await until(lambda: "interrupted" in node.status().backup.error)
            else:
                await shipped(node)
                with pytest.raises(BackupStoreFailed, match="interrupted"):
                    await renew(node)
    begun = copies(tmp_path)
    async with node_in(tmp_path, PRIVATE) as node:
        await shipped(node)
        await renew(node)

    assert len(begun) == 6
    assert len(os.listdir(tmp_path / "store")) == 1
    assert has(files := contents(tmp_path, PRIVATE), records)
    assert len(copies(tmp_path)) == len(files)


@KEYS
async def test_pruning_deletes_the_files_that_no_retained_point_needs(key, tmp_path, wait):  # noqa: F811
    async with node_in(tmp_path, key) as node:
        await back_up(node, 100)
        expiring = copies(tmp_path)
        await EventLog(node).set_retention(max_bytes=20_000)
        for _ in range(3):
            await back_up(node, 20)
        await wait(node, 8 * DAY)
        records = await back_up(node, 1)
        tenure = node._shipper._tenure
        claim = max(tmp_path.glob("store/*/snapshots/*.claim"))
        claim.rename(tmp_path / "lost")
        await tenure._prune()
        assert expiring < copies(tmp_path)
        (tmp_path / "lost").rename(claim)
        await tenure._prune()

        assert not expiring & copies(tmp_path)
        assert len([*tmp_path.glob("store/*/snapshots/*.claim")]) == 2
        assert len([*tmp_path.glob("store/*/files/*")]) == 2 * len(copies(tmp_path)) <= 12
        assert not Catalog(tmp_path / "store", identities=key).verify().defects
        assert has(contents(tmp_path, key), records)


async def test_a_full_volume_is_pruned_and_the_backup_continues(tmp_path, wait, monkeypatch):  # noqa: F811
    upload = folder.FolderStore.upload

    def upload_if_pruned(*arguments, **options):
        if expiring & copies(tmp_path):
            raise BackupStoreFailed("No space left on device")
        return upload(*arguments, **options)

    async with node_in(tmp_path) as node:
        await back_up(node, 100)
        expiring, tenure = copies(tmp_path), node._shipper._tenure
        await EventLog(node).set_retention(max_bytes=20_000)
        for _ in range(4):
            await back_up(node, 20)
        monkeypatch.setattr(folder.FolderStore, "upload", upload_if_pruned)
        await wait(node, 8 * DAY)
        await EventLog(node).append("a", b"last")
        tenure._is_due.set()
        await until(lambda: "No space" in node.status().backup.error)
        tenure._is_maintenance_due.set()

        await until(lambda: not expiring & copies(tmp_path))
        await shipped(node)

    assert (await restored_records(tmp_path / "store", tmp_path / "new"))[-1] == b"last"


async def test_pruning_down_to_one_snapshot_keeps_a_file_that_another_leader_reuses(tmp_path):
    for at in range(2):
        store = folder.FolderStore(str(tmp_path / f"raced{at}"))
        paused = Interrupted(store.describe(), at, crashes=False)
        async with node_in(tmp_path) as node:
            *former, late = [await recorded_export(node, [file]) for file in (b"back", b"other", b"back")]
            for export in former:
                await lead(node, "b", store, export)
            with Worker() as worker:
                pruning = worker.run(retention.prune, paused, "b", layout.list_snapshots(store, "b")[-1])
                try:
                    await until(paused.is_waiting.is_set)
                    await lead(node, "b", store, late)
                finally:
                    paused.released.set()
                await pruning

        check(store, "b", ())


# -- two leaders ----------------------------------------------------------------------------------


class Paused(Interrupted):
    """Also waits before a listing, since pruning decides from several of them."""

    def files(self, *arguments):
        self._change()
        return super().files(*arguments)


async def lead(node, name, store, export):
    """What a leader with its own view of the store does: upload a snapshot, and prune."""
    target = copy.copy(node._shipper._target)
    target.store = store
    with Worker() as worker:
        tenure = shipper._Tenure(node._group, node._exporter, worker, target)
        tenure._folder = name
        await tenure._upload(export())
        if base := await worker.run(retention.retention_base, store, name, float("inf")):
            await worker.run(retention.prune, store, name, base)


async def recorded_export(node, files):
    """Makes exports of the node's present snapshot, with `files` as the state machine's files."""
    await append(node, 1)
    async with node._exporter.export(fresh=True, with_log=False, shares_files=True) as export:
        blocks = [block async for block in export.blocks]

    async def stream(some):
        for block in some:
            yield block

    exported = export.files._replace(
        files=[(len(each), hashlib.sha256(each).digest()) for each in files],
        read=lambda number: stream([blocks[0]._replace(data=files[number])]),
    )
    return lambda: export._replace(blocks=stream(blocks), files=exported)


def check(store, name, key):
    """The two newest snapshots are always retained."""
    try:
        catalog = Catalog(store.describe(), identities=key)
        for snapshot in layout.list_snapshots(store, name)[-2:]:
            assert catalog.select(index=snapshot.last_index).open_snapshot().read()
    except ReplogError as error:
        raise AssertionError(f"a retained point is lost: {error}") from error


async def enumerate_interruptions(path, key, *, crashes):
    """Interrupt one leader before each access to the store, and let the other one do all its work.

    Files also return after they have left the state, as when nodes divide it differently.
    """
    store, saved = folder.FolderStore(str(path / "raced")), path / "saved"
    async with node_in(path, key) as node:
        await shipped(node)
        states = [[b"kept", b"back"], [b"kept"], [b"kept"], [b"kept", b"early"], [b"kept", b"back", b"late"]]
        *former, earlier, later = [await recorded_export(node, files) for files in states]
        last = [await recorded_export(node, [b"kept"]) for _ in range(2)]
        with pytest.MonkeyPatch.context() as patch:  # leave an expired snapshot
            patch.setattr(retention, "prune", lambda *_: None)
            for export in former:
                await lead(node, "b", folder.FolderStore(str(saved)), export)

        count = 0
        for first, second in [(earlier, later), (later, earlier)]:
            for at in itertools.count():
                shutil.rmtree(store.describe(), ignore_errors=True)
                shutil.copytree(saved, store.describe())
                paused = Paused(store.describe(), at, crashes=crashes)
                work = asyncio.create_task(lead(node, "b", paused, first))
                try:
                    while not work.done() and not paused.is_waiting.is_set():
                        await asyncio.sleep(0.002)
                    check(store, "b", key)
                    await lead(node, "b", store, second)
                    check(store, "b", key)
                finally:
                    paused.released.set()
                    (outcome,) = await asyncio.gather(work, return_exceptions=True)
                assert outcome is None or isinstance(outcome, BackupStoreFailed)
                check(store, "b", key)
                if not paused.is_waiting.is_set():
                    break
                count += 1
                if crashes:  # a successor deletes all that the interrupted leader has left
                    for export in last:
                        await lead(node, "b", store, export)
                    assert len(shared_files.list_stored(store, "b")) == 2
    return count


@pytest.mark.long
@KEYS
@pytest.mark.parametrize("crashes", [True, False], ids=["crashed", "still writing"])
async def test_no_interruption_of_an_upload_or_of_pruning_loses_a_file(key, crashes, tmp_path):
    assert await enumerate_interruptions(tmp_path, key, crashes=crashes) >= 40


def prunes_the_files_of_a_snapshot_in_flight(monkeypatch):
    def of_published_snapshots(store, name):
        newest = layout.list_snapshots(store, name)
        indexes = {each.last_index for each in newest}
        listed = claims.list_claims(store, name)
        return {claim: index for claim, index in listed.items() if index in indexes or index < min(indexes)}

    monkeypatch.setattr(retention, "list_claims", of_published_snapshots)


def reuses_any_copy(monkeypatch):
    monkeypatch.setattr(FileUploader, "_reusable", lambda _, __, found: set(found))


def prunes_a_file_that_a_retained_snapshot_shares(monkeypatch):
    monkeypatch.setattr(retention, "read_claim", lambda *_: claims.Claim(history_id="", keys=()))


@pytest.mark.long
@pytest.mark.parametrize(
    "mutant", [prunes_the_files_of_a_snapshot_in_flight, reuses_any_copy, prunes_a_file_that_a_retained_snapshot_shares]
)
async def test_the_enumeration_detects_a_mutant(mutant, tmp_path, monkeypatch):
    mutant(monkeypatch)
    with pytest.raises(AssertionError, match="a retained point is lost"):
        await enumerate_interruptions(tmp_path, (), crashes=False)
