"""The format of the file `joining`."""

import pytest

from replog.errors import FormatUnknown
from replog.filesystem import OS_FILE_SYSTEM
from replog.storage.join_record import NO_RECORD, JoinRecord, JoinRecordFile, Pledge

VERSION_1 = (
    b'{"version": 1, "record": {"cluster_seen_at": "", "pledge": '
    b'{"proposal": 5, "node_id": "n1", "incarnation": 7, "address": "a:1"}}, "crc32": 1594831077}\n'
)
RECORD = JoinRecord(pledge=Pledge(proposal=5, node_id="n1", incarnation=7, address="a:1"))


@pytest.fixture
def file(tmp_path):
    return JoinRecordFile(OS_FILE_SYSTEM, str(tmp_path))


def test_version_1_is_written_read_and_removed(file, tmp_path):
    file.store(RECORD)
    assert ((tmp_path / "joining").read_bytes(), file.load()) == (VERSION_1, RECORD)

    file.store(NO_RECORD)
    assert (list(tmp_path.iterdir()), file.load()) == ([], NO_RECORD)


def test_a_newer_version_is_refused(file, tmp_path):
    (tmp_path / "joining").write_bytes(VERSION_1.replace(b'"version": 1', b'"version": 2'))
    with pytest.raises(FormatUnknown):
        file.load()


@pytest.mark.parametrize("content", [b"", b"[]", b"\xff", VERSION_1[:-9], VERSION_1.replace(b"n1", b"n2")])
def test_a_corrupt_file_counts_as_evidence_of_a_cluster(file, tmp_path, content):
    (tmp_path / "joining").write_bytes(content)
    assert "corrupt" in file.load().cluster_seen_at
