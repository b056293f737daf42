"""The bytes of a membership, with and without the fields of cluster version 10."""

from dataclasses import replace

import pytest

from replog.errors import MalformedMessage
from replog.node.joining.profile import Profile
from replog.storage.codec import decode_membership, encode_membership
from replog.testing import virtual_time
from replog.types import Member, Membership
from tests.data.compat.generate_keyed_calls import single_node

MEMBERSHIP = Membership(voters=("n1",), members={"n1": Member(address="h:1", incarnation=7)})
VERSION_9 = (
    b'{"auto_leave":false,"epoch":0,"learners":[],"learners_next":[],"members":{"n1":["h:1",7]},'
    b'"voters":["n1"],"voters_outgoing":[]}'
)
VERSION_10 = (
    b'{"auto_leave":false,"epoch":0,"intended_voters":1,"learners":[],"learners_next":[],"members":{"n1":["h:1",7]},'
    b'"retired":[9,8],"voters":["n1"],"voters_outgoing":[]}'
)


@pytest.mark.parametrize(
    ("membership", "payload"),
    [(MEMBERSHIP, VERSION_9), (replace(MEMBERSHIP, intended_voters=1, retired=(9, 8)), VERSION_10)],
)
def test_the_encoding_is_frozen(membership, payload):
    assert encode_membership(membership) == payload
    assert decode_membership(payload) == membership


@pytest.mark.parametrize(
    ("old", "new"), [(b's":1', b's":-1'), (b's":1', b's":"1"'), (b"[9,8]", b"9"), (b"[9,8]", b"[9,null]")]
)
def test_invalid_fields_are_named(old, new):
    with pytest.raises(MalformedMessage, match="intended_voters is not a count or retired"):
        decode_membership(VERSION_10.replace(old, new))


def test_the_request_to_return_is_frozen():
    profile = Profile(cluster_id="c", node_id="n", incarnation=1, address="h:1", member_of="ab")
    assert profile.encode().SerializeToString().hex() == "0a016312016e1901000000000000002203683a318201026162"


def test_the_report_of_stray_seeds_is_frozen():
    profile = Profile(cluster_id="c", node_id="n", incarnation=1, address="h:1", has_stray_seeds=True)
    assert profile.encode().SerializeToString().hex() == "0a016312016e1901000000000000002203683a31880101"


@virtual_time
async def test_the_checksum_of_the_seeds_is_frozen():
    """With another checksum, every upgraded member would take its seeds for edited ones."""
    async with single_node() as cluster:
        await cluster.advance(5)
        file = cluster.disks["n1"].open("data/hard_state")

        assert b'"seeds":3529162558' in file.pread(file.size(), 0)
