"""Every public argument that names a file or a directory accepts any `os.PathLike`."""

import os
from contextlib import closing
from pathlib import Path

import pytest

import replog
from replog import CertificateFiles, ClusterConfig, NodeConfig, wal
from replog.filesystem import OS_FILE_SYSTEM
from replog.security.discovery import chosen
from replog.storage.data_directory import DiskStorage


class BarePath:
    """Like `os.DirEntry`, it is no `pathlib` class, and `str` does not return its path."""

    def __init__(self, path):
        self._path = os.fspath(path)

    def __fspath__(self):
        return self._path


pytestmark = pytest.mark.parametrize("path", [Path, BarePath])


def test_the_log_is_created_written_and_read(path, tmp_path):
    directory, options = path(tmp_path / "log"), wal.WalOptions(segment_bytes_max=1 << 16)
    assert not wal.exists(directory)
    wal.create(directory, options)
    with wal.open(directory, options) as log:
        log.append(b"one")

    assert wal.exists(directory)
    with wal.Reader(directory) as reader:
        assert len(list(reader)) == 1
    assert wal.inspect(OS_FILE_SYSTEM, directory, options).directory == str(tmp_path / "log")


@pytest.mark.parametrize("names", [("certificates", "backup_to"), ("tls_certificate", "tls_key", "tls_ca")])
def test_settings_become_strings(path, names):
    def config(kind):
        return NodeConfig(node_id="n1", **{name: kind(name) for name in ("data_dir", *names)})

    assert config(path) == config(str)


def test_a_client_finds_its_certificates(path, tmp_path):
    (tmp_path / "tls.crt").touch()
    files = CertificateFiles.in_directory(str(tmp_path))

    assert chosen(path(tmp_path), []) == CertificateFiles.in_directory(path(tmp_path)) == files
    assert files == CertificateFiles(
        certificate=path(files.certificate), key=path(files.key), authority=path(files.authority)
    )


@pytest.mark.parametrize("make", [replog.sqlite.SQLService, lambda: replog.kv.DiskKeyValueStore()])
def test_a_state_on_disk_is_opened_and_discarded(path, make, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("state").mkdir()
    machine = make()
    machine.open(path("state"))
    machine.close()
    machine.discard(path("state"))

    assert sorted(each.name for each in tmp_path.iterdir()) == ["state", "state.discarded"]


async def test_a_backup_is_created_and_found(path, tmp_path):
    cluster, file = ClusterConfig(initial_members={"n1": "127.0.0.1:0"}), path(tmp_path / "one.rbk")
    config = NodeConfig(node_id="n1", data_dir=path(tmp_path / "n1"), preallocate=False)
    async with replog.Node(cluster, config, replog.kv.KeyValueStore()) as node:
        await node.create_backup(file)

    assert replog.restore.plan_restore(file).source == replog.backup.Catalog(file).newest().path


def test_a_log_is_inspected_by_its_path_alone(path, tmp_path):
    options = wal.WalOptions(segment_bytes_max=1 << 16)
    wal.create(tmp_path, options)
    directory, sizes = path(tmp_path), []

    inspections = [
        wal.inspect(directory),
        wal.inspect(str(tmp_path)),
        wal.inspect(directory=directory),
        wal.inspect(directory, options),
        wal.inspect(directory, options, sizes.append),
        wal.inspect(directory, options=options, on_bytes=sizes.append),
        wal.inspect(fs=OS_FILE_SYSTEM, directory=directory, options=options),
    ]

    assert {(each.directory, len(each.segments)) for each in inspections} == {(str(tmp_path), 1)}
    with pytest.raises(TypeError, match="directory"):
        wal.inspect(OS_FILE_SYSTEM)


async def test_a_storage_exports_and_imports_a_snapshot(path, tmp_path):
    cluster = ClusterConfig(initial_members={"n1": "127.0.0.1:0"})
    config, file = NodeConfig(node_id="n1", data_dir=tmp_path / "a", preallocate=False), path(tmp_path / "snapshot")
    async with replog.Node(cluster, config, replog.kv.KeyValueStore()) as node:
        await node.read_barrier()
        await node.take_snapshot()

    with closing(DiskStorage.open(path(tmp_path / "a"), cluster, config)) as storage:
        meta = storage.recovered.snapshot
        storage._snapshots.export(meta, file)
    with closing(DiskStorage.open(path(tmp_path / "b"), cluster, config)) as storage:
        assert storage.import_snapshot(file).index == meta.index
