"""The file in which a data directory records its kind of state machine."""

from replog.filesystem import OS_FILE_SYSTEM
from replog.rpc import client_pb2
from replog.statemachine.kinds import MachineKind
from replog.storage.machine_kind import MachineKindFile

RECORD = b'{"version": 1, "record": {"kind": "EVENT_LOG", "incarnation": 7}, "crc32": 2078661924}\n'


def test_the_record_counts_only_for_its_incarnation_and_a_known_version(tmp_path):
    own, other = (MachineKindFile(OS_FILE_SYSTEM, str(tmp_path), each) for each in (7, 8))

    own.store(MachineKind.EVENT_LOG.name)

    assert (tmp_path / "machine_kind").read_bytes() == RECORD
    assert (own.load(), other.load()) == ("EVENT_LOG", "")
    (tmp_path / "machine_kind").write_bytes(RECORD.replace(b'"version": 1', b'"version": 2'))
    assert own.load() == ""


def test_the_kinds_in_a_welcome_keep_their_encoding():
    welcome = client_pb2.Welcome.FromString(b"\x92\x01\x06CUSTOM\x92\x01\x09KEY_VALUE")
    assert welcome.machine_kinds == ["CUSTOM", "KEY_VALUE"]
