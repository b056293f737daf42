"""Reading a continuous backup while its leader deletes the expired files."""

import pytest

from replog.backup import Catalog, catalog, layout, retention
from replog.backup.folder import FolderStore
from replog.errors import BackupStoreFailed
from replog.restore.commands import logged_commands
from tests.integration.backup.support import NEVER, Writer, shipped
from tests.integration.cluster_of_nodes import nodes, until


@pytest.fixture
async def folder(tmp_path):
    """Three snapshots, with one command between each two."""
    async with nodes(1, backup_to=tmp_path, **NEVER) as cluster:
        node, writer = await cluster.leader(), Writer()
        await shipped(node)
        for _ in range(2):
            await writer.write(node)
            await shipped(node)
            node._shipper._tenure._request_snapshot()
            await until(lambda: not node._shipper._tenure._needs_snapshot)
    return next(tmp_path.iterdir())


def expire_oldest(folder):
    store = FolderStore(str(folder))
    retention.prune(store, "", layout.list_snapshots(store, "")[1])


@pytest.mark.parametrize("is_named", [False, True])
def test_files_that_expire_after_the_listing_are_skipped(folder, is_named):
    listed = Catalog(folder if is_named else folder.parent)
    expire_oldest(folder)

    assert not listed.verify().defects
    assert [each.text for each in logged_commands(listed)] == ["c1"]


def test_files_that_expire_during_the_listing_are_no_defect(folder, monkeypatch):
    monkeypatch.setattr(catalog, "list_log", lambda *where: expire_oldest(folder) or layout.list_log(*where))
    listed = Catalog(folder.parent)

    assert len(listed.newest().ranges) == 1
    assert not listed.verify().defects


@pytest.mark.parametrize(("kind", "which"), [("log", slice(1)), ("snapshots", slice(1, 2)), ("snapshots", slice(3))])
def test_other_files_that_disappear_fail_the_verification(folder, kind, which):
    listed = Catalog(folder)
    for path in sorted((folder / kind).iterdir())[which]:
        path.unlink()

    with pytest.raises(BackupStoreFailed, match="No such file"):
        listed.verify()
