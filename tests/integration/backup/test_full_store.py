"""A full store gives up its spare snapshot, but no retained point and never its last intact one."""

import errno
import math
import os
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread

import pytest

from replog.backup import Catalog, folder
from replog.backup.interface import is_out_of_space, put
from replog.backup.location import parse_location
from replog.backup.store import open_store
from replog.errors import BackupStoreFailed
from tests.integration.backup.support import Writer, commands_at, shipped
from tests.integration.backup.test_merging import (  # noqa: F401 - fixtures
    DAY,
    KEYS,
    renew,
    settings,
    small_merges_on_request,
    wait,
)
from tests.integration.cluster_of_nodes import nodes, until


def snapshots(path):
    return sorted(path.glob("*/snapshots/*.rbk"))


async def fill(node, path, monkeypatch, code=errno.ENOSPC, refused=""):
    """Upload a second snapshot. Files in `refused` then fail while the first one exists."""
    await shipped(node)
    await (writer := Writer()).write(node)
    await shipped(node)
    await renew(node)
    (first, _), write = snapshots(path), folder._FileUpload.write

    def write_if_pruned(upload, data):
        with folder._translated(upload._path, "write"):
            if first.exists() and upload._folder.endswith(refused):
                raise OSError(code, os.strerror(code))
        write(upload, data)

    monkeypatch.setattr(folder._FileUpload, "write", write_if_pruned)
    await writer.write(node)
    node._shipper._tenure._is_due.set()
    await (shipped(node) if refused else until(lambda: node.status().backup.error))
    return writer


@KEYS
@pytest.mark.parametrize("refused", ["", "snapshots"], ids=["everything", "a third snapshot"])
async def test_a_full_store_with_two_snapshots_is_pruned(refused, key, tmp_path, wait, monkeypatch):  # noqa: F811
    async with nodes(1, **settings(tmp_path, key)) as cluster:
        writer = await fill(node := await cluster.leader(), tmp_path, monkeypatch, refused=refused)
        _, newest = snapshots(tmp_path)
        await wait(node, 8 * DAY)
        if refused:
            await shipped(node)
        await node._shipper._tenure._maintain_once()

        assert snapshots(tmp_path) == [newest]
        await shipped(node)
        assert commands_at(tmp_path, key) == writer.commands
        assert not Catalog(tmp_path, identities=key).verify().defects


@pytest.mark.parametrize("reason", ["retained", "newest is corrupt", "not full", "versioning"])
async def test_the_older_snapshot_stays(reason, tmp_path, wait, monkeypatch):  # noqa: F811
    monkeypatch.setattr(folder.FolderStore, "keeps_versions", lambda *_: reason == "versioning")
    async with nodes(1, **settings(tmp_path, ()) | {"backup_verify_seconds": math.inf}) as cluster:
        node = await cluster.leader()
        await fill(node, tmp_path, monkeypatch, errno.EIO if reason == "not full" else errno.ENOSPC)
        before = snapshots(tmp_path)
        if reason == "newest is corrupt":
            before[-1].write_bytes(before[-1].read_bytes()[:-1])
        await wait(node, DAY if reason == "retained" else 8 * DAY)
        await node._shipper._tenure._maintain_once()

        assert snapshots(tmp_path) == before


@pytest.mark.parametrize(
    ("status", "code", "is_full"), [(507, "Other", True), (403, "QuotaExceeded", True), (403, "AccessDenied", False)]
)
@pytest.mark.long
def test_a_full_bucket_is_told_from_one_that_fails_otherwise(status, code, is_full, monkeypatch):
    class Refusing(BaseHTTPRequestHandler):
        def do_PUT(self):
            self.send_response(status)
            self.end_headers()
            self.wfile.write(f"<Error><Code>{code}</Code></Error>".encode())

    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "dummy")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "dummy")
    with HTTPServer(("127.0.0.1", 0), Refusing) as server:
        store = open_store(parse_location("backup_to", f"s3://bucket/a?endpoint=http://127.0.0.1:{server.server_port}"))
        Thread(target=server.serve_forever, daemon=True).start()
        try:
            with pytest.raises(BackupStoreFailed) as failure:
                put(store, "file", b"")
        finally:
            server.shutdown()

    assert is_out_of_space(failure.value) == is_full
