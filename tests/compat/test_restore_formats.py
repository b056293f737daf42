"""The bytes that a restore and an address change leave in a data directory, as of data format 4."""

from __future__ import annotations

from dataclasses import replace

import pytest

from replog.config import ClusterConfig
from replog.errors import FormatUnknown
from replog.storage import moved_addresses
from replog.storage.codec import END_SESSIONS, decode_cluster_version, decode_membership, encode_membership
from replog.storage.restore import LastEntry, new_membership
from replog.testing.disks.memory_files import MemoryFileSystem
from replog.types import Member, Membership

MEMBERSHIP = (
    b'{"auto_leave":false,"epoch":1,"learners":[],"learners_next":[],"members":{"x":["new:1",0]},'
    b'"origin":"108-5f8eac8da1b74824","restored_at":9,"voters":["x"],"voters_outgoing":[]}'
)
ADDRESSES = b'{"version": 1, "addresses": {"n1": "new:1"}, "crc32": 990963047}\n'


def test_every_release_derives_the_same_membership_from_one_backup():
    old = Membership(voters=("n1",), members={"n1": Member(address="old:1", incarnation=7)})
    last = LastEntry(index=108, term=2, time=50, membership=old)

    membership = replace(new_membership(ClusterConfig(initial_members={"x": "new:1"}), last), restored_at=9)

    assert encode_membership(membership) == MEMBERSHIP
    assert decode_membership(MEMBERSHIP) == membership


def test_the_entry_that_ends_sessions_stays_known():
    assert END_SESSIONS == b"\x11"
    assert decode_cluster_version(b"\x11", "log") is None


def test_the_address_file_opens_and_a_newer_one_is_refused():
    newer = ADDRESSES.replace(b'"version": 1', b'"version": 2')
    files = MemoryFileSystem({"a/addresses": ADDRESSES, "b/addresses": newer}, ["a", "b"])

    assert moved_addresses.load(files, "a") == {"n1": "new:1"}
    with pytest.raises(FormatUnknown):
        moved_addresses.load(files, "b")
