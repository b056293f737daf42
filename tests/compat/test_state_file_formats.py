"""Format 14 of state files: snapshots that list them, their messages, and their hashes."""

import hashlib
import shutil
from contextlib import closing
from pathlib import Path

import pytest

from replog.config import ClusterConfig
from replog.events import EventLogService, protocol
from replog.filesystem import OS_FILE_SYSTEM
from replog.replica.application import Application
from replog.replica.messages import FileReply, FileRequest
from replog.storage.entry_frames import EntryFrameCodec
from replog.storage.snapshots import files
from replog.transport.limits import WireLimits
from replog.transport.messages import Gateway, encode_envelope
from tests.data.compat.generate_event_log import RECORDS, TARGET
from tests.unit.events.support import PAGE

HEAD = {"source": "a", "target": "b", "term": 3}


@pytest.mark.parametrize("source", ["files", "listing.snap", "exported.snap"])
def test_the_fixture_opens_whole(source, tmp_path):
    directory = tmp_path / "state"
    directory.mkdir() if source == "exported.snap" else shutil.copytree(TARGET / "files", directory)
    with closing(EventLogService()) as service:
        application = Application.quiet(service)
        application.checkpoints.open(str(directory))
        if source != "files":
            file = OS_FILE_SYSTEM.open(str(TARGET / source))
            header = files.verify(file)
            assert (header.meta.needs_files, header.meta.cluster_version) == (source == "listing.snap", 14)
            with files.reader(file, header) as body:
                application.loader.restore(header.meta.index, body, cluster_version=14)

        page = service.query(protocol.pack(protocol.Read(None, None, None, False, 99, None)))
        assert [(each.stream, each.data) for each in protocol.result_of(page, PAGE)[0]] == RECORDS
        listed = service.state_files()
        assert [each.name.partition("-")[0] for each in listed] == ["1", "9", "16"]
        assert all(hashlib.sha256(Path(each.path).read_bytes()).digest() == each.sha256 for each in listed)


@pytest.mark.parametrize(
    ("message", "frozen"),
    [
        (
            FileRequest(**HEAD, context=1, name="f", sha256=b"h", offset=2, size_bytes=3, may_compress=True),
            "1213 0803 c2020e 0801 120166 1a0168 2002 2803 3001",
        ),
        (FileReply(**HEAD, context=1, offset=2, data=b"d", is_last=True), "120e 0803 ca0209 0801 1002 1a0164 2001"),
    ],
)
def test_the_bytes_of_a_message_do_not_change(message, frozen):
    cluster = ClusterConfig()
    gateway = Gateway("a", "b", WireLimits.of(cluster), EntryFrameCodec.of(cluster).decode)

    assert encode_envelope([message]) == bytes.fromhex(frozen)
    assert gateway.decode(bytes.fromhex(frozen)) == [message]
